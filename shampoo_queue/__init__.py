"""A distributed work queue on Redis, with fenced leases, per-project authorization and a full history."""

from shampoo_queue import contract
from shampoo_queue.app import App, JobFunction, JobHandle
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
from shampoo_queue.operations.history import Event
from shampoo_queue.operations.jobs import JobOutcome
from shampoo_queue.operations.registry import Principal, Quorum, Task
from shampoo_queue.operations.replay import replay
from shampoo_queue.version import __version__
from shampoo_queue.worker import current_job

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
