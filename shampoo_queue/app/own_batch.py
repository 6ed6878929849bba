"""Keep a job running until what it has added to its own batch has left the outbox.

A closed batch takes jobs only while one of its own runs. It would reject a row that is sent later.
"""

import time
from collections.abc import Collection
from contextvars import ContextVar

from shampoo_queue.contract.errors import RateLimited, Unavailable
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.sender import LOCK_TIME
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.util.clock import now
from shampoo_queue.worker import Job

POLL_SECONDS = 0.25

_watched: ContextVar[tuple[str, list[Shipment]]] = ContextVar("watched")  # each job runs in a new context


def watch_batch(batch_id: str) -> list[Shipment]:
    """Return a list that gets the shipments which the running job saves for its own batch."""
    shipments: list[Shipment] = []
    _watched.set((batch_id, shipments))
    return shipments


def note_shipment(shipment: Shipment, batch_ids: Collection[str]) -> None:
    """Record a shipment that has jobs for these batches."""
    batch_id, shipments = _watched.get(("", []))
    if shipment.is_saved and batch_id in batch_ids:
        while shipments and shipments[-1].is_sent:
            shipments.pop()
        shipments.append(shipment)


def list_unsent(shipments: list[Shipment]) -> dict[Outbox, list[str]]:
    """Return the IDs of the jobs that may still be rows, by outbox."""
    unsent: dict[Outbox, list[str]] = {}
    for shipment in shipments:
        if shipment.outbox and not shipment.is_sent:
            unsent.setdefault(shipment.outbox, []).extend(shipment.job_ids)
    return unsent


def send_added(job: Job, unsent: dict[Outbox, list[str]]) -> None:
    """Send the job's rows. This waits for Redis while the job has its lease, and for a sender that has locked a row."""
    for outbox, job_ids in unsent.items():
        deadline = now() + LOCK_TIME.total_seconds()
        while not job.lost:
            try:
                if outbox.send_all(job_ids) or now() >= deadline:
                    break
            except Unavailable, RateLimited:
                pass
            except Exception as error:  # the job has done its work, so it must not fail
                outbox.leave(error)
                break
            time.sleep(POLL_SECONDS)
