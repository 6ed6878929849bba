"""A rich profile to be damaged: jobs in every state, lanes, tokens, holds, quotas; and the doctor's walk over it."""

from __future__ import annotations

import itertools
from typing import Any

from shampoo_queue import Client
from shampoo_queue.admin.doctor import DoctorOperations, Drift
from shampoo_queue.admin.verify import VerifyOperations
from shampoo_queue.operations.caller import Operator
from shampoo_queue.storage.keys import prefix
from tests.support.queue import Engine, Queue

# Keys as they are dumped, with their times to live.
Saved = dict[str, tuple[bytes, int]]


_LOAD = """
local cursor = '0'
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 1000)
  cursor = page[1]
  for _, key in ipairs(page[2]) do redis.call('DEL', key) end
until cursor == '0'
for n = 2, #ARGV, 3 do redis.call('RESTORE', ARGV[n], ARGV[n + 1], ARGV[n + 2]) end
"""


class Scene:
    """A profile of its own, which no fixture audits: its keys are damaged on purpose."""

    def __init__(self, engine: Engine) -> None:
        self.queue = Queue(engine)
        self.shampoo = self.queue.shampoo
        self.doctor = DoctorOperations(Operator("doctor"), self.queue.profile)

    def key(self, name: str, *parts: str) -> str:
        return self.queue.key(name, *parts)

    def command(self, *arguments: Any) -> Any:
        return self.queue.command(*arguments)

    def save(self) -> Saved:
        """Keep every key as it is, with its time to live."""
        keys = list(self.queue.snapshot())
        return {key: (self.command("DUMP", key), max(0, self.command("PTTL", key))) for key in keys}

    def load(self, saved: Saved) -> None:
        """Make the profile what it was, in one round trip."""
        kept = [part for key, (content, ttl) in saved.items() for part in (key, ttl, content)]
        self.command("EVAL", _LOAD, 1, self.key("profile"), f"{prefix(self.queue.profile)}*", *kept)

    def differences(self) -> int:
        """Say how many differences `verify` finds."""
        verify = VerifyOperations(Operator("doctor"), self.queue.profile)
        page = self.shampoo.execute(verify.verify_page(payloads=True))
        while page.cursor is not None:
            page = self.shampoo.execute(verify.verify_page(page))
        return page.found

    def walk(self, repair: bool = False) -> list[Drift]:
        """Walk once, over the whole profile."""
        found: list[Drift] = []
        cursor: dict[str, Any] | None = None
        while True:
            page = self.shampoo.execute(self.doctor.doctor_page(cursor, repair=repair))
            found += page.drifts
            cursor = page.cursor
            if cursor is None:
                return found

    def repair(self, walks: int = 6) -> list[Drift]:
        """Walk and mend until a walk mends nothing; give what that one still names."""
        for _ in range(walks):
            found = self.walk(repair=True)
            if not any(drift.mended for drift in found):
                break
        return found

    def fill(self) -> None:
        """Make every kind of entry at least once."""
        fill(self)

    def codes(self) -> set[str]:
        return {drift.code for drift in self.walk()}

    def drain(self) -> int:
        """Claim and end whatever is claimable; give how many jobs that were."""
        worker, ended = self.shampoo.client("star", holder="drain"), 0
        while (claim := worker.job_claim(lease_seconds=60)).claimed:
            assert claim.job_id is not None
            worker.job_complete(job_id=claim.job_id, outcome="completed")
            ended += 1
        return ended

    def end_all(self) -> list[str]:
        """Drain what is claimable, end the rest as an operator; give the jobs that cannot be ended."""
        self.drain()
        stuck = []
        for job_id, job in self.jobs().items():
            if job.get("state") in ("queued", "claimed"):
                self.shampoo.ops.cancel(job_id, "the end")
        for job_id, job in self.jobs().items():
            if job.get("state") not in ("completed", "failed"):
                stuck.append(job_id)
        return stuck

    def jobs(self) -> dict[str, dict[str, str]]:
        """Give every job's hash, by id."""
        start = self.key("job", "")
        found = self.queue.snapshot().items()
        return {
            key.removeprefix(start): content
            for key, (kind, content, _) in found
            if key.startswith(start) and kind == "hash"
        }


def fill(scene: Scene) -> None:
    """Make every kind of entry at least once."""
    queue, registry, ops = scene.queue, scene.shampoo.registry, scene.shampoo.ops
    boss = queue.principal("boss", "p", "q:r", "", conductor=True)
    worker = queue.principal("worker", "p", "q:r", holder="w1")
    queue.principal("star", "*", holder="s")
    registry.add_principal("idle", grants=["p"])
    registry.disable_principal("idle")
    registry.issue_token("worker", scope="tools")
    revoked = registry.issue_token("boss", scope="ops:read", expires_seconds=1000)
    registry.revoke_token(revoked.token_id)
    quorum = registry.open_quorum("p", participants=["worker", "boss"])
    registry.close_quorum(registry.open_quorum("q:r", participants=["worker"]))
    task = registry.add_task()
    registry.close_task(registry.add_task())
    lanes = [boss.lane_create(quorum_id=quorum, assignee_client_id="worker", task_id=task).lane_id for _ in range(2)]
    boss.lane_set_state(lane_id=lanes[0], state="in_progress")
    boss.lane_review(lane_id=lanes[0], decision="submit")
    _jobs(queue, boss, worker, lanes)
    ops.limit_kind("build", 100)
    ops.limit_kind("never", 3)
    ops.pause_kind("paused")
    ops.drain("holder", "old")
    ops.drain("project", "gone")
    ops.change_setting("max_jobs", 1000)
    ops.change_project_setting("p", "max_bytes", 100_000)


def _jobs(queue: Queue, boss: Client, worker: Client, lanes: list[str]) -> None:
    """Make jobs in every state, over three projects and four kinds."""
    sizes = itertools.cycle(("", "x" * 40, "y" * 300))
    for kind, project in (("build", "p"), ("test", "p"), ("build", "q:r"), ("odd:kind", "q:r"), ("test", "")):
        queue.create(boss, 3, kind=kind, project=project, payload=next(sizes))
    jobs = [boss.job_create(kind="build", project="p", lane_id=lane, payload="in a lane").job_id for lane in lanes]
    boss.job_create(kind="test", project="p", payload="later", delay_seconds=3600)
    boss.job_create(kind="soon", project="p", payload="z", delay_seconds=0.001)
    for outcome in ("completed", "failed"):
        claim = worker.job_claim(kind="test")
        worker.job_complete(job_id=claim.job_id or "", outcome=outcome, result_ref="r")
    worker.job_claim(kind="build", lease_seconds=3600)
    boss_claim = boss.job_claim(kind="odd:kind", lease_seconds=3600)
    boss.job_release(job_id=boss_claim.job_id or "")
    boss.job_claim(kind="odd:kind", lease_seconds=3000)
    last = boss.job_create(kind="last", project="p", payload="exhausted").job_id
    for n in range(5):
        claim = worker.job_claim(kind="last", lease_seconds=3600)
        if n < 4:
            worker.job_release(job_id=last)
    queue.shampoo.ops.cancel(jobs[1], "no more")
