"""Connections, retries and durability checks."""
