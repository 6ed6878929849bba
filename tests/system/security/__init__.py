"""Information leaks, injection and malformed input."""
