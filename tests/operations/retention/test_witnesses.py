"""Pruning believes two witnesses: a job goes when its hash says that it ended, and history says so too."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from shampoo_queue.client.maintenance import Maintenance
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.retention import EventBatch, Retention
from shampoo_queue.storage.commands import Operation, T
from tests.conftest import REAL
from tests.operations.retention.pruning import Ended, job_ids, keep, profile, prune_jobs, trim
from tests.support.cli import Cli
from tests.support.queue import Engine, Queue

pytestmark = pytest.mark.parametrize("engine", REAL, indirect=True)


@pytest.fixture
def edited(engine: Engine) -> Iterator[Queue]:
    """A profile that is not audited, for its keys are edited by hand."""
    queue = Queue(engine)
    yield queue
    queue.close()


def live(queue: Queue, ended: Ended) -> dict[str, str]:
    """Make one job of every state that is not an end, and one that ended once before; give their ids."""
    queued, claimed, again = (ended.create(kind=kind)[0] for kind in ("queued", "claimed", "again"))
    for kind in ("claimed", "again"):
        assert ended.worker.job_claim(kind=kind, lease_seconds=600).job_id
    ended.worker.job_complete(job_id=again, outcome="failed")
    queue.shampoo.ops.requeue(again)
    return {"queued": queued, "claimed": claimed, "queued again": again}


@pytest.mark.parametrize("events", ["standing", "trimmed"])
@pytest.mark.parametrize("state", ["completed", "failed"])
def test_a_live_job_whose_hash_was_edited_to_an_end_stays(edited: Queue, events: str, state: str) -> None:
    ended = Ended(edited)
    done, alive = ended.end(2), live(edited, ended)
    ended.end(2)
    if events == "trimmed":
        ended.create(10)
        keep(edited, keep_history=5)
        trim(edited)
    for job_id in alive.values():
        edited.command("HSET", edited.key("job", job_id), "state", state)
    keep(edited, keep_jobs=0)
    assert prune_jobs(edited) == 4
    assert job_ids(edited) >= set(alive.values())
    assert not job_ids(edited) & set(done)


def test_a_live_job_that_was_edited_to_the_end_of_another_stays(edited: Queue) -> None:
    ended = Ended(edited)
    (done,), alive = ended.end(), live(edited, ended)["claimed"]
    last = edited.command("HGET", edited.key("job", done), "last_event")
    edited.command("HSET", edited.key("job", alive), "state", "completed", "last_event", last)
    keep(edited, keep_jobs=0)
    prune_jobs(edited)
    assert alive in job_ids(edited)
    assert done not in job_ids(edited)


def test_the_script_itself_asks_the_history(edited: Queue) -> None:
    ended, ops = Ended(edited), edited.shampoo.ops
    ended.end()
    alive = live(edited, ended)["claimed"]
    edited.command("HSET", edited.key("job", alive), "state", "completed")
    last = int(edited.command("HGET", edited.key("job", alive), "last_event"))
    keep(edited, keep_jobs=0)
    page = ops.jobs_to_prune()
    gone = ops.prune_jobs(replace(page, jobs=(replace(page.jobs[0], job_id=alive, event=last),)))
    assert gone
    assert gone.jobs == 0
    assert alive in job_ids(edited)


def _says_live(told: dict[str, str]) -> str:
    return json.dumps(told | {"state": "claimed"})


def _says_another_event(told: dict[str, str]) -> str:
    return json.dumps(told | {"last_event": "1"})


def _cannot_be_read(told: dict[str, str]) -> str:
    return json.dumps(told)[:-1]


def _is_no_object(told: dict[str, str]) -> str:
    return json.dumps(list(told))


@pytest.mark.parametrize("edit", [_says_live, _says_another_event, _cannot_be_read, _is_no_object, None])
def test_a_job_of_whose_end_the_checkpoint_does_not_tell_stays(
    edited: Queue, edit: Callable[[dict[str, str]], str] | None
) -> None:
    ended = Ended(edited)
    first, second = ended.end(2)
    ended.create(6)
    keep(edited, keep_history=3)
    trim(edited)
    checkpoint, member = edited.key("checkpoint"), f"job:{first}"
    if edit is None:
        edited.command("HDEL", checkpoint, member)
    else:
        edited.command("HSET", checkpoint, member, edit(json.loads(edited.command("HGET", checkpoint, member))))
    keep(edited, keep_jobs=0)
    assert prune_jobs(edited) == 1
    assert first in job_ids(edited)
    assert second not in job_ids(edited)


def test_what_is_trimmed_or_told_otherwise_between_look_and_deletion_is_looked_at_again(edited: Queue) -> None:
    ended, ops = Ended(edited), edited.shampoo.ops
    done = ended.end(3)
    ended.create(6)
    keep(edited, keep_jobs=0, keep_history=3)
    before_trimming = ops.jobs_to_prune()
    trim(edited)
    assert ops.prune_jobs(before_trimming) is None
    trimmed = ops.jobs_to_prune()
    assert [job.job_id for job in trimmed.jobs] == done
    checkpoint, member = edited.key("checkpoint"), f"job:{done[1]}"
    told = json.loads(edited.command("HGET", checkpoint, member))
    edited.command("HSET", checkpoint, member, _says_live(told))
    assert ops.prune_jobs(trimmed) is None
    assert job_ids(edited) >= set(done)
    assert prune_jobs(edited) == 2
    assert done[1] in job_ids(edited)


# Numbers that were edited -------------------------------------------------------------------------------------------

EDITED = {
    ("pruned", "abc"): "`pruned` is not a number",
    ("pruned", ""): "`pruned` is not a number",
    ("pruned", "07"): "`pruned` is not a number",
    ("pruned", "1000000000"): "`pruned` is beyond its newest event",
    ("checkpoint", "1e3"): "`checkpoint` is not a number",
    ("checkpoint", "9999"): "`checkpoint` is beyond its newest event",
    ("seq", "x"): "`seq` is not a number",
}


@pytest.mark.parametrize(("field", "value"), EDITED)
def test_nothing_is_pruned_while_a_number_of_the_profile_cannot_be_right(
    edited: Queue, field: str, value: str, caplog: pytest.LogCaptureFixture
) -> None:
    why = EDITED[field, value]
    done = Ended(edited).end(3)
    keep(edited, keep_jobs=0, keep_history=2)
    edited.command("HSET", edited.key("profile"), field, value)
    ran = Cli(edited).run("prune")
    assert ran.status == 1
    for what in ("jobs are not pruned", "history is not trimmed"):
        assert f"{what}: the profile's {why}: shampoo doctor --repair" in ran.err
    assert (ran.json["jobs"], ran.json["events"]) == (0, 0)
    with caplog.at_level(logging.WARNING, "shampoo_queue.client.maintenance"):
        edited.shampoo.execute(Maintenance(edited.profile).once())
    assert why in caplog.text
    assert job_ids(edited) == set(done)
    assert profile(edited)[field] == value


# Two at once --------------------------------------------------------------------------------------------------------


def stepped(queue: Queue, operation: Operation[T], between: Callable[[], object]) -> T:
    """Run an operation, and something else once after each of its steps."""

    def one(step: object) -> Iterator[object]:
        return (yield step)

    reply: object = None
    while True:
        try:
            step = operation.send(reply)
        except StopIteration as ended:
            found: T = ended.value
            return found
        reply = queue.shampoo.execute(one(step))  # type: ignore[arg-type]
        between()


@pytest.mark.parametrize("step", range(5))
def test_a_look_that_trimming_overtakes_says_nothing_wrong(queue: Queue, step: int) -> None:
    ended = Ended(queue)
    ended.create(600)
    keep(queue, keep_history=100)
    ops, steps = queue.shampoo.ops, iter(range(100))

    def trim_once() -> None:
        if next(steps) == step:
            assert ops.trim_history(ops.events_to_trim())

    page: EventBatch | None = None
    while page is None or page.more:
        looked = stepped(queue, Retention(Operator("x"), queue.profile).events_to_trim(page), trim_once)
        assert looked.broken == ""
        assert page is None or looked.upto > page.upto
        page = looked
    assert page.upto == int(profile(queue)["seq"]) - 99
