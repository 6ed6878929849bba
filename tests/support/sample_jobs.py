"""A profile with jobs in every status, and expected query results computed from its raw keys."""

from shampoo_queue import Client
from shampoo_queue.contract import limit
from tests.support.queue import Clock, Queue

PROJECTS = ("a", "b", "")
KINDS = ("k", "l")
UNFINISHED = ("queued", "delayed", "retrying", "blocked", "claimed", "expired", "exhausted")
COUNTED = (*UNFINISHED, "completed", "failed")


def add_principals(queue: Queue) -> dict[str, Client]:
    """Register a conductor, and executors with explicit grants, a wildcard grant, and only project ``a``."""
    return {
        "boss": queue.principal("boss", *PROJECTS, conductor=True),
        "all": queue.principal("all", *PROJECTS),
        "star": queue.principal("star", "*"),
        "a": queue.principal("a", "a"),
    }


def exhaust_job(client: Client, kind: str, last_lease: int | None) -> str:
    """Use up one job's attempts and return its ID. With ``last_lease`` (seconds), leave the last attempt running."""
    for attempt in range(1, limit("attempts") + 1):
        claim = client.job_claim(kind=kind, lease_seconds=last_lease)
        assert claim.attempts == attempt
        if attempt < limit("attempts") or last_lease is None:
            client.release(claim)
    return claim.job_id


def create_sample_jobs(queue: Queue, clock: Clock) -> None:
    """Call `add_principals`, then create jobs of every status, kind and project, and three in a lane."""
    clients = add_principals(queue)
    conductor = clients["boss"]
    lane_id = conductor.lane_create(quorum_id=queue.shampoo.registry.quorum_open("a")).lane_id
    for project in PROJECTS:
        worker = queue.principal(f"one-{project}", project)
        for kind in KINDS:
            for outcome in ("completed", "failed"):
                queue.create(conductor, kind=kind, project=project)
                worker.job_complete(job_id=worker.job_claim(kind=kind).job_id, outcome=outcome, result_ref="r")
            for last_lease in (None, 50, 3_600):
                queue.create(conductor, kind=kind, project=project)
                exhaust_job(worker, kind, last_lease)
            for client, lease in ((worker, 50), (worker, 50), (worker, 3_600), (clients["all"], 3_600)):
                queue.create(conductor, kind=kind, project=project)
                assert client.job_claim(kind=kind, lease_seconds=lease)
            queue.create(conductor, kind=kind, project=project)
            worker.release(worker.job_claim(kind=kind), delay_seconds=900)
            parents = queue.create(conductor, 2, kind=kind, project=project)
    conductor.enqueue(kind="k", project=PROJECTS[-1], after=parents)
    conductor.create_many(
        {"kind": kind, "project": project, "delay_seconds": 900} for kind in KINDS for project in PROJECTS
    )
    clock.advance(60)  # Expires the short leases.
    queue.create(conductor, 3, kind="k", lane_id=lane_id)


def stored_jobs(queue: Queue) -> dict[str, dict[str, str]]:
    """Return every job's raw hash by ID."""
    prefix = queue.key("job", "")
    return {key.removeprefix(prefix): job for key, (_, job, _) in queue.snapshot().items() if key.startswith(prefix)}


def expected_status(job: dict[str, str], now_ms: int) -> str:
    """Derive a job's status from its raw hash."""
    state = job["state"]
    if state in ("completed", "failed"):
        return state
    if state == "claimed" and int(job.get("lease_until", 0)) > now_ms:
        return "claimed"
    if int(job.get("attempts", 0)) >= int(job.get("max_attempts", limit("attempts"))):
        return "exhausted"
    if state == "claimed":
        return "expired"
    if "blocked_by" in job:
        return "blocked"
    if int(job.get("due_at") or 0) <= now_ms:
        return "queued"
    return "retrying" if "retrying" in job else "delayed"


def expected_counts(queue: Queue, now_ms: int, projects: tuple[str, ...] = PROJECTS) -> dict[str, dict[str, int]]:
    """Count the jobs of some projects by kind and status."""
    counts: dict[str, dict[str, int]] = {}
    for job in stored_jobs(queue).values():
        status = expected_status(job, now_ms)
        if job["project"] in projects:
            counts.setdefault(job["kind"], dict.fromkeys(COUNTED, 0))[status] += 1
    return counts
