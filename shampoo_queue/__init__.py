"""A distributed work queue on Redis, with fenced leases, per-project authorization and a full history."""

from importlib import import_module
from typing import TYPE_CHECKING

from shampoo_queue.version import __version__

if TYPE_CHECKING:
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
    from shampoo_queue.operations.admin.registry import Principal, Quorum, Task
    from shampoo_queue.operations.admin.replay import replay
    from shampoo_queue.operations.jobs.outcomes import JobOutcome
    from shampoo_queue.operations.queries.history import Event
    from shampoo_queue.worker import current_job
else:
    # Each name is imported on first use, so that a program loads only the parts that it needs.
    _SUBMODULES = {"contract": "contract", "errors": "contract.errors"}
    _DEFINED_IN = {
        "App": "app",
        "AsyncClient": "client",
        "AsyncShampoo": "client",
        "AttemptError": "contract",
        "Client": "client",
        "ConfigurationError": "contract.errors",
        "EngineError": "contract.errors",
        "Event": "operations.queries.history",
        "JobFailed": "contract.errors",
        "JobFunction": "app",
        "JobHandle": "app",
        "JobOutcome": "operations.jobs.outcomes",
        "Meta": "contract",
        "NotDurable": "contract.errors",
        "OperatorError": "contract.errors",
        "Principal": "operations.admin.registry",
        "Quorum": "operations.admin.registry",
        "Shampoo": "client",
        "ShampooError": "contract.errors",
        "Task": "operations.admin.registry",
        "ToolError": "contract.errors",
        "ToolResult": "contract",
        "current_job": "worker",
        "replay": "operations.admin.replay",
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
