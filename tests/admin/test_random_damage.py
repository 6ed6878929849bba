"""Corrupt one key at random: doctor must notice, repair or give advice, and leave a queue that still works."""

import random
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from shampoo_queue import admin
from shampoo_queue.contract.errors import JobNotFound
from tests.admin.helpers import prune, read_events
from tests.support.audit import LANE_LINKS, TEMPORARY_FAMILIES
from tests.support.sample_profile import SampleProfile

# These are stored only once, so a plausible edit cannot be detected.
UNVERIFIABLE_FIELDS = {"result_ref", "result_commit", "expires_at", "pruned", "scope", "digest", "schema", *LANE_LINKS}

Damage = tuple[Any, ...]


def stable_order(sample: SampleProfile) -> Callable[[str], str]:
    """Return a sort key that replaces each random ID with an event number, which is the same in every run."""
    numbers = {event["entity_id"]: event["number"] for event in read_events(sample)}
    return lambda name: re.sub("[^:]+", lambda part: numbers.get(part[0], part[0]), name)


def possible_damage(key: str, key_type: str, content: Any, order: Callable[[str], str]) -> Iterator[Damage]:
    """Yield commands that corrupt the key."""
    yield from (("DEL", key), ("SET", key, "garbage"), ("EXPIRE", key, 3600))
    if key_type == "hash":
        for field in sorted(content.keys() - UNVERIFIABLE_FIELDS, key=order):
            if value := content[field]:
                edits = [int(value) + change for change in (-1, 1, 1000)] if value.isdigit() else [f"{value}x"]
                yield from (("HSET", key, field, new) for new in (*edits, "", "garbage", "1e9", f"{value}\n"))
                yield ("HDEL", key, field)
    elif key_type == "zset":
        for member, score in sorted(content, key=lambda entry: order(entry[0])):
            yield from (("ZREM", key, member), ("ZADD", key, int(score), f"{member}x"))
            yield from (("ZINCRBY", key, change, member) for change in (-1, 100_000))
    elif key_type == "stream":
        yield from (("XDEL", key, entry[0]) for entry in content[1:])  # losing the first looks like a trim
        if key.endswith(":history"):  # doctor does not read the entries of logs and notes
            yield ("XADD", key, "0-*", "event", "job.created")


def check_damage(sample: SampleProfile, damage: Damage) -> None:
    sample.command(*damage)
    findings = admin.doctor(sample.shampoo, repair=True)
    assert all(finding.repaired or finding.advice for finding in findings), (damage, findings)
    if all(finding.repaired for finding in findings):  # or the edit was harmless, like whitespace after JSON
        assert sample.queue.problems() == [], damage
    if damage[:2] in (("SET", sample.key("profile")), ("SET", sample.key("history"))):
        return  # no script runs until the key is restored
    client = sample.queue.principal("fresh", "*")
    while claim := client.job_claim():
        try:
            client.job_complete(job_id=claim.job_id, outcome="completed")
        except JobNotFound:  # a claim does not read these two fields
            assert damage in [("HDEL", sample.key("job", claim.job_id), field) for field in ("project", "kind")]
            assert ("record_invalid", f"job:{claim.job_id}") in [(finding.code, finding.key) for finding in findings]


@pytest.mark.slow
@pytest.mark.parametrize("trimmed", [False, True])
def test_random_damage(sample: SampleProfile, trimmed: bool) -> None:
    order = stable_order(sample)
    if trimmed:
        prune(sample, keep_history=12, keep_jobs=1)
    backup, contents = sample.save(), sample.queue.contents()
    families: dict[str, list[Damage]] = {}
    for key in sorted(contents, key=order):
        family = key.split(":")[2]
        if family not in TEMPORARY_FAMILIES:
            key_type, content = contents[key]
            families.setdefault(family, []).extend(possible_damage(key, key_type, content, order))
    if trimmed:  # the repair deletes the only copy of the oldest events, which then look trimmed
        families["journal"].remove(("SET", sample.key("journal"), "garbage"))
    rng = random.Random(trimmed)
    for damages in families.values():
        for damage in rng.sample(damages, 2):
            sample.load(backup)
            check_damage(sample, damage)
