"""Pools run handlers in threads, asyncio tasks or child processes."""

import os
import sys
from collections.abc import Callable, Sequence

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.state.leases import Lease

OnFinished = Callable[[Lease, HandlerResult], None]


class Pool:
    """Runs jobs and calls ``on_finished`` exactly once for each. The state machine limits concurrency."""

    def __init__(self, on_finished: OnFinished) -> None:
        self._on_finished = on_finished
        self._pid = os.getpid()

    def start(self, leases: Sequence[Lease]) -> None:
        """Start the handler for each job, without waiting for it."""
        raise NotImplementedError

    def interrupt(self, lease: Lease) -> None:
        """Cancel or kill a job's handler, if this type of pool can. A thread has to poll `Job.lost`."""

    def close(self) -> None:
        """Shut down idle threads and processes."""


def require_native_threads() -> None:
    """Raise `ConfigurationError` if gevent or eventlet has patched the standard library."""
    for library, module, attribute in (("gevent", "monkey", "saved"), ("eventlet", "patcher", "already_patched")):
        if getattr(sys.modules.get(f"{library}.{module}"), attribute, None):
            raise ConfigurationError(
                f"{library} has monkey-patched this process, but a worker needs native threads and sockets to renew "
                "leases while handlers run: do not patch in the worker; use thread or async handlers for concurrency"
            )


def exit_if_forked(pid: int) -> None:
    """Exit if this is a fork that returned from a handler, so that it does not act as a second worker."""
    if os.getpid() != pid:
        os._exit(0)
