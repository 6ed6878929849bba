"""The public Python API: `Shampoo` for blocking code and `AsyncShampoo` for asyncio."""

from shampoo_queue.client.clients import AsyncClient, AsyncOps, AsyncRegistry, Client, Ops, Registry
from shampoo_queue.client.connection import AsyncShampoo, Shampoo

__all__ = ["AsyncClient", "AsyncOps", "AsyncRegistry", "AsyncShampoo", "Client", "Ops", "Registry", "Shampoo"]
