"""Commands that change who may do what, and how fast: the registry, pauses, limits and settings."""
