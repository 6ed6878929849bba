"""A worker's decisions, without threads, I/O or a clock, so that tests can replay any order of events.

Start with `machine`. The *driver* is the code that makes the calls and runs the handlers: `runtime.dispatcher`, or a
test. A *slot* is room for one running job. Times are seconds on the driver's monotonic clock, passed in as ``now``.
"""
