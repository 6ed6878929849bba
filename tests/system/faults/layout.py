"""Everything that the fault tests know about key names, stored fields and Lua files.

The tests themselves use the public API, so this is the module to update when the storage layout changes.
All jobs have project ``p`` and kind ``k``.
"""

import shutil
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from shampoo_queue.operations import batches
from shampoo_queue.transport import scripts
from tests.support.queue import Queue

CLAIM_INDEXES = [("ready", "p", "k"), ("kinds", "p"), ("projects",), ("projects_of", "k")]
EXHAUSTED_INDEX = ("exhausted",)

# Commands that make a job unusable: the command, the key family, and the arguments after the key.
JOB_CORRUPTIONS = {
    "unknown_state": ("HSET", "job", "state", "limbo"),
    "invalid_attempts": ("HSET", "job", "attempts", "many"),
    "invalid_sequence": ("HSET", "job", "seq", "x"),
    "wrong_project": ("HSET", "job", "project", "q"),
    "empty_kind": ("HSET", "job", "kind", ""),
    "wrong_type": ("SET", "job", "a string"),
    "missing_payload": ("DEL", "payload"),
    "truncated_payload": ("SET", "payload", "x"),
}

_FAILING_WRITES = """
local real = redis
local READS = { GET = 1, HGET = 1, HMGET = 1, HGETALL = 1, HLEN = 1, HEXISTS = 1, EXISTS = 1, ZRANGE = 1, ZSCORE = 1,
  ZCOUNT = 1, XRANGE = 1, TIME = 1 }
local failed = false
local redis = setmetatable({ call = function(command, ...)
  if not READS[command] and not failed then
    failed = true
    error('injected failure')
  end
  return real.call(command, ...)
end }, { __index = real })
"""


def copy_scripts_with_failing_write(folder: Path) -> None:
    """Copy the scripts, changed so that the first write of each raises "injected failure"."""
    shutil.copytree(scripts.folder(), folder, dirs_exist_ok=True)
    module = folder / "_clock.lua"
    module.write_text(_FAILING_WRITES + module.read_text())


def set_batch_size(monkeypatch: pytest.MonkeyPatch, jobs: int) -> None:
    """Limit the number of jobs per script call."""
    monkeypatch.setattr(batches, "MAX_JOBS_PER_SCRIPT", jobs)


def delete_index(queue: Queue, index: tuple[str, ...]) -> None:
    assert queue.command("DEL", queue.key(*index))


def delete_index_entry(queue: Queue, job_id: str) -> None:
    sequence = int(queue.command("HGET", queue.key("job", job_id), "seq"))
    assert queue.command("ZREM", queue.key(*CLAIM_INDEXES[0]), f"{sequence:012d}:{job_id}")


def delete_lease(queue: Queue, job_id: str) -> None:
    assert queue.command("HDEL", queue.key("job", job_id), "lease_until")


@contextmanager
def zero_padded_sequence(queue: Queue, job_id: str) -> Iterator[None]:
    """Store a job's sequence number with leading zeros."""
    key = queue.key("job", job_id)
    sequence = queue.command("HGET", key, "seq").decode()
    queue.command("HSET", key, "seq", sequence.zfill(14))
    yield
    queue.command("HSET", key, "seq", sequence)


def corrupt_job(queue: Queue, job_id: str, corruption: str) -> AbstractContextManager[None]:
    """Apply one of `JOB_CORRUPTIONS`."""
    command, family, *arguments = JOB_CORRUPTIONS[corruption]
    return _edited(queue, command, queue.key(family, job_id), *arguments)


def corrupt_profile(queue: Queue) -> AbstractContextManager[None]:
    """Make every script fail with WRONGTYPE."""
    return _edited(queue, "SET", queue.key("profile"), "a string")


def unwritable_history(queue: Queue) -> AbstractContextManager[None]:
    """Rewind the event counter, so that the history stream rejects the next event's ID."""
    return _edited(queue, "HINCRBY", queue.key("profile"), "seq", "-1")


@contextmanager
def _edited(queue: Queue, command: str, key: str, *arguments: str) -> Iterator[None]:
    """Run a command on a key, and restore the key on exit."""
    backup = queue.command("DUMP", key)
    assert backup, f"{key} does not exist"
    queue.command(command, key, *arguments)
    yield
    queue.command("RESTORE", key, 0, backup, "REPLACE")
