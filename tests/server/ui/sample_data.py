"""An hour of realistic queue activity, for dashboard tests and screenshots."""

import random
import time
from dataclasses import dataclass

from shampoo_queue import Client
from shampoo_queue.contract import AttemptError, JobClaimResult
from shampoo_queue.operations.jobs.waiting import new_waiter
from shampoo_queue.operations.jobs.workers import send_heartbeat
from shampoo_queue.operations.plans import Status
from tests.support.queue import Queue

KINDS = ("delivery", "review", "embed", "summarise", "nightly-report")
PROJECTS = ("shared-ops", "saphira-memory", "mind-maps", "")
PLAN = (
    ("schema", "", "Add a table for saved searches."),
    ("api", "schema", "Add /searches."),
    ("ui", "schema", "Add a page for saved searches."),
    ("docs", "ui", "Document both."),
)
DIFF = """git diff 41d07be 9c2e5f1

 routes.py | 3 ++-
 1 file changed, 2 insertions(+), 1 deletion(-)

diff --git a/routes.py b/routes.py
@@ -4,3 +4,4 @@ ROUTES = [
     ("/", show_home),
-    ("/search", search),
+    ("/search", search_and_offer_to_save),
+    ("/saved", list_saved_searches),
 ]"""
STEP_SECONDS = 20
STEPS = 180
PAYLOAD = '{\n  "uri": "https://example.org/items/%d",\n  "note": "payloads are opaque strings"\n}'


def build_error(status: int, item: int) -> AttemptError:
    """Return the error of a handler whose HTTP request failed."""
    message = f"HTTP {status} from https://example.org/items/{item}"
    traceback = f"""Traceback (most recent call last):
  File "/app/jobs.py", line 42, in process
    item = catalog.fetch(uri)
  File "/app/catalog.py", line 17, in fetch
    raise FetchError(response)
FetchError: {message}"""
    return AttemptError("FetchError", message, traceback, duration_ms=340)


@dataclass
class RunningJob:
    """A claim in progress, and the step at which it finishes."""

    worker: Client
    claim: JobClaimResult
    until: int


class SampleData:
    """Generates the same activity on every run, apart from IDs."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.rng = random.Random(7)
        self.lanes: list[str] = []
        self.running: list[RunningJob] = []
        self.conductor = queue.principal("conductor-1", "*", *PROJECTS, conductor=True, holder="planner/1")
        queue.principal("ada", "*", *PROJECTS, conductor=True)
        grants = [("shared-ops", "saphira-memory"), ("shared-ops", "mind-maps", ""), PROJECTS, PROJECTS]
        self.workers = [queue.principal(f"worker-{n}", *g, holder=f"host-{n}/40{n}") for n, g in enumerate(grants, 1)]

    def generate(self) -> str:
        """Simulate the hour that ends now, and return an ``ops:write`` token."""
        clock = self.queue.stop_clock(round(time.time() * 1000) - (STEPS + 2) * STEP_SECONDS * 1000)
        registry = self.queue.shampoo.registry
        token = registry.issue_token("ada", scope="ops:write", expires_seconds=90 * 86_400).token
        registry.issue_token("worker-1")
        registry.issue_token("conductor-1", scope="metrics", expires_seconds=1_800)
        registry.revoke_token(registry.issue_token("worker-2", scope="tools:read").token_id)
        self._open_lanes()
        self.conductor.add_schedule("nightly-report", "0 3 * * *", project="shared-ops", timezone="Europe/Berlin")
        self.queue.shampoo.ops.limit_kind("embed", 20)
        self.queue.shampoo.ops.rate_limit_kind("delivery", "100/m")
        self.queue.shampoo.ops.pause("kind", "flaky-import")
        self.queue.shampoo.ops.cancel(self.conductor.job_create(kind="delivery").job_id, "order withdrawn")
        for step in range(STEPS):
            clock.advance(STEP_SECONDS)
            self._create(step)
            self._finish(step)
            self._claim(step)
        self._exhaust()
        self._time_out()
        clock.advance(2 * STEP_SECONDS)
        self.workers[3].job_claim(kind="embed", lease_seconds=900)
        self._run_plan()
        worker = self.workers[3]
        worker.execute(send_heartbeat(worker.caller, new_waiter(), KINDS, 8, 3))
        return token

    def _run_plan(self) -> None:
        """Add the lanes of a plan: one merged, one being reworked, one under review and one waiting."""
        conductor = self.conductor
        quorum = self.queue.shampoo.registry.quorum_open("shared-ops")
        lanes: dict[str, str] = {}
        for task, after, prompt in PLAN:
            lanes[task] = conductor.lane_create(
                quorum_id=quorum, repo="/srv/git/shop", branch=f"lanes/search/{task}", depends_on=lanes.get(after)
            ).lane_id
            conductor.lane_note(lane_id=lanes[task], text=prompt, key="task")
        for task in ("schema", "api", "ui"):
            conductor.lane_set_state(lane_id=lanes[task], state="in_progress")
            conductor.lane_note(lane_id=lanes[task], text="Done, with tests.\n3 files changed", key="answer:0")
            conductor.lane_review(lane_id=lanes[task], decision="submit")
        conductor.lane_review(lane_id=lanes["schema"], decision="approve")
        conductor.lane_set_state(lane_id=lanes["schema"], state="done")
        conductor.lane_merge(lane_id=lanes["schema"], outcome="merged", result_commit="41d07be")
        conductor.lane_review(lane_id=lanes["api"], decision="request-changes")
        conductor.lane_note(lane_id=lanes["api"], text="DELETE /searches/1 does not check who owns the search.")
        job_id = conductor.job_create(kind="code", lane_id=lanes["api"], payload="Address the latest note.").job_id
        conductor.lane_note(lane_id=lanes["ui"], text=DIFF, key="diff:0")
        statuses = {
            "schema": Status("merged", "1", "as 41d07be"),
            "api": Status("code", "2", job_id=job_id),
            "ui": Status("review", "1", "waiting for a person to review lanes/search/ui"),
            "docs": Status("waiting", "1", "for api, ui"),
        }
        for task, status in statuses.items():
            conductor.lane_note(lane_id=lanes[task], text=status.encode(), key="status:9")
        claim = self.workers[2].job_claim(kind="code", lease_seconds=900)
        lines = [f"tests/test_searches.py::test_{number} passed\n" for number in range(40)]
        self.workers[2].append_log(claim, 0, "".join(lines) + "40 passed in 2.1 s\nEditing api/searches.py\n")

    def _open_lanes(self) -> None:
        registry, create = self.queue.shampoo.registry, self.conductor.lane_create
        quorums = [registry.quorum_open(project, ["worker-1"]) for project in ("shared-ops", "mind-maps")]
        for n in range(11):
            branch, base = f"feat-{self.rng.choice(KINDS)}-{n}", "main"
            lane = create(
                quorum_id=quorums[n % 2],
                repo="saphira-memory",
                branch=branch,
                base_ref=base,
                assignee_client_id="worker-1",
            )
            self.lanes.append(lane.lane_id)

    def _create(self, step: int) -> None:
        busy = 1 + 3 * (60 < step < 120)
        for _ in range(self.rng.randint(0, busy)):
            payload = PAYLOAD % self.rng.randrange(10_000)
            self.conductor.job_create(kind=self.rng.choice(KINDS), project=self.rng.choice(PROJECTS), payload=payload)
        if step % 16 == 8:
            n = step // 16
            self._advance_lane(n)
            self.conductor.job_create(kind="review", lane_id=self.lanes[n % 11], payload=PAYLOAD % step)

    def _advance_lane(self, n: int) -> None:
        lane, conductor = self.lanes[n % 11], self.conductor
        if n in (2, 3, 4, 5, 6, 7, 8, 9):
            conductor.lane_set_state(lane_id=lane, state="in_progress")
        if n in (4, 5, 6, 7, 8):
            (conductor if n % 2 else self.workers[0]).lane_review(lane_id=lane, decision="submit")
        if n in (5, 6, 7):
            conductor.lane_review(lane_id=lane, decision="approve")
        if n == 8:
            conductor.lane_review(lane_id=lane, decision="request-changes")
        if n in (6, 7):
            conductor.lane_set_state(lane_id=lane, state="done")
        if n == 7:
            conductor.lane_merge(lane_id=lane, outcome="merged", result_commit="9f2c1ab")
        if n == 9:
            conductor.lane_set_state(lane_id=lane, state="failed")
        if n == 10:
            conductor.lane_set_state(lane_id=lane, state="cancelled")
            conductor.lane_merge(lane_id=lane, outcome="skipped")

    def _finish(self, step: int) -> None:
        for work in [work for work in self.running if work.until <= step]:
            self.running.remove(work)
            roll = self.rng.random()
            if roll < 0.84:
                work.worker.complete(work.claim, result_ref=f"verdict:{work.claim.job_id}")
            elif roll < 0.93:
                work.worker.fail(work.claim, error=build_error(500 if step % 4 else 404, step))
            else:
                work.worker.release(work.claim, delay_seconds=1_500, reason="not yet")

    def _claim(self, step: int) -> None:
        for worker in self.workers:
            if sum(work.worker is worker for work in self.running) < 3 and self.rng.random() < 0.5:
                claim = worker.job_claim(lease_seconds=self.rng.choice((600, 900, 1_800)))
                if claim:
                    self.running.append(RunningJob(worker, claim, step + self.rng.randint(1, 16)))

    def _time_out(self) -> None:
        """Leave the jobs of one kind retrying."""
        error = AttemptError("TimeoutError", "the bank did not answer within 30 s", duration_ms=30_000)
        self.conductor.create_many([{"kind": "charge-card", "project": "shared-ops", "payload": PAYLOAD % 7}] * 6)
        for claim in self.workers[0].claim_many(6, kind="charge-card"):
            self.workers[0].release(claim, delay_seconds=900, error=error)

    def _exhaust(self) -> None:
        """Use up all attempts of one job."""
        self.conductor.job_create(kind="flaky-export", project="shared-ops", payload=PAYLOAD % 13)
        for _ in range(5):
            claim = self.workers[0].job_claim(kind="flaky-export")
            self.workers[0].release(claim, reason="the export timed out")


def add_batches(queue: Queue) -> list[str]:
    """Add a running batch with failures and one that was left open, and return their IDs."""
    client = queue.principal("loader", "mind-maps", conductor=True)
    running, left_open = (client.batch_create(name, project="mind-maps").batch_id for name in ("reindex", "import"))
    for batch_id, kind, count in ((running, "index", 50), (left_open, "import", 3)):
        client.create_many({"kind": kind, "payload": f"docs/{n}.pdf", "batch_id": batch_id} for n in range(count))
    client.batch_close(running)
    for number, claim in enumerate(client.claim_many(30, kind="index")):
        if number % 10:
            client.complete(claim)
        else:
            client.fail(claim, reason="not a PDF")
    return [running, left_open]
