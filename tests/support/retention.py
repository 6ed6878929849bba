"""Run the steps of a retention pass one by one."""

from shampoo_queue import Shampoo
from shampoo_queue.client.binding import Namespace, SyncExecute, bind_sync
from shampoo_queue.operations.retention import Retention


class Pruner(Namespace[SyncExecute]):
    """`Retention` with blocking methods."""

    def __init__(self, shampoo: Shampoo) -> None:
        super().__init__(shampoo.operator, shampoo.profile, shampoo.execute)

    usage = bind_sync(Retention, Retention.usage)
    jobs_to_prune = bind_sync(Retention, Retention.jobs_to_prune)
    prune_jobs = bind_sync(Retention, Retention.prune_jobs)
    events_to_trim = bind_sync(Retention, Retention.events_to_trim)
    trim_history = bind_sync(Retention, Retention.trim_history)
    acquire_lock = bind_sync(Retention, Retention.acquire_lock)
    release_lock = bind_sync(Retention, Retention.release_lock)
