"""Read the results of a `create_many` in which jobs may fail."""

from collections.abc import Callable
from typing import Any

from shampoo_queue import ToolError


def collect_results(call: Callable[[Any], Any], argument: Any) -> list[Any]:
    """Return each job's result or error from `create_many`, or from its `resend`, whether or not that raises."""
    try:
        return list(call(argument))
    except ToolError as error:
        if error.result is None:
            raise
        return list(error.result)
