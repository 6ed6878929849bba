"""The public Python API: `Shampoo` for blocking code and `AsyncShampoo` for asyncio."""

from importlib import import_module
from typing import TYPE_CHECKING

from shampoo_queue.client.clients import AsyncClient, Client
from shampoo_queue.client.connection import AsyncShampoo, Shampoo
from shampoo_queue.operations.manage.bulk_actions import BulkResult
from shampoo_queue.operations.manage.controls import ActiveControls, PausedNames
from shampoo_queue.operations.manage.registry_records import IssuedToken, Principal, Quorum, Task, Token
from shampoo_queue.operations.queries.lanes import LaneDetails, LaneNote, LaneSummary
from shampoo_queue.operations.queries.triage import FailureGroup, Failures

if TYPE_CHECKING:
    from shampoo_queue.client.operators import AsyncOps, AsyncRegistry, Ops, Registry
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.operators"), name)


__all__ = [
    "ActiveControls",
    "AsyncClient",
    "AsyncOps",
    "AsyncRegistry",
    "AsyncShampoo",
    "BulkResult",
    "Client",
    "FailureGroup",
    "Failures",
    "IssuedToken",
    "LaneDetails",
    "LaneNote",
    "LaneSummary",
    "Ops",
    "PausedNames",
    "Principal",
    "Quorum",
    "Registry",
    "Shampoo",
    "Task",
    "Token",
]
