"""Model-based tests: a real queue must behave exactly like the reference model in `model`."""
