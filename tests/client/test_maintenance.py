"""Background retention passes."""

import asyncio

import pytest

from shampoo_queue import AsyncShampoo
from shampoo_queue.client import background
from shampoo_queue.client.background import Maintenance, run_maintenance
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.storage.commands import Sleep
from tests.operations.helpers import after_each_step
from tests.support.queue import Queue
from tests.support.retention import (
    JobFactory,
    Pruner,
    set_retention,
    stored_job_ids,
)
from tests.support.servers import wait_until


@pytest.fixture(autouse=True)
def _prunable_profile(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    """Finish ten jobs, of which the policy keeps two."""
    monkeypatch.setattr(background, "INTERVAL_SECONDS", 0.01)
    JobFactory(queue).finish(10)
    set_retention(queue, keep_jobs=2, keep_history=10)


def wait_for_pass(queue: Queue) -> None:
    wait_until(lambda: "profile.pruned" in queue.events(), "a pass is recorded")


def assert_pruned(queue: Queue, *, events: int = 27) -> None:
    assert len(stored_job_ids(queue)) == 2
    passes = [(event.actor, event.reason) for event in queue.shampoo.history() if event.event == "profile.pruned"]
    assert passes == [("maintenance", f"jobs 8, events {events}")]


def is_locked(queue: Queue) -> bool:
    return bool(queue.command("EXISTS", queue.key("maintenance")))


def test_pass_prunes_even_if_the_durability_level_is_not_met(queue: Queue) -> None:
    with queue.connect(durability="replicated:1", durability_seconds=0.01) as shampoo:
        shampoo.execute(Maintenance(queue.profile).once())
    assert_pruned(queue)
    assert not is_locked(queue)


def test_pass_is_skipped_while_the_lock_is_held(queue: Queue) -> None:
    assert Pruner(queue.shampoo).acquire_lock("other", 60)
    queue.shampoo.execute(Maintenance(queue.profile).once())
    assert len(stored_job_ids(queue)) == 10


def test_overlapping_passes_record_each_deletion_once(queue: Queue) -> None:
    first, second = Maintenance(queue.profile), Maintenance(queue.profile)
    queue.shampoo.execute(after_each_step(first.once(), lambda _: queue.shampoo.execute(second.once())))
    assert_pruned(queue)


def test_stopped_pass_records_its_progress(queue: Queue) -> None:
    maintenance = Maintenance(queue.profile)

    def stop_after_pruning_jobs(_: int) -> None:
        if len(stored_job_ids(queue)) < 10:
            maintenance.stop()

    queue.shampoo.execute(after_each_step(maintenance.once(), stop_after_pruning_jobs))
    assert_pruned(queue, events=0)
    assert not is_locked(queue)


def test_cancelled_pass_records_its_progress(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        def cancel_in_the_first_pause(_: float) -> Sleep:
            task.cancel()
            return Sleep(60)

        monkeypatch.setattr(background, "Sleep", cancel_in_the_first_pause)
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            task = asyncio.ensure_future(shampoo.execute(Maintenance(queue.profile).once()))
            await asyncio.wait([task])
            assert task.cancelled()

    asyncio.run(main())
    assert_pruned(queue, events=0)
    assert not is_locked(queue)


def test_thread_logs_a_repeated_failure_once_and_recovers(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    queue.command("LPUSH", queue.key("maintenance"), "wrong type")
    maintenance = Maintenance(queue.profile)
    maintenance.start(queue.shampoo.execute)
    try:
        wait_until(lambda: caplog.text.count("WRONGTYPE") > 2, "several passes have failed")
        queue.command("DEL", queue.key("maintenance"))
        wait_for_pass(queue)
    finally:
        maintenance.stop(10)
    assert_pruned(queue)
    assert caplog.text.count("cannot prune profile") == 1


def test_async_loop_survives_failures_to_list_profiles(queue: Queue) -> None:
    failures = [Unavailable("down"), Unavailable("down")]

    async def main() -> None:
        async def list_profiles() -> dict[str, AsyncShampoo]:
            if failures:
                raise failures.pop()
            return {queue.profile: shampoo}

        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile) as shampoo:
            task = asyncio.create_task(run_maintenance(list_profiles))
            await asyncio.to_thread(wait_for_pass, queue)
            task.cancel()
            await asyncio.wait([task])

    asyncio.run(main())
    assert_pruned(queue)
