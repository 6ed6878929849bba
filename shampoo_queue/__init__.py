"""A distributed work queue on Redis, with fenced leases, per-project authorization and a full history."""

from importlib import import_module
from typing import TYPE_CHECKING

from shampoo_queue.version import __version__

if TYPE_CHECKING:
    from shampoo_queue import contract
    from shampoo_queue.app import App, Batch, JobDefaults, JobFunction, JobHandle
    from shampoo_queue.client import AsyncClient, AsyncShampoo, Client, Shampoo
    from shampoo_queue.contract import AttemptError, BatchInfo, JobInfo, Meta, ToolResult, errors
    from shampoo_queue.contract.errors import (
        CallError,
        ConfigurationError,
        EngineError,
        JobFailed,
        JobNotFound,
        NotDurable,
        OperatorError,
        ShampooError,
        ToolError,
        Unavailable,
    )
    from shampoo_queue.operations.jobs.outcomes import JobOutcome
    from shampoo_queue.operations.queries.history import Event
    from shampoo_queue.worker import (
        BatchFailed,
        Defer,
        Fail,
        Job,
        Lost,
        Release,
        StepFailed,
        Suspended,
        Worker,
        current_job,
    )
else:
    # Each name is imported on first use, so that a program loads only the parts that it needs.
    _SUBMODULES = {"contract": "contract", "errors": "contract.errors"}
    _DEFINED_IN = {
        "App": "app",
        "AsyncClient": "client",
        "AsyncShampoo": "client",
        "AttemptError": "contract",
        "Batch": "app",
        "BatchFailed": "worker",
        "BatchInfo": "contract",
        "CallError": "contract.errors",
        "Client": "client",
        "ConfigurationError": "contract.errors",
        "Defer": "worker",
        "EngineError": "contract.errors",
        "Event": "operations.queries.history",
        "Fail": "worker",
        "Job": "worker",
        "JobDefaults": "app",
        "JobFailed": "contract.errors",
        "JobFunction": "app",
        "JobHandle": "app",
        "JobInfo": "contract",
        "JobNotFound": "contract.errors",
        "JobOutcome": "operations.jobs.outcomes",
        "Lost": "worker",
        "Meta": "contract",
        "NotDurable": "contract.errors",
        "OperatorError": "contract.errors",
        "Release": "worker",
        "Shampoo": "client",
        "ShampooError": "contract.errors",
        "ToolError": "contract.errors",
        "ToolResult": "contract",
        "Unavailable": "contract.errors",
        "StepFailed": "worker",
        "Suspended": "worker",
        "Worker": "worker",
        "current_job": "worker",
    }

    def __getattr__(name: str) -> object:
        if name in _SUBMODULES:
            value = import_module(f"{__name__}.{_SUBMODULES[name]}")
        elif name in _DEFINED_IN:
            value = getattr(import_module(f"{__name__}.{_DEFINED_IN[name]}"), name)
        else:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "App",
    "AsyncClient",
    "AsyncShampoo",
    "AttemptError",
    "Batch",
    "BatchFailed",
    "BatchInfo",
    "CallError",
    "Client",
    "ConfigurationError",
    "Defer",
    "EngineError",
    "Event",
    "Fail",
    "Job",
    "JobDefaults",
    "JobFailed",
    "JobFunction",
    "JobHandle",
    "JobInfo",
    "JobNotFound",
    "JobOutcome",
    "Lost",
    "Meta",
    "NotDurable",
    "OperatorError",
    "Release",
    "Shampoo",
    "ShampooError",
    "StepFailed",
    "Suspended",
    "ToolError",
    "ToolResult",
    "Unavailable",
    "Worker",
    "__version__",
    "contract",
    "current_job",
    "errors",
]
