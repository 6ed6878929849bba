"""Create, claim, finish and wait for jobs."""
