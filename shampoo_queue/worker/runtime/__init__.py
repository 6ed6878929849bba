"""The threads and the I/O that carry out what the state machine in `state` decides."""
