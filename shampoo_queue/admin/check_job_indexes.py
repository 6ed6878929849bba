"""Check jobs against the indexes that claims use, in both directions."""

from __future__ import annotations

from typing import NamedTuple

from shampoo_queue.admin.findings import RESTORE, Finding, compare_score, mismatch, quote
from shampoo_queue.admin.reads import FINISHED_STATES, Check, Read, is_number, key, read_related, split_key, to_int
from shampoo_queue.contract import JOB_STATES, limit

_SEQ_PREFIX_LENGTH = 13  # entries of `ready` and its parents start with twelve digits and a colon


class _Job(NamedTuple):
    """The fields that determine a job's index entries. An unset field is ""."""

    state: str
    project: str
    kind: str
    lane_id: str
    seq: str
    attempts: str
    fence: str
    lease_until: str
    due_at: str
    changed_at: str
    bytes: str

    @classmethod
    def parse(cls, values: list[str | None]) -> _Job:
        return cls(*(value or "" for value in values))

    @property
    def is_valid(self) -> bool:
        numbers = (self.seq, self.attempts or "0", self.fence or "0")
        return self.state in JOB_STATES and all(map(is_number, numbers))

    def entries(self, job_id: str) -> dict[str, tuple[str, str]]:
        """Return every (key, member) that could refer to this job, by key family."""
        return {
            "ready": (key("ready", self.project, self.kind), f"{to_int(self.seq):012d}:{job_id}"),
            "exhausted": ("exhausted", job_id),
            "running": (key("running", self.kind), job_id),
            "damaged": ("damaged", job_id),
            "jobs_of": (key("jobs_of", self.lane_id), job_id),
        }


def _job_read(job_id: str) -> Read:
    return ("HMGET", key("job", job_id), *_Job._fields)


def check_job(job_id: str) -> Check:
    """Check that a job has exactly the index entries that its state requires."""

    def related(values: list[str | None]) -> list[Read]:
        entries = _Job.parse(values).entries(job_id).values()
        return [("STRLEN", key("payload", job_id)), *(("ZSCORE", *entry) for entry in entries)]

    values, (payload_size, *stored_scores) = yield from read_related(_job_read(job_id), related)
    if not any(values):
        return []
    job, name = _Job.parse(values), key("job", job_id)
    if not job.is_valid:
        return [Finding("record_invalid", name, "its state, seq, attempts or fence is invalid", advice=RESTORE)]
    entries = job.entries(job_id)
    scores = dict(zip(entries, stored_scores, strict=True))
    if scores["damaged"] is not None and job.bytes not in ("", str(payload_size)):
        return []  # it stays quarantined until its payload is restored

    findings = []
    lease_until = _expected_lease(job, scores)
    if lease_until != job.lease_until:
        message = mismatch("lease_until", job.lease_until, lease_until)
        findings.append(Finding("deadline_mismatch", name, message, ("HSET", "lease_until", lease_until)))
    due_at = job.due_at if job.state == "queued" and is_number(job.due_at) else ""
    if due_at != job.due_at:
        message = f"is {job.state} but has due_at {quote(job.due_at)}"
        findings.append(Finding("deadline_mismatch", name, message, ("HDEL", "due_at")))

    expected = {"running": lease_until or None, "jobs_of": job.seq if job.lane_id else None}
    if job.state not in FINISHED_STATES:
        claimable_at = lease_until or due_at or job.changed_at
        if not is_number(claimable_at):
            return [Finding("record_invalid", name, "its changed_at is invalid", advice=RESTORE)]
        expected["ready" if to_int(job.attempts) < limit("attempts") else "exhausted"] = claimable_at
    for family, (index, member) in entries.items():
        findings += compare_score(index, member, scores[family], expected.get(family))
    return findings


def _expected_lease(job: _Job, scores: dict[str, str | None]) -> str:
    """Return the lease deadline. It is stored in the job and in two indexes, and the majority wins."""
    if job.state != "claimed":
        return ""
    running, queued = scores["running"], scores["ready"] or scores["exhausted"]
    if is_number(job.lease_until) and (running is None or running != queued):
        return job.lease_until
    # With no copy left, the lease counts as expired.
    return f"{float(running or queued or to_int(job.changed_at)):.0f}"


def check_job_entry(index: str, member: str) -> Check:
    """Report an index entry that `check_job` would not reach from any job."""
    job_id = member[_SEQ_PREFIX_LENGTH:] if index.startswith("ready:") else member
    score, values = yield [("ZSCORE", index, member), _job_read(job_id)]
    job = _Job.parse(values)
    if any(values) and (not job.is_valid or (index, member) in job.entries(job_id).values()):
        return []
    return compare_score(index, member, score, None)


def check_payload(job_id: str) -> Check:
    """Report a payload whose job does not exist."""
    name = key("payload", job_id)
    size, job_fields = yield [("STRLEN", name), ("HLEN", key("job", job_id))]
    return [Finding("orphan_payload", name, "its job does not exist", ("UNLINK",))] if size and not job_fields else []


def check_parent(child: str, parent: str, label: str) -> Check:
    """Check that a parent index lists ``label`` with the sequence number and score of the child's first entry."""

    def related(first: list[str]) -> list[Read]:
        return [("ZSCORE", parent, first[0][:_SEQ_PREFIX_LENGTH] + label)] if first else []

    first, scores = yield from read_related(("FIRST", child), related)
    if not first:
        return []
    member, score = first
    return compare_score(parent, member[:_SEQ_PREFIX_LENGTH] + label, scores[0], score)


def check_parent_entry(parent: str, member: str) -> Check:
    """Report an entry of a parent index that does not represent its child's first entry."""
    family, parts = split_key(parent)
    prefix, label = member[:_SEQ_PREFIX_LENGTH], member[_SEQ_PREFIX_LENGTH:]
    children = {
        "kinds": ("ready", *parts, label),
        "projects_of": ("ready", label, *parts),
        "projects": ("kinds", label),
    }
    score, first = yield [("ZSCORE", parent, member), ("FIRST", key(*children[family]))]
    return [] if first and first[0][:_SEQ_PREFIX_LENGTH] == prefix else compare_score(parent, member, score, None)
