"""The kinds of `LeaseHandle`: that of a worker, that of `App.testing`, and what they share."""
