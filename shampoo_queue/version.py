"""The package version."""

__version__ = "1.8.1"
