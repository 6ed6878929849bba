"""A distributed work queue on Redis, with fenced leases, per-project authorization and a full history."""

from importlib import import_module
from typing import TYPE_CHECKING

from shampoo_queue import contract
from shampoo_queue.client import AsyncClient, AsyncShampoo, Client, Shampoo
from shampoo_queue.contract import AttemptError, Meta, ToolResult, errors
from shampoo_queue.contract.errors import (
    ConfigurationError,
    EngineError,
    JobFailed,
    NotDurable,
    OperatorError,
    ShampooError,
    ToolError,
)
from shampoo_queue.operations.admin.registry import Principal, Quorum, Task
from shampoo_queue.operations.admin.replay import replay
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.operations.queries.history import Event
from shampoo_queue.version import __version__

if TYPE_CHECKING:
    from shampoo_queue.app import App, JobFunction, JobHandle
    from shampoo_queue.worker import current_job
else:
    # Imported on first use, so that short CLI commands do not load the worker.
    _LAZY_NAMES = {"App": "app", "JobFunction": "app", "JobHandle": "app", "current_job": "worker"}

    def __getattr__(name: str) -> object:
        if name not in _LAZY_NAMES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_LAZY_NAMES[name]}"), name)


__all__ = [
    "App",
    "AsyncClient",
    "AsyncShampoo",
    "AttemptError",
    "Client",
    "ConfigurationError",
    "EngineError",
    "Event",
    "JobFailed",
    "JobFunction",
    "JobHandle",
    "JobOutcome",
    "Meta",
    "NotDurable",
    "OperatorError",
    "Principal",
    "Quorum",
    "Shampoo",
    "ShampooError",
    "Task",
    "ToolError",
    "ToolResult",
    "__version__",
    "contract",
    "current_job",
    "errors",
    "replay",
]
