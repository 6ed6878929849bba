"""The package version."""

__version__ = "1.3.1"
