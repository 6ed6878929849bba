"""The commands that the root command lists. Each module is imported only when one of its commands runs."""
