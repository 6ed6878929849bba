"""Everything that the fault tests know about key names and stored fields.

The tests themselves use the public API, so this is the module to update when the storage layout changes.
All jobs have project ``p`` and kind ``k``.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from shampoo_queue.operations.jobs import bulk_base
from tests.support.queue import Queue

CLAIM_INDEXES = [("ready", "p", "k"), ("kinds", "p"), ("rotation", ""), ("rotation", "k")]
EXHAUSTED_INDEX = ("exhausted", "p", "k")
LEASE_INDEX = ("leases", "p", "k")

# Commands that make a job unusable: the command, the key family, and the arguments after the key.
JOB_CORRUPTIONS = {
    "unknown_state": ("HSET", "job", "state", "limbo"),
    "invalid_attempts": ("HSET", "job", "attempts", "many"),
    "missing_event": ("HDEL", "job", "last_event"),
    "wrong_type": ("SET", "job", "a string"),
    "missing_payload": ("DEL", "payload"),
}


def set_batch_size(monkeypatch: pytest.MonkeyPatch, jobs: int) -> None:
    """Limit the number of jobs per script call."""
    monkeypatch.setattr(bulk_base, "MAX_JOBS_PER_SCRIPT", jobs)


def delete_index(queue: Queue, index: tuple[str, ...]) -> None:
    assert queue.command("DEL", queue.key(*index))


def expire_request_ids(queue: Queue) -> None:
    """Delete the idempotency records, whose TTLs do not follow the fake clock."""
    assert queue.command("DEL", *(key for key in queue.contents() if ":replay:" in key))


def delete_lease(queue: Queue, job_id: str) -> None:
    assert queue.command("HDEL", queue.key("job", job_id), "lease_until")


def corrupt_job(queue: Queue, job_id: str, corruption: str) -> AbstractContextManager[None]:
    """Apply one of `JOB_CORRUPTIONS`."""
    command, family, *arguments = JOB_CORRUPTIONS[corruption]
    return _edited(queue, command, queue.key(family, job_id), *arguments)


def corrupt_profile(queue: Queue) -> AbstractContextManager[None]:
    """Make every script fail with WRONGTYPE."""
    return _edited(queue, "SET", queue.key("profile"), "a string")


def unwritable_history(queue: Queue) -> AbstractContextManager[None]:
    """Make the history stream reject further events."""
    return _edited(queue, "XSETID", queue.key("history"), "1-0")


@contextmanager
def _edited(queue: Queue, command: str, key: str, *arguments: str) -> Iterator[None]:
    """Run a command on a key, and restore the key on exit."""
    backup = queue.command("DUMP", key)
    assert backup, f"{key} does not exist"
    queue.command(command, key, *arguments)
    yield
    queue.command("RESTORE", key, 0, backup, "REPLACE")
