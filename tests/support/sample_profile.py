"""A profile that contains every kind of record and event, for tests that corrupt it on purpose."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from shampoo_queue.operations.manage.controls import PauseTarget
from shampoo_queue.storage.keys import prefix
from tests.support.queue import Engine, Queue

Backup = dict[str, tuple[int, bytes]]  # key: TTL and DUMP

_RESTORE = """
for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end
for n = 2, #ARGV, 3 do redis.call('RESTORE', ARGV[n], ARGV[n + 1], ARGV[n + 2]) end
"""


class SampleProfile:
    """Fills a queue. ``ids`` maps names such as "queued" or "open_lane" to IDs; a named job's kind is its name."""

    def __init__(self, queue: Queue) -> None:
        self.queue, self.shampoo = queue, queue.shampoo
        self.key = queue.key
        self.ids: dict[str, str] = {}
        self.boss = queue.principal("boss", "p", "q:r", "", conductor=True)
        self.worker = queue.principal("worker", "p", "q:r")
        self.star = queue.principal("star", "*")
        self._add_registry()
        self._add_controls()
        self._add_lanes()
        self._add_jobs()
        self._add_groups()

    def command(self, *arguments: Any) -> Any:
        return self.queue.command(*arguments)

    def save(self) -> Backup:
        """Back up every key."""
        return {key: (max(0, ttl), self.command("DUMP", key)) for key, (_, _, ttl) in self.queue.snapshot().items()}

    def load(self, backup: Backup) -> None:
        """Replace the profile with a backup."""
        arguments = [part for key, saved in backup.items() for part in (key, *saved)]
        self.command("EVAL", _RESTORE, 1, self.key("profile"), f"{prefix(self.queue.profile)}*", *arguments)

    def _add_registry(self) -> None:
        registry, ids = self.shampoo.registry, self.ids
        registry.add_principal("idle", grants=["p", "q"])
        registry.revoke("idle", "q")
        registry.set_conductor("idle", True)
        registry.disable_principal("idle")
        registry.enable_principal("idle")
        ids["quorum"] = registry.quorum_open("p", participants=["worker", "idle"])
        registry.quorum_set_participant(ids["quorum"], "idle", participant=False)
        registry.quorum_set_participant(ids["quorum"], "boss")
        registry.quorum_close(registry.quorum_open("q:r", participants=["worker"]))
        ids["task"] = registry.add_task()
        registry.close_task(registry.add_task())
        ids["token"] = registry.issue_token("worker").token_id
        registry.revoke_token(registry.rotate_token(ids["token"]).token_id)

    def _add_controls(self) -> None:
        ops = self.shampoo.ops
        ops.limit_kind("build", 100)
        ops.rate_limit_kind("build", "1000/s")
        ops.pause("kind", "build")
        ops.resume("kind", "build")
        ops.pause("kind", "paused")
        targets: tuple[tuple[PauseTarget, str], ...] = (("principal", "idle"), ("project", "old"), ("holder", "old"))
        for target, name in targets:
            ops.pause(target, name)
            ops.resume(target, name)
            ops.pause(target, name)
        ops.change_setting("max_bytes", 1_000_000, project="p")
        ops.change_setting("max_jobs", 5000)
        ops.change_setting("keep_jobs", 1000)
        ops.reset_setting("keep_jobs")
        ops.pause_profile("maintenance")
        ops.resume_profile()

    def _add_lanes(self) -> None:
        boss, ids = self.boss, self.ids
        done = ids["done_lane"] = boss.lane_create(quorum_id=ids["quorum"]).lane_id
        ids["open_lane"] = boss.lane_create(
            quorum_id=ids["quorum"], assignee_client_id="worker", task_id=ids["task"], depends_on=done, branch="b"
        ).lane_id
        for lane_id in (done, ids["open_lane"]):
            boss.lane_note(lane_id=lane_id, text="über\n", key="task")
        for state in ("in_progress", "done"):
            boss.lane_set_state(lane_id=done, state=state)
        for decision in ("submit", "request-changes", "submit", "approve"):
            boss.lane_review(lane_id=done, decision=decision)
        boss.lane_merge(lane_id=done, outcome="merged", result_commit="abc")

    def _add_jobs(self) -> None:
        boss, worker, ids = self.boss, self.worker, self.ids
        # Start in the past, so that one lease can expire without sleeping.
        clock = self.queue.stop_clock(int(time.time() - 5) * 1000)
        for name in ("queued", "claimed", "completed", "failed", "requeued", "cancelled", "reclaimed", "exhausted"):
            ids[name] = boss.job_create(kind=name, project="p", payload="über\n").job_id
        ids["expired"] = boss.enqueue(kind="expired", project="p", priority=-3).job_id
        ids["one_attempt"] = boss.enqueue(kind="one_attempt", project="p", max_attempts=1).job_id
        for name in ("reclaimed", "expired", "one_attempt"):
            worker.job_claim(kind=name, lease_seconds=1)
        clock.advance(2)
        for _ in range(4):
            worker.release(worker.job_claim(kind="exhausted"))
        for name in ("claimed", "completed", "failed", "requeued", "reclaimed", "exhausted"):
            claim = worker.job_claim(kind=name, lease_seconds=3600)
            assert claim.job_id == ids[name]
            if name in ("claimed", "completed"):
                worker.append_log(claim, 1, "output\n")
                worker.append_log(claim, 2, "more output\n")
        self.queue.use_scripts(None)
        self.command("DEL", self.key("test-clock"))
        for name, outcome in (("completed", "completed"), ("failed", "failed"), ("requeued", "failed")):
            worker.call("job_complete", {"job_id": ids[name], "outcome": outcome, "result_ref": "r"})
        self.shampoo.ops.retry(ids["requeued"])
        self.shampoo.ops.cancel(ids["cancelled"], "not needed")
        boss.job_create(kind="build", lane_id=ids["open_lane"])
        boss.enqueue(kind="build", project="p", delay_seconds=3600, unique_key="nightly")
        ids["retrying"] = boss.job_create(kind="retrying", project="p").job_id
        worker.release(worker.job_claim(kind="retrying"), delay_seconds=3600)
        ids["waiting"] = boss.job_create(kind="waiting", project="p").job_id
        boss.send(ids["waiting"], "first", "über")
        claim = worker.job_claim(kind="waiting")
        worker.call("job_save", {"job_id": claim.job_id, "name": "cursor", "value": 1})
        worker.defer(claim, delay_seconds=3600)
        boss.job_create(kind="odd:kind", project="q:r", payload="x")
        boss.job_create(kind="build", project="")

    def _add_groups(self) -> None:
        """Fill the group "full", and leave a deferred job waiting in the group "free"."""
        self.shampoo.ops.limit_kind("fetch", 10)
        for name, group in (("has_slot", "full"), ("blocked", "full"), ("deferred", "free")):
            self.ids[name] = self.boss.enqueue(kind="fetch", project="p", group=group, group_limit=1).job_id
        self.worker.job_claim(kind="fetch", lease_seconds=3600)
        self.worker.defer(self.worker.job_claim(kind="fetch"))


@pytest.fixture(scope="module")
def sample_cache() -> Iterator[dict[str, tuple[SampleProfile, Backup]]]:
    """The sample profiles built so far, by backend. Restoring one is much faster than building it."""
    cache: dict[str, tuple[SampleProfile, Backup]] = {}
    yield cache
    for profile, _ in cache.values():
        profile.load({})
        profile.shampoo.close()


@pytest.fixture
def sample(engine: Engine, sample_cache: dict[str, tuple[SampleProfile, Backup]]) -> SampleProfile:
    """An intact sample profile. Unlike ``queue``, it is not audited after the test."""
    if engine.name not in sample_cache:
        profile = SampleProfile(Queue(engine))
        sample_cache[engine.name] = profile, profile.save()
    profile, backup = sample_cache[engine.name]
    profile.load(backup)
    return profile
