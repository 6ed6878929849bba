"""What operators change: the registry, controls, settings and retention."""
