"""The key audit that runs after every test detects injected corruption."""

from collections.abc import Iterator
from typing import Any

import pytest

from shampoo_queue import AttemptError
from shampoo_queue.operations.batches import cancel_some
from shampoo_queue.storage.keys import BY_NAME
from tests.engine.batches.helpers import fill
from tests.support import audit
from tests.support.retention import prune_jobs, set_retention, trim_history
from tests.support.sample_profile import SampleProfile, sample, sample_cache

__all__ = ["sample", "sample_cache"]

# A consistent profile at rest has none of these.
TRANSIENT = {
    "batch_fill",  # only until the job that fills the batch has completed
    "batch_named",  # likewise
    "cli",  # only without Functions
    "damaged",
    "ended_parents",
    "group_delays",
    "listing",  # only after a hundred events
    "metrics",  # counts of jobs that may be gone, so nothing can confirm them
    "metrics_recent",
    "notes",  # they record no event, so nothing can confirm them
    "operators",
    "rate_log",
    "rechecks",
    "unblocking",
    *audit.TEMPORARY_FAMILIES,
}
# Fields with no second source to compare against.
UNVERIFIABLE_FIELDS = {
    "result_ref",
    "result_commit",
    "expires_at",
    "eviction_checked_at",
    "group_limit",
    "group_waits_until",
    "batches_due",
    *audit.LANE_LINKS,
}


def corruptions(key_type: str, content: Any, *, has_exact_scores: bool) -> Iterator[Any]:
    """Yield copies of a key's content with an entry added, changed or removed."""
    if key_type == "hash":
        yield content | {"stray": "1"}
        finished = content.get("state") in ("completed", "failed")
        job_template = {"kind", "payload", "options"} if "cron" in content else set()
        labels = {"name", "created_by"} if "position" in content else set()
        superseded = {"lease_until", "ready_at"} if finished else {"ready_at"} if "lease_until" in content else set()
        for name in content.keys() - UNVERIFIABLE_FIELDS - job_template - superseded - labels:
            yield content | {name: "x"}
    elif key_type == "string":
        yield content + "x"
    elif key_type == "stream":
        yield [content[0], *content[2:]]  # without its first event, it would look trimmed
    else:
        yield list(content)[1:]
        if key_type == "zset":
            (member, score), *rest = content
            yield [(member + "x", score), *rest]
            if has_exact_scores:
                yield [(member, score + 10**9), *rest]


@pytest.mark.parametrize("family", sorted(BY_NAME.keys() - TRANSIENT))
def test_corrupt_key_is_reported(sample: SampleProfile, family: str) -> None:
    if family in ("blocked", "dependents", "readers"):
        sample.boss.enqueue(kind="k", project="p", after=sample.queue.create(sample.boss, project="p"))
    if family.startswith("batch"):
        sample.boss.enqueue(kind="k", batch_id=sample.boss.batch_create("b", project="p").batch_id)
    if family in ("batch_times", "stopping"):
        batch_id = sample.boss.batch_create("b", project="p").batch_id
        if family == "stopping":
            sample.boss.enqueue(kind="running", batch_id=batch_id)
            sample.star.job_claim(kind="running")
        sample.boss.batch_cancel(batch_id)
    if family == "batch_upkeep":
        sample.boss.execute(cancel_some(sample.boss.caller, fill(sample.boss, 101)[0]))
    if family == "deadlines":
        sample.boss.enqueue(kind="k", project="p", ttl_seconds=3600)
    if family == "held":
        parent = sample.star.job_claim()
        sample.boss.enqueue(kind="k", project="p", after=[parent.job_id])
        sample.star.complete(parent)
        set_retention(sample.queue, keep_jobs=0)
        prune_jobs(sample.queue)
    if family == "inbox":
        sample.star.call("job_defer", {"job_id": sample.star.job_claim().job_id, "waiting_for": "approval"})
    if family == "result":
        sample.star.complete(sample.star.job_claim(), result=1)
    if family == "errors":
        sample.star.fail(sample.star.job_claim(), error=AttemptError("E", "x"))
    if family in ("schedule", "schedules"):
        sample.boss.add_schedule("s", "* * * * *", project="q:r")
    profile, snapshot = sample.queue.profile, sample.queue.snapshot()
    assert audit.problems(profile, snapshot) == []
    key = min(key for key in snapshot if key.split(":")[2] == family)
    key_type, content, ttl = snapshot.pop(key)
    assert audit.problems(profile, snapshot), "deleted"
    faults = corruptions(
        key_type, content, has_exact_scores=family not in ("batch_times", "batch_upkeep")
    )  # their order is free
    edits = ((key_type, faulty, ttl) for faulty in faults if faulty)
    for value in (("list", ["x"], ttl), (key_type, content, 1000), *edits):
        assert audit.problems(profile, snapshot | {key: value}), value


@pytest.mark.costly
def test_history_can_be_trimmed_at_any_event(sample: SampleProfile) -> None:
    key, snapshot = sample.key("history"), sample.queue.snapshot()
    _, entries, _ = snapshot[key]
    for first in range(len(entries)):
        assert audit.problems(sample.queue.profile, snapshot | {key: ("stream", entries[first:], -1)}) == []


@pytest.mark.parametrize("field", ["state", "attempts", "owner", "fence", "last_event"])
def test_job_is_compared_with_its_retained_events(sample: SampleProfile, field: str) -> None:
    job_id = sample.star.job_claim().job_id
    trim_history(sample.queue, keep=1)
    snapshot = sample.queue.snapshot()
    snapshot[sample.key("job", job_id)][1][field] = "2000"
    problems = audit.problems(sample.queue.profile, snapshot)
    assert any(f"job {job_id} differs from its history" in problem for problem in problems)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("jobs", ("string", "x", -1)),
        ("job", ("hash", {"a": "b"}, -1)),
        ("damaged", ("zset", [("x", 1)], -1)),
        ("waiter:w", ("hash", {"client_id": "nobody", "kinds": "k"}, 1000)),
        ("wake:w", ("list", ["x"], 1000)),
        ("wake:w", ("list", ["work"], -1)),
        ("rate_log:k", ("zset", [("x 1", 1)], -1)),
        ("replay:s:c", ("string", "x", 1000)),
    ],
)
def test_stray_key_is_reported(name: str, value: tuple[str, Any, int]) -> None:
    (problem,) = audit.problems("p", {f"shampoo:{{p}}:{name}": value})
    assert name.partition(":")[0] in problem


@pytest.mark.slow
def test_every_event_field_is_checked(sample: SampleProfile) -> None:
    key, snapshot = sample.key("history"), sample.queue.snapshot()
    _, entries, _ = snapshot[key]
    for _, fields in entries:
        for index in range(1, len(fields), 2):
            if fields[index - 1] in ("caller", "reason"):
                continue  # informational only
            fields[index] += "x"
            assert audit.problems(sample.queue.profile, snapshot), fields
            fields[index] = fields[index][:-1]


def test_job_field_that_records_lua_does_not_list_is_reported(
    sample: SampleProfile, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(audit, "LISTED_JOB_FIELDS", audit.LISTED_JOB_FIELDS - {"fence"})
        assert "the field fence, which lua/engine/store/records.lua does not list" in sample.queue.problems()[0]


def test_records_lua_lists_the_fields_that_the_history_cannot_confirm() -> None:
    assert audit.NOT_IN_HISTORY["job"] - audit.LISTED_JOB_FIELDS == set()
