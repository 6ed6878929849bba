"""Hold each job against every index, and every entry of the indexes of jobs against its job."""

from __future__ import annotations

from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Check, Drift, Look, Shown, Write
from shampoo_queue.admin.doctor.names import SEQ, entry, is_number, key, score
from shampoo_queue.contract import JOB_STATES, limit

FIELDS = (
    *("state", "project", "kind", "attempts", "fence", "lease_until", "seq", "last_event", "changed_at", "due_at"),
    *("lane_id", "bytes"),
)
Job = dict[str, str | None]

TRIES = 8
ATTEMPTS = limit("attempts")
_PRUNED: Look = ("HMGET", key("profile"), "pruned", "seq")
BY_HAND = "its events do not tell it: set the field by hand, or UNLINK the key if nobody needs the job"


def read(shown: Shown) -> Job | None:
    """Read a job as `job_look` shows it; None when there is none."""
    if not isinstance(shown, list) or not any(value is not None for value in shown):
        return None
    return dict(zip(FIELDS, shown, strict=True))


def job_look(job_id: str) -> Look:
    return ("HMGET", key("job", job_id), *FIELDS)


def is_open(job: Job) -> bool:
    return job["state"] in ("queued", "claimed")


def is_sound(job: Job) -> bool:
    """Tell whether a job can be moved, as the scripts do."""
    readable = all(value in (None, "") or is_number(value) for value in (job["attempts"], job["fence"]))
    return job["state"] in JOB_STATES and is_number(job["seq"]) and readable


def places(job_id: str, job: Job) -> tuple[Look, Look, Look]:
    """Give the looks at the three places where an open job may stand: ready, exhausted, running."""
    seq = job["seq"] if is_number(job["seq"]) else "0"
    project, kind = job["project"] or "", job["kind"] or ""
    return (
        ("ZSCORE", key("ready", project, kind), entry(seq or "0", job_id)),
        ("ZSCORE", key("exhausted"), job_id),
        ("ZSCORE", key("running", kind), job_id),
    )


def check_job(job_id: str) -> Check:
    """Hold one job against the indexes, its lane's list, and its own fields against each other."""
    stored = read((yield [job_look(job_id)])[0])
    for _ in range(TRIES):
        if stored is None:
            return []
        looks = [job_look(job_id), *places(job_id, stored), ("ZSCORE", key("damaged"), job_id), _PRUNED]
        lane = stored["lane_id"]
        if lane:
            looks.append(("ZSCORE", key("jobs_of", lane), job_id))
        shown = yield looks
        now = read(shown[0])
        if now is not None and all(now[name] == stored[name] for name in ("project", "kind", "seq", "lane_id")):
            if ANOTHER_TYPE in shown or shown[4] is None:
                return [] if ANOTHER_TYPE in shown else _judge_job(job_id, now, shown)
            *shown, size = yield [*looks, ("STRLEN", key("payload", job_id))]
            now = read(shown[0])
            return [] if now is None or _is_cut(now, size) else _judge_job(job_id, now, shown)
        stored = now
    return []


def _is_cut(job: Job, size: Shown) -> bool:
    """Tell whether a job that was set aside must stay there, as a claim does: its payload is not what it was."""
    return bool(size == ANOTHER_TYPE or (job["bytes"] not in (None, "", size)))


def _judge_job(job_id: str, job: Job, shown: list[Shown]) -> list[Drift]:
    name = key("job", job_id)
    if not is_sound(job):
        return [Drift("job_damaged", name, "its state, seq, attempts or fence cannot be read", beyond=BY_HAND)]
    drifts: list[Drift] = []
    ready, exhausted, running = map(score, shown[1:4])
    drifts += _deadline(name, job, ready, exhausted, running)
    drifts += _state(name, job)
    drifts += _placed(job_id, job, ready, exhausted, running)
    drifts += _below_pruned(job_id, job, *shown[5])
    if shown[4] is not None:
        says = f"{job_id} is sound and still set aside"
        drifts.append(
            Drift("damaged_yet_sound", key("damaged"), says, "taken out", writes=(("ZREM", key("damaged"), job_id),))
        )
    if job["lane_id"] and score(shown[6]) != float(job["seq"] or 0):
        index = key("jobs_of", job["lane_id"])
        write: Write = ("ZADD", index, job["seq"] or "", job_id)
        drifts.append(
            Drift("lane_without_job", index, f"{job_id} is not where it belongs", "put back", writes=(write,))
        )
    return drifts


def _below_pruned(job_id: str, job: Job, pruned: Shown, seq: Shown) -> list[Drift]:
    """Find a job that ended, is there, and counts as gone: no pruning meets it any more."""
    last = job["last_event"]
    if job["state"] not in ("completed", "failed") or not all(map(is_number, (pruned, seq, last))):
        return []
    if int(last or 0) > int(pruned) or int(pruned) > int(seq):
        return []
    says = f"ended with event {last}, and all such up to {pruned} count as pruned"
    beyond = "no pruning deletes it: if pruned is right, UNLINK the job and its payload, and repair; else set "
    beyond += "pruned by hand to what the newest profile.pruned tells"
    return [Drift("below_pruned", key("job", job_id), says, beyond=beyond)]


def _deadline(name: str, job: Job, ready: float | None, exhausted: float | None, running: float | None) -> list[Drift]:
    """Hold the end of a claim's lease against the two indexes that have it too; correct what was read of the job."""
    if job["state"] != "claimed":
        return []
    elsewhere = ready if ready is not None else exhausted
    known = running if running is not None else elsewhere
    if not is_number(job["lease_until"]):
        # Without any record the lease counts as over, from the instant at which it began.
        until = known if known is not None else float(job["changed_at"] or 0) if is_number(job["changed_at"]) else 0.0
        code, says = "claimed_without_deadline", "is claimed and has no end of its lease"
    elif running is not None and running == elsewhere and running != float(job["lease_until"] or 0):
        until, code, says = running, "deadline_differs", "ends its lease at another instant than both indexes say"
    else:
        return []
    job["lease_until"] = f"{until:.0f}"
    write: Write = ("HSET", name, "lease_until", f"{until:.0f}")
    return [Drift(code, name, says, "lease_until set to what the indexes say", writes=(write,))]


def _state(name: str, job: Job) -> list[Drift]:
    """Find what only another state may have."""
    drifts = []
    if job["state"] != "claimed" and job["lease_until"]:
        write: Write = ("HSET", name, "lease_until", "")
        says = f"is {job['state']} and has the end of a lease"
        drifts.append(Drift("deadline_without_claim", name, says, "lease_until emptied", writes=(write,)))
    stale = job["due_at"] and (job["state"] != "queued" or not is_number(job["due_at"]))
    if stale:
        says = f"is {job['state']} and has the due_at {str(job['due_at'])[:40]!r}"
        drifts.append(Drift("due_at_stale", name, says, "due_at removed", writes=(("HDEL", name, "due_at"),)))
        job["due_at"] = None
    return drifts


def instant(job: Job) -> float | None:
    """Give from when an open job is claimable; None when no field tells."""
    at = job["lease_until"] if job["state"] == "claimed" else job["due_at"] or job["changed_at"]
    return float(at) if is_number(at) and at else None


def _placed(job_id: str, job: Job, ready: float | None, exhausted: float | None, running: float | None) -> list[Drift]:
    """Hold where a job stands against where it must stand: an open one in exactly one place, a claimed one runs."""
    at = instant(job) if is_open(job) else None
    if is_open(job) and at is None:
        return [Drift("job_damaged", key("job", job_id), "no field tells from when it is claimable", beyond=BY_HAND)]
    last = int(job["attempts"] or 0) >= ATTEMPTS
    wanted = (None if last else at, at if last else None, at if job["state"] == "claimed" else None)
    codes = (
        ("open_without_index", "ready_without_job", "ready_at_wrong_instant"),
        ("open_without_index", "exhausted_without_job", "exhausted_at_wrong_instant"),
        ("claim_without_deadline_entry", "running_without_claim", "running_at_wrong_instant"),
    )
    drifts = []
    for look, has, should, (missing, stray, wrong) in zip(
        places(job_id, job), (ready, exhausted, running), wanted, codes, strict=True
    ):
        _, index, member = look
        if has == should:
            continue
        what = f"{job_id}, {job['state']} with {job['attempts'] or 0} attempts,"
        if should is None:
            says = f"{what} still stands there"
            drifts.append(Drift(stray, index, says, "entry taken out", writes=(("ZREM", index, member),)))
            continue
        put: Write = ("ZADD", index, f"{should:.0f}", member)
        code, says = (missing, "is not there") if has is None else (wrong, f"stands at {has:.0f}, not {should:.0f}")
        drifts.append(Drift(code, index, f"{what} {says}", "entry put back", writes=(put,)))
    return drifts


# From the indexes to the jobs -----------------------------------------------------------------------------------


def check_entry(family: str, parts: list[str], member: str) -> Check:
    """Hold one entry of an index of jobs against the job that it names."""
    index, job_id = key(family, *parts), member[SEQ:] if family == "ready" else member
    stands, shown = yield [("ZSCORE", index, member), job_look(job_id)]
    if stands is None or stands == ANOTHER_TYPE or shown == ANOTHER_TYPE:
        return []
    job = read(shown)
    if job is not None and _belongs(family, parts, member, job_id, job):
        return []
    codes = {"running": "deadline_without_claim", "jobs_of": "lane_with_stranger", "damaged": "damaged_without_job"}
    says = f"{job_id[:60]} is not there" if job is None else f"{job_id} belongs elsewhere"
    code = codes.get(family, f"{family}_without_job")
    return [Drift(code, index, says, "entry taken out", writes=(("ZREM", index, member),))]


def _belongs(family: str, parts: list[str], member: str, job_id: str, job: Job) -> bool:
    """Tell whether this is the entry that `check_job` looks at: whether it may be there is judged from the job."""
    if not is_sound(job):
        return True
    if family == "jobs_of":
        return job["lane_id"] == parts[0]
    if family == "running":
        return (job["kind"] or "") == parts[0]
    if family == "ready":
        return [job["project"] or "", job["kind"] or ""] == parts and entry(job["seq"] or "0", job_id) == member
    return True


def check_payload(job_id: str) -> Check:
    """Find a payload whose job is gone."""
    name = key("payload", job_id)
    size, shown = yield [("STRLEN", name), job_look(job_id)]
    if size in ("0", ANOTHER_TYPE) or shown == ANOTHER_TYPE or read(shown) is not None:
        return []
    return [Drift("orphan_payload", name, "its job is gone", "removed", writes=(("UNLINK", name),))]


# The indexes above ----------------------------------------------------------------------------------------------


def check_above(project: str, kind: str) -> Check:
    """Hold what stands above one pair of project and kind against its earliest job."""
    ready, kinds, of_kind = key("ready", project, kind), key("kinds", project), key("projects_of", kind)
    (first,) = yield [("FIRST", ready)]
    for _ in range(TRIES):
        if not isinstance(first, list) or not first:
            return []
        begins = first[0][:SEQ]
        looks: list[Look] = [("FIRST", ready)]
        looks += [("ZSCORE", kinds, begins + kind), ("ZSCORE", of_kind, begins + project)]
        shown = yield looks
        if ANOTHER_TYPE in shown:
            return []
        if shown[0] and shown[0][0] == first[0]:
            break
        first = shown[0]
    else:
        return []
    at = shown[0][1]
    drifts = []
    for index, member, has in ((kinds, begins + kind, shown[1]), (of_kind, begins + project, shown[2])):
        if score(has) != float(at):
            says = f"does not show the earliest job of {project!r} and {kind!r}"
            writes = (("ZADD", index, at, member),)
            drifts.append(Drift("index_without_earliest", index, says, "shows it again", writes=writes))
    return drifts


def check_top(project: str) -> Check:
    """Hold the index of projects against the earliest kind of one project."""
    kinds, projects = key("kinds", project), key("projects")
    (first,) = yield [("FIRST", kinds)]
    for _ in range(TRIES):
        if not isinstance(first, list) or not first:
            return []
        shown = yield [("FIRST", kinds), ("ZSCORE", projects, first[0][:SEQ] + project)]
        if ANOTHER_TYPE in shown:
            return []
        if shown[0] and shown[0][0] == first[0]:
            break
        first = shown[0]
    else:
        return []
    if score(shown[1]) == float(shown[0][1]):
        return []
    writes = (("ZADD", projects, shown[0][1], first[0][:SEQ] + project),)
    says = f"does not show the earliest job of {project!r}"
    return [Drift("index_without_earliest", projects, says, "shows it again", writes=writes)]


def check_shown(family: str, parts: list[str], member: str) -> Check:
    """Hold one entry of the indexes above against the earliest entry that it promises."""
    index, begins, name = key(family, *parts), member[:SEQ], member[SEQ:]
    below = {"kinds": ("ready", *parts, name), "projects_of": ("ready", name, *parts), "projects": ("kinds", name)}[
        family
    ]
    stands, first = yield [("ZSCORE", index, member), ("FIRST", key(*below))]
    if stands is None or ANOTHER_TYPE in (stands, first):
        return []
    if first and first[0][:SEQ] == begins:
        return []  # its instant is judged from below
    says = f"promises {member[:80]!r}, which is not the earliest of what it stands for"
    return [Drift("index_without_job", index, says, "entry taken out", writes=(("ZREM", index, member),))]
