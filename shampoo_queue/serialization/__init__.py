"""Convert annotated values to JSON and back, and refuse those that would not come back unchanged."""
