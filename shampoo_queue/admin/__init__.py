"""Full scans of a profile: check, repair and export."""
