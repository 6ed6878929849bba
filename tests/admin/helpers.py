"""Corrupt a sample profile and summarize what the checkers find."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable
from typing import Any

from shampoo_queue import admin
from shampoo_queue.operations.replay import StoredEvent, parse_event
from shampoo_queue.operations.retention import Retention
from shampoo_queue.storage.codec import decode_hash
from shampoo_queue.storage.keys import prefix
from tests.support.sample_profile import SampleProfile


def corrupt(sample: SampleProfile, commands: str) -> None:
    """Run commands such as ``DEL job:{queued}; DEL timers``. Keys omit the prefix; placeholders are ``sample.ids``."""
    for command in commands.format(**sample.ids).split(";"):
        name, key, *arguments = shlex.split(command)
        sample.command(name, prefix(sample.queue.profile) + key, *arguments)


def codes(findings: Iterable[admin.Finding]) -> set[str]:
    return {finding.code for finding in findings}


def repair(sample: SampleProfile) -> list[admin.Finding]:
    """Repair the profile and return the findings that remain."""
    return [finding for finding in admin.doctor(sample.shampoo, repair=True) if not finding.repaired]


def prune(sample: SampleProfile, **settings: int) -> None:
    """Change retention settings and apply them, ignoring the maintenance lock."""
    shampoo = sample.shampoo
    for name, value in settings.items():
        shampoo.ops.change_setting(name, value)
    retention = Retention(shampoo.operator, shampoo.profile)
    shampoo.execute(retention.prune_jobs(shampoo.execute(retention.jobs_to_prune())))
    while shampoo.execute(retention.trim_history(shampoo.execute(retention.events_to_trim()))):
        pass


def read_events(sample: SampleProfile) -> list[StoredEvent]:
    return list(filter(None, map(parse_event, sample.command("XRANGE", sample.key("history"), "-", "+"))))


_WRITE_STREAM = """
redis.call('DEL', KEYS[1])
for _, entry in ipairs(cjson.decode(ARGV[1])) do redis.call('XADD', KEYS[1], unpack(entry)) end
"""


def edit_event(sample: SampleProfile, number: int, changes: dict[str, str]) -> None:
    """Rewrite the history with other values in the stored fields of one event."""
    entries = []
    for entry_id, fields in sample.command("XRANGE", sample.key("history"), "-", "+"):
        stored = decode_hash(fields) | (changes if entry_id == b"0-%d" % number else {})
        entries.append([entry_id.decode(), *(part for pair in stored.items() for part in pair)])
    sample.command("EVAL", _WRITE_STREAM, 1, sample.key("history"), json.dumps(entries))


def create_batch(sample: SampleProfile, size: int = 4) -> None:
    sample.boss.create_many([{"kind": "batch", "project": "p"}] * size)


def json_lines(output: bytes) -> list[Any]:
    return [json.loads(line) for line in output.splitlines()]
