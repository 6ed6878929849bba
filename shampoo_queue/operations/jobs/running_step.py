"""Which `Job.step` the current code is inside of."""

from contextvars import ContextVar

# The enclosing steps, outermost first. Each has its name, and a number that tells its calls in one run apart.
type CallPath = tuple[tuple[str, int], ...]

current_call: ContextVar[CallPath] = ContextVar("current_call", default=())
current_step: ContextVar[str] = ContextVar("current_step", default="")  # the name of the innermost one
