"""Commands that only read a profile, and report on it."""
