"""Key names, command types and reply decoding."""
