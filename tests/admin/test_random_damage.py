"""Corrupt one key at random: doctor must notice, repair or give advice, and leave a queue that still works."""

from __future__ import annotations

import random
from typing import Any

import pytest

from shampoo_queue import admin
from tests.admin.helpers import prune
from tests.support.audit import LANE_LINKS, TEMPORARY_FAMILIES
from tests.support.sample_profile import SampleProfile

# These are stored only once, so a plausible edit cannot be detected.
UNVERIFIABLE_FIELDS = {"result_ref", "result_commit", "expires_at", "pruned", "scope", "digest", "schema", *LANE_LINKS}


def choose_damage(rng: random.Random, key: str, key_type: str, content: Any) -> tuple[Any, ...]:
    """Return a command that corrupts the key."""
    commands: list[tuple[Any, ...]] = [("DEL", key), ("SET", key, "garbage"), ("EXPIRE", key, 3600)]
    if key_type == "hash":
        field = rng.choice([name for name, value in content.items() if value and name not in UNVERIFIABLE_FIELDS])
        value = content[field]
        edited = int(value) + rng.choice((-1, 1, 1000)) if value.isdigit() else f"{value}x"
        commands += [("HSET", key, field, new) for new in (edited, "", "garbage", "1e9", f"{value}\n")]
        commands += [("HDEL", key, field)]
    elif key_type == "zset":
        member, score = rng.choice(content)
        commands += [("ZREM", key, member), ("ZADD", key, int(score), f"{member}x")]
        commands += [("ZINCRBY", key, change, member) for change in (-1, 100_000)]
    elif key_type == "stream":
        commands += [("XDEL", key, rng.choice(content)[0]), ("XADD", key, "0-*", "event", "job.created")]
    return rng.choice(commands)


@pytest.mark.slow
@pytest.mark.parametrize("trimmed", [False, True])
def test_random_damage(sample: SampleProfile, trimmed: bool) -> None:
    if trimmed:
        prune(sample, keep_history=12, keep_jobs=1)
    backup, contents = sample.save(), sample.queue.contents()
    families: dict[str, list[str]] = {}
    for key in sorted(contents):
        family = key.split(":")[2]
        if family not in TEMPORARY_FAMILIES:
            families.setdefault(family, []).append(key)
    rng = random.Random(trimmed)
    for keys in [*families.values()] * 2:
        sample.load(backup)
        key = rng.choice(keys)
        damage = choose_damage(rng, key, *contents[key])
        sample.command(*damage)
        findings = admin.doctor(sample.shampoo, repair=True)
        if not findings:  # trailing whitespace in a checkpoint entry, for example
            assert sample.queue.problems() == [], damage
        assert all(finding.repaired or finding.advice for finding in findings), (damage, findings)
        if all(finding.repaired for finding in findings):
            assert sample.queue.problems() == [], damage
        if damage[0] == "SET" and key in (sample.key("profile"), sample.key("history")):
            continue  # no script runs until the key is restored
        client = sample.queue.principal("fresh", "*")
        while claim := client.job_claim():
            client.job_complete(job_id=claim.job_id, outcome="completed")
