"""The folder that a check gets on its `PYTHONPATH`. Every module in it shadows one of the user's, so add none."""
