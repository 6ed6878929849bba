"""The workloads that call the client directly, and what all workloads share."""

import heapq
import json
import random
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from shampoo_queue import Client, EngineError, JobOutcome, Shampoo, ToolError
from shampoo_queue.contract import AttemptError, JobClaimResult
from shampoo_queue.contract.errors import CallError, Unavailable
from shampoo_queue.contract.states import MergeOutcome
from shampoo_queue.operations.schedules import fire_schedules
from tests.soak import recorder
from tests.soak.decoding import TOKEN_OWNER
from tests.soak.journal import RecordingQueue
from tests.support.bulk import collect_results

PROJECTS = ("p", "q")
PROBE_PROJECT = "probes"
KINDS = ("batch", "single", "handler", "threaded")
KIND_LIMITS = {"limited": 3}
RATED_KIND, CLAIMS_PER_SECOND = "rated", 10  # only claims for any kind take these jobs
RARE_KIND = "rare"  # for the idle workers
FOLLOW_UP_KIND = "follow-up"  # the jobs that wait for a batch
SECONDS_PER_BATCH = 1.0  # at least
SCHEDULE: dict[str, Any] = {"name": "every-second", "cron": "* * * * * *", "kind": "handler", "project": "p"}
GROUP_COUNT = 12
UNIQUE_KEY_COUNT = 20
FAN_OUT = 130  # more dependents than one script settles
CONDUCTORS = ("c1", "c2")
WORKERS = ("w1", "w2", "w3", "w4", TOKEN_OWNER, "cleanup")
WITHOUT_PROBES = ("w1", "w2")  # they claim any kind, and would take the workers' probes
ASSIGNEE = "w1"
ROLES = {
    **dict.fromkeys(CONDUCTORS, "conductor"),
    **dict.fromkeys(WORKERS, "worker"),
    "outsider": "outsider",
    "operator": "operator",
}
BATCH_SIZE = 25
MAX_PENDING_BATCHES = 10  # back pressure on the producer
LEASE_SECONDS = 1  # short, so that paused and slow clients lose leases
MAX_STALL_SECONDS = 2.2


def register_principals(queue: Shampoo) -> None:
    """Add the principals that the workloads use."""
    for name in (*CONDUCTORS, *WORKERS):
        grants = PROJECTS if name in WITHOUT_PROBES else (*PROJECTS, PROBE_PROJECT)
        queue.registry.add_principal(name, conductor=name in CONDUCTORS, grants=grants)
    queue.registry.add_principal("outsider", grants=["elsewhere"])
    for name in ("resumer", "resumer2"):
        queue.registry.add_principal(name, conductor=True, grants=[recorder.RESUME_PROJECT])


def open_quorum(queue: Shampoo) -> str:
    """Open a quorum of all conductors and workers, and return its ID."""
    return queue.registry.quorum_open(PROJECTS[0], [*CONDUCTORS, *WORKERS])


@dataclass(frozen=True)
class RoundConfig:
    """A client's parameters for one round. `seed` also names its journal, so it must be unique."""

    url: str
    profile: str
    directory: str
    seed: str
    quorum_id: str
    webhook_url: str
    lua_folder: str
    http_port: int
    token: str

    @property
    def journal(self) -> Path:
        """The file in which the client's calls are recorded."""
        return Path(self.directory, f"{self.seed}.journal")


def name_process(workload: str, principal: str) -> str:
    """Return the name of a process in logs and probes."""
    return f"{workload}-{principal}"


class Session:
    """One client's connection and random generator for one round."""

    def __init__(self, config: RoundConfig, workload: str, principal: str) -> None:
        self.config, self.principal = config, principal
        self.name = name_process(workload, principal)
        self.uses_http = principal == TOKEN_OWNER
        self.rng = random.Random(config.seed)
        self.parents: dict[str, deque[str]] = {project: deque(maxlen=50) for project in PROJECTS}
        self.next_burst_at = 0.0
        self.next_batch_at = 0.0
        self.stopped = threading.Event()
        recorder.use_scripts(config.profile, Path(config.lua_folder))
        self.queue = self._connect()
        self.client = self.queue.client(principal)

    def _connect(self) -> Shampoo:
        config = self.config
        # Clients that retry little or not at all produce calls with an unknown outcome.
        retry_seconds = self.rng.choice((0.0, 0.2, 20.0))
        while True:
            try:
                if self.uses_http:  # the server records the calls
                    url = f"http://127.0.0.1:{config.http_port}"
                    return Shampoo.connect(url, token=config.token, retry_seconds=retry_seconds)
                return RecordingQueue.open(
                    config.url, config.profile, config.journal, retry_seconds=retry_seconds, operator="operator"
                )
            except EngineError, Unavailable:
                time.sleep(0.1)

    @contextmanager
    def ignore_errors(self) -> Iterator[None]:
        """Suppress tool errors, which the checker validates later. Back off if the server is unreachable."""
        try:
            yield
        except CallError as error:
            if error.code == "unavailable":
                self.stopped.wait(0.05)


def produce_jobs(session: Session) -> None:
    """Create jobs, mostly in bulk and some in batches. Read some, and change some behind their workers' backs."""
    client, rng = session.client, session.rng
    recent = [""]
    pending: deque[str] = deque()
    batch_id = None
    while not session.stopped.is_set():
        with session.ignore_errors():
            batch_id = _advance_batch(session, batch_id)
        with session.ignore_errors():
            jobs, job_ids = _generate_jobs(session, batch_id), []
            for job, result in zip(jobs, collect_results(client.create_many, jobs), strict=True):
                if not isinstance(result, ToolError):
                    job_ids.append(result.job_id)
                    session.parents[job["project"]].append(result.job_id)
            recent = [*recent[-200:], *rng.sample(job_ids, min(20, len(job_ids)))]
            pending.extend(job_ids[:1])
        for _ in range(rng.randrange(12)):
            with session.ignore_errors():
                _interfere(session, rng.choice(recent))
        if len(pending) > MAX_PENDING_BATCHES:
            with session.ignore_errors(), suppress(TimeoutError):
                client.wait(pending.popleft(), timeout=1)


def _advance_batch(session: Session, batch_id: str | None) -> str | None:
    """Sometimes close the open batch, or open one with two follow-ups. Return the ID of the batch that is open now."""
    client = session.client
    if batch_id and session.rng.random() < 0.5:
        client.batch_close(batch_id)
        batch_id = None
    if not batch_id and time.monotonic() > session.next_batch_at:
        session.next_batch_at = time.monotonic() + SECONDS_PER_BATCH
        batch_id = client.batch_create("soak", project="p").batch_id
        for option in ("after", "after_any"):
            follow_up: dict[str, Any] = {"kind": FOLLOW_UP_KIND, "project": "p", option: [batch_id]}
            client.enqueue(**follow_up)
    return batch_id


def _generate_jobs(session: Session, batch_id: str | None) -> list[dict[str, Any]]:
    rng = session.rng
    jobs = [_generate_job(session) for _ in range(rng.randrange(20, 300))]
    if time.monotonic() > session.next_burst_at:  # by time, so that a fast machine builds no backlog
        session.next_burst_at = time.monotonic() + 3
        for job in jobs[-2 * CLAIMS_PER_SECOND :]:
            job["kind"] = RATED_KIND
        for job in jobs[:3]:
            job["kind"] = RARE_KIND
    if session.parents["p"] and rng.random() < 0.05:
        for job in jobs[1:FAN_OUT]:
            job |= {"project": "p", "after": [session.parents["p"][-1]]}
    if batch_id:  # only a small batch is likely to complete
        for job in [job for job in jobs if job["project"] == "p"][: rng.choice((0, 2, 5, 300))]:
            job["batch_id"] = batch_id
    return jobs


def _generate_job(session: Session) -> dict[str, Any]:
    rng = session.rng
    job: dict[str, Any] = {"kind": rng.choice(KINDS), "project": rng.choice(PROJECTS), "payload": "x" * 20}
    if rng.random() < 0.05:
        job["delay_seconds"] = round(rng.random(), 3)
    elif rng.random() < 0.02:
        job["run_at"] = datetime.now(UTC) + timedelta(seconds=rng.uniform(-1, 1))
    if rng.random() < 0.1:
        job["priority"] = rng.choice((-100, -1, 1, 100))
    if rng.random() < 0.1:
        job["max_attempts"] = rng.randint(1, 2)
    if rng.random() < 0.15:
        job |= _choose_group(rng)
    if rng.random() < 0.1:
        job["unique_key"] = f"u{rng.randrange(UNIQUE_KEY_COUNT)}"
    if rng.random() < 0.1 and (parents := session.parents[job["project"]]):
        job["after"] = rng.choices(parents, k=rng.randint(1, 3))
    if rng.random() < 0.02:
        job["kind"] = rng.choice(list(KIND_LIMITS))
    if rng.random() < 0.01:
        job |= {"kind": "delivery", "payload": json.dumps({"uri": session.config.webhook_url})}
    return job


def _choose_group(rng: random.Random) -> dict[str, Any]:
    number = rng.randrange(GROUP_COUNT)
    return {"group": f"g{number}", "group_limit": 1 + number % 3}


def _interfere(session: Session, job_id: str) -> None:
    match session.rng.randrange(8):
        case 0:
            session.client.enqueue(**_generate_job(session))
        case 1:
            session.client.job_complete(job_id=job_id, outcome=session.rng.choice(("completed", "failed")))
        case 2:
            session.client.job_release(job_id=job_id)
        case 3:
            # Never requeue a job that a worker failed: a retry of that call would be rejected despite its event.
            session.queue.ops.cancel(job_id, "random cancellation")
            session.queue.ops.retry(job_id)
        case 4:
            session.client.cancel(job_id)
        case 5:
            _cancel_running_job(session)
        case _:
            session.client.job(job_id)


def _cancel_running_job(session: Session) -> None:
    """Cancel a job that has a slot of its group, which its worker must free by reporting that it has stopped."""
    running = session.queue.ops.jobs(status="claimed", kind=session.rng.choice(("handler", "threaded")), limit=20)
    grouped = [job.job_id for job in running.entries if job.group]
    if grouped:
        session.client.cancel(session.rng.choice(grouped))


def update_lanes(session: Session) -> None:
    """Create lanes, and race other conductors to update the newest ones."""
    client, rng, quorum_id = session.client, session.rng, session.config.quorum_id
    while not session.stopped.wait(rng.uniform(0, 0.004)):
        with session.ignore_errors():
            lanes = client.lane_list(quorum_id=quorum_id, limit=6).lanes
            if len(lanes) < 6 or rng.random() < 0.1:
                client.lane_create(quorum_id=quorum_id, assignee_client_id=ASSIGNEE)
                continue
            lane_id = rng.choice(lanes).lane_id
            match rng.randrange(5):
                case 0:
                    client.lane_set_state(lane_id=lane_id, state=rng.choice(("in_progress", "done", "failed")))
                case 1 | 2:
                    client.lane_review(lane_id=lane_id, decision=rng.choice(("submit", "approve", "request-changes")))
                case 3:
                    outcome: MergeOutcome = rng.choice(("merged", "conflicted", "skipped"))
                    client.lane_merge(lane_id=lane_id, outcome=outcome, result_commit="abc123")
                case _:
                    session.queue.client(ASSIGNEE).lane_review(lane_id=lane_id, decision="submit")


def process_batches(session: Session) -> None:
    """Claim and finish jobs in batches. Abandon a few, and sometimes use the same claims from two threads at once."""
    client, rng = session.client, session.rng
    claims: Sequence[JobClaimResult] = ()
    with ThreadPoolExecutor(1) as pool:
        while not session.stopped.is_set():
            outcomes = [_choose_outcome(rng, claim) for claim in claims if not _abandons(rng, claim)]
            if claims and rng.random() < 0.3:
                conflicting = [_choose_outcome(rng, claim) for claim in claims]
                rival = pool.submit(client.finish_many, outcomes)
                with session.ignore_errors():
                    if rng.random() < 0.5:
                        client.finish_many(conflicting)
                    else:
                        client.renew_many(claims[:10])
                with session.ignore_errors():
                    client.job(rng.choice(claims).job_id)
                with session.ignore_errors():
                    rival.result()
                outcomes = []
            claims = ()
            with session.ignore_errors():
                kind = rng.choice((None, "batch", "batch"))
                _, claims = client.finish_and_claim(outcomes, BATCH_SIZE, kind=kind, lease_seconds=LEASE_SECONDS)
            if not claims:
                session.stopped.wait(0.02)


def _abandons(rng: random.Random, claim: JobClaimResult) -> bool:
    """A job that was abandoned once always is again, so that workers meet suspects."""
    return claim.meta.expiries == 1 or rng.random() < 0.002


def _choose_outcome(rng: random.Random, claim: JobClaimResult) -> JobOutcome:
    if rng.random() < 0.9:
        return JobOutcome(claim, "completed", result_json=rng.choice((None, str(rng.random()))))
    error = rng.choice((None, AttemptError("ValueError", "random failure")))
    if rng.random() < 0.3:
        return JobOutcome(claim, "failed", reason="random failure", error=error)
    if rng.random() < 0.5:
        group = rng.choice(({}, _choose_group(rng)))
        return JobOutcome(claim, "deferred", delay_seconds=rng.choice((0, 0.1)), **group)
    return JobOutcome(claim, "released", delay_seconds=round(rng.uniform(0, 0.5), 3), error=error)


def process_single_jobs(session: Session) -> None:
    """Exercise fencing and grants: finish some jobs late, some twice, and some as an outsider."""
    client, outsider, rng = session.client, session.queue.client("outsider"), session.rng
    stalled: list[tuple[float, str, JobClaimResult]] = []  # a heap, by the time to finish
    while not session.stopped.is_set():
        with session.ignore_errors():
            if stalled and stalled[0][0] < time.monotonic():
                _, _, claim = heapq.heappop(stalled)
                _finish(client, rng, claim)
            if rng.random() < 0.01:
                outsider.job_claim()
            if rng.random() < 0.02:  # race the workers for ticks, and the producer for unique keys
                client.execute(fire_schedules(client.caller))
                session.queue.client("c2").enqueue(kind=rng.choice(KINDS), project="p", unique_key="u0")
            claim = client.claim_wait(rng.choice((None, "single", "single")), lease_seconds=LEASE_SECONDS, timeout=0.5)
            if claim.claimed and rng.random() < 0.02:
                heapq.heappush(stalled, (time.monotonic() + rng.uniform(0, MAX_STALL_SECONDS), claim.job_id, claim))
            elif claim.claimed:
                if rng.random() < 0.1:
                    client.renew(claim)
                _finish(client, rng, claim)
                if rng.random() < 0.1:
                    _finish(rng.choice((client, outsider)), rng, claim)


def _finish(client: Client, rng: random.Random, claim: JobClaimResult) -> None:
    if rng.random() < 0.1:
        client.progress(claim, rng.random(), str(claim.fence))
        client.job(claim.job_id)
    fence = claim.fence if rng.random() < 0.8 else None
    if rng.random() < 0.1:
        client.job_release(job_id=claim.job_id, fence=fence)
    elif rng.random() < 0.1:
        client.defer(claim, **_choose_group(rng))
    else:
        client.job_complete(job_id=claim.job_id, outcome="completed", fence=fence)
