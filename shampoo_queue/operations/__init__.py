"""Build script calls and parse their replies, without I/O."""
