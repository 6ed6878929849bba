"""A copy of the scripts that also writes every event and every deletion of a job to a stream that is never trimmed.

Retention removes the evidence while a round is still running, faster than a reader under faults could save it.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from shampoo_queue import Shampoo
from shampoo_queue.storage.protocol import Command, Operation
from shampoo_queue.transport import scripts
from tests.soak.decoding import DELETED, Event

EVENTS_KEY = "soak-events"
RESUME_PROJECT = "resume"  # its events are left out; see `resuming`
_RECORD_EVENT = f"""
  call('XADD', '{EVENTS_KEY}', '0-*', unpack(call('XREVRANGE', ctx.history_key, '+', '-', 'COUNT', '1')[1][2]))
"""
_RECORD_DELETIONS = f"""
  for _, job in ipairs(jobs) do
    call('XADD', '{EVENTS_KEY}', '0-*', 'event', '{DELETED}', 'entity', job.id, 'project', job.project,
      'caller', 'retention\\t\\t', 'at', ctx.now_text, 'prev', '', 'claim', '')
  end
"""


def copy_scripts(folder: Path) -> None:
    """Write the copy."""
    shutil.copytree(scripts.folder(), folder)
    _insert_after(folder / "lib" / "events.lua", "ctx.newest_event = number", _RECORD_EVENT)
    _insert_after(folder / "engine" / "lifecycle" / "retention.lua", "call('UNLINK', unpack(keys))", _RECORD_DELETIONS)


def _insert_after(path: Path, statement: str, addition: str) -> None:
    source = path.read_text()
    assert source.count(statement) == 1, f"{path.name} must contain `{statement}` once"
    path.write_text(source.replace(statement, statement + addition))


def use_scripts(profile: str, folder: Path) -> None:
    """Make this process use the copy."""
    scripts.folder_overrides[profile] = folder


def read_events(queue: Shampoo, after: int = 0) -> Iterator[Event]:
    """Yield the job and lane events after a number, except ``job.reclaimed``, which accompanies a claim's own."""
    while page := queue.execute(_read_page(after)):
        for entry_id, fields in page:
            event = Event.from_entry(entry_id, fields)
            after = event.number
            is_modelled = event.name != "job.reclaimed" and fields[5].decode() != RESUME_PROJECT
            if event.name.startswith(("job.", "lane.")) and is_modelled:
                yield event


def _read_page(after: int) -> Operation[Any]:
    return (yield Command(("XRANGE", EVENTS_KEY, f"0-{after + 1}", "+", "COUNT", 1000)))
