import os

# Container images often set this, but a user's shell does not. Without a buffer a stream has no lock and holds nothing
# back, which would hide bugs from every process that a test starts.
os.environ.pop("PYTHONUNBUFFERED", None)
