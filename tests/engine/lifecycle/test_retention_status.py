"""The report on whether retention keeps up."""

import pytest

from shampoo_queue import Client
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.manage.retention import Retention, RetentionStatus, read_retention
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import add_principals

DAY = 86_400


def read(queue: Queue) -> RetentionStatus:
    return queue.shampoo.execute(read_retention(Operator("test")))


def finish(clients: dict[str, Client], count: int, *, fail: bool = False, payload: str = "") -> None:
    clients["boss"].create_many([{"kind": "k", "project": "a", "payload": payload}] * count)
    while claims := clients["a"].claim_many(100):
        for claim in claims:
            if fail:
                clients["a"].fail(claim)
            else:
                clients["a"].complete(claim)


def test_profile_at_its_limits_is_not_over_them(unaudited: Queue) -> None:
    clients = add_principals(unaudited)
    assert read(unaudited) == RetentionStatus({}, "", None, False)
    for name in ("keep_jobs", "keep_jobs_bytes", "keep_history"):
        unaudited.shampoo.ops.change_setting(name, 1)
    finish(clients, 120, payload="x")
    assert read(unaudited).over_limits == {}


@pytest.mark.costly
def test_each_count_and_size_is_reported_with_its_excess(unaudited: Queue) -> None:
    clients = add_principals(unaudited)
    finish(clients, 510)
    finish(clients, 520, fail=True)
    # Set directly, because the event of a changed setting may start a step.
    limits = ("keep_jobs", 5, "keep_failed", 5, "keep_history", 100, "keep_jobs_bytes", 0, "keep_failed_bytes", 1)
    sizes = ("completed_bytes", 20_000_000, "failed_bytes", 30_000_001)
    unaudited.command("HSET", unaudited.key("profile"), *map(str, limits + sizes))
    assert read(unaudited).over_limits == {
        "keep_jobs": 505,
        "keep_jobs_bytes": 20_000_000,
        "keep_failed": 515,
        "keep_failed_bytes": 30_000_000,
        "keep_history": unaudited.command("XLEN", unaudited.key("history")) - 100,
    }


def test_ages_are_reported_until_a_step_runs(unaudited: Queue) -> None:
    clock = unaudited.stop_clock()
    clients = add_principals(unaudited)
    finish(clients, 1)
    finish(clients, 1, fail=True)
    clock.advance(7 * DAY + 60)
    assert read(unaudited).over_limits == {}
    clock.advance(24 * DAY - 60)
    expected = {"keep_jobs_seconds": 24 * DAY, "keep_failed_seconds": DAY, "keep_history_seconds": DAY}
    assert read(unaudited).over_limits == expected
    unaudited.shampoo.execute(Retention(Operator("test"), unaudited.profile).prune_step())
    assert read(unaudited).over_limits == {}


def test_keep_jobs_is_too_low_while_it_covers_less_than_a_minute(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    queue.shampoo.ops.change_setting("keep_jobs", 2)
    finish(clients, 1)
    assert read(queue) == RetentionStatus({}, "", None, False)
    clock.advance(100)
    finish(clients, 2)
    clock.advance(59)
    assert read(queue) == RetentionStatus({}, "", 59, True)
    clock.advance(1)
    assert read(queue) == RetentionStatus({}, "", 60, False)


def test_error_of_a_step_is_reported_until_one_succeeds(unaudited: Queue) -> None:
    add_principals(unaudited)
    unaudited.command("HSET", unaudited.key("profile"), "retention_error", "NOPERM unlink")
    assert read(unaudited).error == "NOPERM unlink"
    unaudited.shampoo.execute(Retention(Operator("test"), unaudited.profile).prune_step())
    assert read(unaudited).error == ""
