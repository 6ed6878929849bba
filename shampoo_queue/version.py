"""The package version."""

__version__ = "1.2.2"
