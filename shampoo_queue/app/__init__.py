"""Typed jobs: a thin layer over the client and `Worker`. Start with `App`."""

from shampoo_queue.app.app import App, JobDefaults
from shampoo_queue.app.batches import Batch
from shampoo_queue.app.functions import JobFunction
from shampoo_queue.app.handles import JobHandle

__all__ = ["App", "Batch", "JobDefaults", "JobFunction", "JobHandle"]
