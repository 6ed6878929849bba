"""Give jobs the decimal context that the application has set, so that they round as a direct call does.

`decimal` keeps its settings in a context variable, and each job starts with those empty.
"""

import decimal
import threading
from collections.abc import Iterator
from contextvars import copy_context
from dataclasses import replace
from functools import partial

from shampoo_queue.worker.hooks import Hooks
from shampoo_queue.worker.job import Job

# Python's own defaults. They are spelled out, because an application may have changed `decimal.DefaultContext`.
_UNTOUCHED = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)


class ImportContext:
    """The context variables of the thread that creates this object, such as while it imports the application."""

    def __init__(self) -> None:
        self._thread = threading.current_thread()
        self._variables = copy_context()

    def apply(self, hooks: Hooks) -> Hooks:
        """Return hooks under which each job gets its own copy of that thread's decimal context.

        Middleware carries it, because that reaches threads, tasks and child processes alike.
        """
        if threading.current_thread() is self._thread:
            context = decimal.getcontext().copy()
        else:
            context = self._variables.copy().run(decimal.getcontext).copy()
        context.clear_flags()
        if repr(context) == repr(_UNTOUCHED):  # contexts do not compare by value
            return hooks
        return replace(hooks, middleware=[partial(_use_context, context), *hooks.middleware])


def _use_context(context: decimal.Context, _job: Job) -> Iterator[None]:
    with decimal.localcontext(context):
        yield
