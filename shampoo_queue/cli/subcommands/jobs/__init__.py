"""Commands for jobs, and for the batches and schedules that create them."""
