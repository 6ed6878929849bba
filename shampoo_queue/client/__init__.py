"""The public Python API: `Shampoo` for blocking code and `AsyncShampoo` for asyncio."""

from shampoo_queue.client.asynchronous import AsyncClient, AsyncOps, AsyncRegistry, AsyncShampoo
from shampoo_queue.client.environment import DEFAULT_URL, DURABILITY_SECONDS
from shampoo_queue.client.synchronous import Client, Ops, Registry, Shampoo

__all__ = [
    "DEFAULT_URL",
    "DURABILITY_SECONDS",
    "AsyncClient",
    "AsyncOps",
    "AsyncRegistry",
    "AsyncShampoo",
    "Client",
    "Ops",
    "Registry",
    "Shampoo",
]
