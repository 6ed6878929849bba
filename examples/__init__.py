"""Small, complete example programs."""
