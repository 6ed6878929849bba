"""The public Python API: `Shampoo` for blocking code and `AsyncShampoo` for asyncio."""

from shampoo_queue.client.clients import AsyncClient, Client
from shampoo_queue.client.connection import AsyncShampoo, Shampoo
from shampoo_queue.client.operators import AsyncOps, AsyncRegistry, Ops, Registry

__all__ = ["AsyncClient", "AsyncOps", "AsyncRegistry", "AsyncShampoo", "Client", "Ops", "Registry", "Shampoo"]
