"""Which `Job.step` the current code is inside of."""

from contextvars import ContextVar

# The enclosing steps, outermost first. Each has its name, and a number that tells its calls in one run apart.
type CallPath = tuple[tuple[str, int], ...]

current_call: ContextVar[CallPath] = ContextVar("current_call", default=())


def name_step(call: CallPath) -> str:
    """Return the name of the innermost step, or an empty string outside of steps."""
    return call[-1][0] if call else ""
