"""The key audit that runs after every test detects and names injected corruption."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from typing import Any

import pytest

from shampoo_queue.storage.keys import BY_NAME, KEYS
from tests.contract.helpers import PROJECT, create_lane, quorum_with
from tests.support import audit
from tests.support.queue import Clock, Queue
from tests.support.retention import Pruner

# A consistent profile has no `damaged` key, and `operators` is never written.
FAMILIES = [key.name for key in KEYS if key.name not in ("damaged", "operators")]
SINGLE = {key.name for key in KEYS if not key.parts}

STRAY = {"hash": {"a": "b"}, "zset": [("a", 9e12)], "stream": [("1-1", ["a", "b"])], "string": "a", "list": ["a"]}

# Families with a TTL. Nothing refers to those in MAY_BE_GONE, so their loss is undetectable.
TEMPORARY = ("replay", "maintenance", "waiting", "waiter", "wake", "watched")
MAY_BE_GONE = ("replay", "maintenance", "wake", "watched")
# These scores are expiry times that no other key records.
UNVERIFIABLE_SCORES = ("waiting", "watched")

# Other words with which a report may refer to a family.
SYNONYMS = {"profile": ("counter",), "history": ("event", "digest"), "payload": ("digest",), "replay": ("replay",)}

Key = tuple[str, str]
Content = Any


# Families that exist only after the history is trimmed.
TRIMMED = ("carried", "checkpoint")


def populate(queue: Queue, clock: Clock, trimmed: bool = False) -> None:
    """Create at least one key of every family."""
    registry = queue.shampoo.registry
    conductor = queue.principal("c", "", PROJECT, "a:b", "idle", conductor=True)
    worker = queue.principal("w", PROJECT, "*")
    queue.principal("i", "idle")
    queue.principal("gone", PROJECT)
    registry.disable_principal("gone")
    rotated, revoked = (registry.issue_token("w", scope=scope, expires_seconds=9) for scope in ("tools", "metrics"))
    registry.rotate_token(rotated.token_id, overlap_seconds=5)
    registry.revoke_token(revoked.token_id)
    quorum_id, closed = quorum_with(queue, "w", "c"), quorum_with(queue, "w", project="a:b")
    registry.add_task("t")
    registry.add_task("ended")
    lane_id = create_lane(queue, conductor, quorum_id=quorum_id, assignee_client_id="w", task_id="t", branch="b")
    create_lane(queue, conductor, quorum_id=quorum_id, state="done", review="approved", depends_on=lane_id, repo="r")
    conductor.lane_merge(
        lane_id=create_lane(queue, conductor, quorum_id=closed), outcome="skipped", result_commit="abc"
    )
    registry.close_task("ended")
    registry.close_quorum(closed)
    for kind in ("exhausted", "expiring"):
        queue.create(conductor, kind=kind, project=PROJECT, payload=kind)
        for _ in range(5):
            clock.advance(10)
            exhausted = worker.job_claim(kind=kind, lease_seconds=10)
    worker.job_release(job_id=exhausted.job_id)
    clock.advance(10)
    for project in (PROJECT, "a:b", ""):
        queue.create(conductor, 3, project=project, payload="x")
        queue.create(conductor, kind="other:%", project=project, lane_id=lane_id if project == PROJECT else None)
    worker.job_claim(kind="k", lease_seconds=300, request_id="r")
    for ended in ("completed", "failed"):
        job_id = worker.job_claim(kind="k").job_id
        worker.job_complete(job_id=job_id, outcome=ended, result_ref="ref")
    worker.job_release(job_id=worker.job_claim(kind="k", lease_seconds=60).job_id)
    queue.shampoo.ops.cancel(conductor.job_create(kind="k", project=PROJECT).job_id, "enough")
    for kind, maximum in (("k", 9), ("other:%", 3), ("k", 10), ("lifted", 1), ("lifted", None)):
        queue.shampoo.ops.limit_kind(kind, maximum)
    for what, name in (("principal", "w"), ("holder", "gone"), ("project", "q")):
        queue.shampoo.ops.drain(what, name)
    queue.shampoo.ops.change_project_setting("q", "max_jobs", 9)
    queue.shampoo.ops.change_setting("max_bytes", 10_000)
    queue.shampoo.ops.pause_kind("paused")
    if trimmed:
        queue.shampoo.ops.change_setting("keep_history", 60)
        assert Pruner(queue.shampoo).trim_history(Pruner(queue.shampoo).events_to_trim())
    # These keys expire, so create them last.
    Pruner(queue.shampoo).acquire_lock("pruner", 30)
    conductor.job_create(kind="k", project="idle", delay_seconds=7)
    for waiter, *kinds in (("first", "k", "x:y"), ("second", "k"), ("third", ""), ("gone", "")):
        queue.run_script("job_wait", "i", "h", "", "", "", "", waiter, "30000", *kinds)
    queue.run_script("job_wait", "i", "h", "", "", "", "", "gone", "-1")


def split(queue: Queue, key: str) -> Key:
    """Return a key's family and the rest of its name."""
    family, _, rest = key.removeprefix(queue.key("profile").removesuffix("profile")).partition(":")
    return family, rest


def of_family(queue: Queue, family: str) -> list[tuple[str, Content]]:
    return [(key, content) for key, (_, content) in sorted(queue.contents().items()) if split(queue, key)[0] == family]


def mentions(problems: list[str], family: str, rest: str) -> bool:
    """Return whether any problem mentions the family or the entity."""
    words = {family, *SYNONYMS.get(family, ()), *(part for part in (rest, *rest.split(":")) if part)}
    return any(word in problem for problem in problems for word in words)


def write(queue: Queue, key: str, content: Content, ttl: int | None = None) -> None:
    """Replace a key's content."""
    queue.command("DEL", key)
    if isinstance(content, dict):
        queue.command("HSET", key, *(part for pair in content.items() for part in pair))
    elif isinstance(content, str):
        queue.command("SET", key, content)
    elif isinstance(content[0], str):
        queue.command("RPUSH", key, *content)
    elif isinstance(content[0][1], list):
        for number, fields in content:
            queue.command("XADD", key, number, *fields)
    else:
        queue.command("ZADD", key, *(part for member, score in content for part in (f"{score:.0f}", member)))
    if ttl:
        queue.command("PEXPIRE", key, ttl)


def corruptions(family: str, content: Content) -> Iterator[tuple[str, Content]]:
    """Yield copies of a key's content with an entry added, changed or removed."""
    if BY_NAME[family].type == "hash":
        name = "seq" if family == "profile" else next(iter(content))
        yield "stray", content | {"stray": "1"}
        yield "changed", content | {name: content[name] + "7"}
    elif BY_NAME[family].type == "zset":
        (member, score), *rest = content
        yield "stray", [*content, ("stray", score)]
        if family not in UNVERIFIABLE_SCORES:
            yield "changed", [(member, score + 1), *rest]
        yield "renamed", [(member[:-1] or "x", score), *rest]
        if rest and family not in MAY_BE_GONE:
            yield "missing", rest
    elif BY_NAME[family].type == "stream":
        number, fields = content[-1]
        yield "missing", content[:-1]
        yield "changed", [*content[:-1], (number, [*fields[:3], "nobody", *fields[4:]])]
        yield "stray", [*content, (f"{int(number.partition('-')[0]) + 1}-0", fields)]
    elif BY_NAME[family].type == "list":
        yield "stray", [*content, "2"]
        yield "changed", ["0"]
    elif family != "maintenance":  # the lock holder can have any name
        yield "changed", content[:-1] + "x y" * (family == "replay")


def test_sample_is_consistent_and_has_every_key_family(queue: Queue, clock: Clock) -> None:
    populate(queue, clock, trimmed=True)
    assert {split(queue, key)[0] for key in queue.contents()} == {*FAMILIES, "test-clock"}
    assert queue.problems() == []


@pytest.mark.parametrize("family", FAMILIES)
def test_corrupt_key_is_reported(queue: Queue, clock: Clock, family: str) -> None:
    populate(queue, clock, trimmed=family in TRIMMED)
    missed = []
    ttl = 500_000 if family in TEMPORARY else None
    for key, content in of_family(queue, family)[:1]:
        for what, faulty in corruptions(family, content):
            write(queue, key, faulty, ttl)
            missed += [] if audit_reports(queue, key) else [f"{what} in {key}"]
            write(queue, key, content, ttl)
        another_type = {"a": "b"} if BY_NAME[family].type == "string" else "text"
        for what, put in (("deleted", None), ("of another type", another_type), ("a list", ["x"])):
            queue.command("DEL", key)
            if put:
                write(queue, key, put, ttl)
            gone = what == "deleted" and family in MAY_BE_GONE  # it could have expired
            missed += [] if gone or audit_reports(queue, key) else [f"{what}: {key}"]
            write(queue, key, content, ttl)
        queue.command("PERSIST", key) if family in TEMPORARY else queue.command("PEXPIRE", key, 500_000)
        missed += [] if audit_reports(queue, key) else [f"time to live: {key}"]
        write(queue, key, content, ttl)
    stray = queue.key(family, *("stray" for _ in BY_NAME[family].parts)) + (":more" if family in SINGLE else "")
    write(queue, stray, STRAY[BY_NAME[family].type], ttl)
    missed += [] if audit_reports(queue, stray) else [f"stray: {stray}"]
    queue.command("DEL", stray)
    assert missed == []


def audit_reports(queue: Queue, key: str) -> bool:
    """Return whether the audit reports a key. A crash does not count."""
    try:
        return mentions(queue.problems(), *split(queue, key))
    except Exception:
        return False


def test_unknown_key_is_reported(queue: Queue, clock: Clock) -> None:
    for name in ("jobs", "job", "lock:x", "", "JOB:x"):
        key = queue.key("profile").removesuffix("profile") + name
        queue.command("SET", key, "x")
        result = queue.problems()
        queue.command("DEL", key)
        assert [problem for problem in result if repr(key) in problem and "not in the storage layout" in problem]


def test_quarantined_job_is_reported(queue: Queue, clock: Clock) -> None:
    populate(queue, clock)
    job_id = split(queue, of_family(queue, "job")[0][0])[1]
    write(queue, queue.key("damaged"), [(job_id, 1.0)])
    result = queue.problems()
    queue.command("DEL", queue.key("damaged"))
    assert mentions(result, "damaged", job_id)
    assert queue.problems() == []


# Fields with no second source to compare against.
UNVERIFIABLE_FIELDS = {
    ("job", "result_ref"),
    ("lane", "result_commit"),
    ("token", "expires_at"),
    ("waiter", "holder"),
    ("waiter", "watches"),
}
LEGAL = {
    "state": (
        "queued",
        "claimed",
        "completed",
        "failed",
        "live",
        "disabled",
        "open",
        "closed",
        "revoked",
        "in_progress",
        "done",
        "cancelled",
    ),
    "conductor": ("0", "1"),
    "review_state": ("", "pending", "approved", "changes_requested"),
    "merge_state": ("", "merged", "conflicted", "skipped"),
}


def other_values(name: str, value: str) -> set[str]:
    """Return plausible wrong values for a field."""
    result = {"", value + "x", "other", *LEGAL.get(name, ())}
    if value.isdigit():
        result |= {str(int(value) + 1), str(int(value) - 1), "x"}
    return result - {value}


@pytest.mark.parametrize("family", [key.name for key in KEYS if key.type == "hash"])
@pytest.mark.slow
def test_every_hash_field_is_checked(queue: Queue, clock: Clock, family: str) -> None:
    populate(queue, clock, trimmed=family in TRIMMED)
    snapshot, missed = queue.snapshot(), set()
    for key, content in of_family(queue, family):
        for name, value in content.items():
            changed = [content | {name: other} for other in other_values(name, value)]
            if value and (family, value) != (
                "backlog",
                "0",
            ):  # an empty field or a zero count equals a missing field
                changed.append({field: kept for field, kept in content.items() if field != name})
            for faulty in changed:
                if (family, name) not in UNVERIFIABLE_FIELDS and not audit_detects(queue, snapshot, key, faulty):
                    missed.add(f"{name.partition(':')[0]}: {value!r} as {faulty.get(name)!r}")
    assert not missed, sorted(missed)


@pytest.mark.parametrize("family", [key.name for key in KEYS if key.type == "zset" and key.name != "damaged"])
@pytest.mark.slow
def test_every_index_member_is_checked(queue: Queue, clock: Clock, family: str) -> None:
    populate(queue, clock, trimmed=family in TRIMMED)
    snapshot, missed = queue.snapshot(), set()
    for key, content in of_family(queue, family):
        for n, (member, score) in enumerate(content):
            rest = content[:n] + content[n + 1 :]
            moved = [] if family in UNVERIFIABLE_SCORES else [[(member, score + by), *rest] for by in (1, -1)]
            missing = [] if family in MAY_BE_GONE else [rest]
            for faulty in (*moved, [(member + "x", score), *rest], *missing):
                if not audit_detects(queue, snapshot, key, sorted(faulty, key=lambda pair: (pair[1], pair[0]))):
                    missed.add(f"{key}: {member} at {score} as {set(faulty) - set(content)}")
    assert not missed, sorted(missed)


@pytest.mark.slow
def test_every_event_field_is_checked(queue: Queue, clock: Clock) -> None:
    populate(queue, clock)
    snapshot, missed = queue.snapshot(), set()
    ((key, content),) = of_family(queue, "history")
    for n, (number, fields) in enumerate(content):
        for index in range(0, len(fields), 2):
            name, value = fields[index : index + 2]
            if name in ("holder", "request_id", "actor", "reason", "at"):
                continue  # informational only
            for other in {value + "x"} if value else {"7"}:
                faulty = [*fields[: index + 1], other, *fields[index + 2 :]]
                if not audit_detects(queue, snapshot, key, [*content[:n], (number, faulty), *content[n + 1 :]]):
                    missed.add(f"{fields[1]}.{name}")
    assert not missed, sorted(missed)


def audit_detects(queue: Queue, snapshot: audit.Snapshot, key: str, faulty: Content) -> bool:
    """Return whether the audit reports a key when the snapshot has `faulty` as its content."""
    kind, _, ttl = snapshot[key]
    planted = copy.copy(snapshot)
    planted[key] = (kind, faulty, ttl)
    if not faulty:
        del planted[key]
    try:
        result = audit.problems(queue.profile, planted)
    except Exception:
        return False
    return mentions(result, *split(queue, key))
