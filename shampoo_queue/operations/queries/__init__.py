"""Read jobs, lanes and events within the caller's grants."""
