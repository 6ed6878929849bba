"""The package version."""

__version__ = "1.7.1"
