"""A worker's decisions, without threads, I/O or a clock. Start with `machine`.

Times are seconds on the caller's monotonic clock, passed in as ``now``.
"""
