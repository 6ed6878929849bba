"""What lets a later run of a job get what an earlier one got: steps, values and waits. Start with `run.py`."""
