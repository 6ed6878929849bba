"""The public Python API: `Shampoo` for blocking code and `AsyncShampoo` for asyncio."""

from shampoo_queue.client.clients import AsyncClient, AsyncOps, AsyncRegistry, Client, Ops, Registry
from shampoo_queue.client.connection import AsyncShampoo, Shampoo
from shampoo_queue.operations.manage.bulk_actions import BulkResult
from shampoo_queue.operations.manage.controls import ActiveControls, PausedNames
from shampoo_queue.operations.manage.registry_records import IssuedToken, Principal, Quorum, Task, Token
from shampoo_queue.operations.queries.lanes import LaneDetails, LaneNote, LaneSummary
from shampoo_queue.operations.queries.triage import FailureGroup, Failures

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
