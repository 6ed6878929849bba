"""Judge a recorded history: is there one order of its calls in which a queue without any concurrency answers the same?

The calls on a job, or on a lane, can be judged by themselves. In `Call` is what one of them asked and heard, `job` and
`lane` are the queue, and `unexplained` looks for the order: a call comes before another that began after its end; those
that overlap may come either way; the accepted ones come as the history has them. At each step any call may be next that
began before all the others had ended (J. Wing, C. Gong: Testing and Verifying Concurrent Objects, 1993), and what was
tried is not tried again (G. Lowe: Testing for Linearizability, 2017).

Time is the server's. An accepted call has its instant from the history; a refused one may have been answered at any
that the history leaves open (`reading.Clock`), so that a lease may have expired by then or not.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

from shampoo_queue.contract import LANE_TRANSITIONS, limit

ACCEPTED = ""
UNKNOWN = None  # no answer came, or none that tells: any will do
ENDED = ("completed", "failed")


class Call(NamedTuple):
    """One call on one job or lane."""

    began: int  # in nanoseconds of the machine's steady clock
    ended: float  # infinite when no answer came
    who: str
    role: str  # conductor, operator or worker; or stranger, who may not see it
    does: str  # as `job` and `lane` know it
    given: Any  # what it asked for beside
    fence: str  # '' when none was given
    said: Any  # ACCEPTED, a refusal's code, UNKNOWN, or what a claim or a look was told
    earliest: int  # in milliseconds of the server's clock
    latest: float
    turn: int  # its place among the accepted calls, by the history; 0 when that does not tell of it


# The queue without concurrency ------------------------------------------------------------------------------------


class Job(NamedTuple):
    """How a job stands."""

    state: str
    changed: int
    due: int
    owner: str = ""
    attempts: int = 0
    fence: int = 0
    until: int = 0
    unsure: bool = False  # a renewal of which nobody heard may have made the lease longer


def job(job: Job | None, call: Call, now: int) -> tuple[Any, Job | None]:
    """Answer a call on a job, and give how the job stands then."""
    does = call.does
    if does == "create":
        return ("it is there already", job) if job else (ACCEPTED, Job("queued", now, now + call.given))
    if job is None or call.role == "stranger":
        return "job_not_found", job
    if does == "look":
        return (job.state, job.attempts, job.changed), job
    if does == "claim":
        return _claimed(job, call, now)
    if does == "cancel":
        return ("job_already_terminal", job) if job.state in ENDED else (ACCEPTED, _with(job, "failed", now))
    mine, conducts = job.owner == call.who, call.role == "conductor"
    same_fence = call.fence in ("", str(job.fence))
    # Whether a lease ran that may have been renewed, only the answer tells.
    live = now < job.until or (job.unsure and call.said != "lease_expired")
    if job.state in ENDED and does != "release":
        same = job.state == does and (mine or conducts) and same_fence
        return "idempotent" if same else "job_already_terminal", job
    if job.state != "claimed":
        return "job_not_claimed", job
    if not same_fence:
        return "lease_expired", job
    if not mine and (not conducts or does == "renew"):
        return "job_not_claimed", job
    if does == "release":
        return ACCEPTED, Job("queued", now, now + call.given, "", job.attempts, job.fence)
    if not live and (not conducts or does == "renew"):
        return "lease_expired", job
    if does == "renew":
        return ACCEPTED, job._replace(until=call.given)
    return ACCEPTED, _with(job, does, now)


def _claimed(job: Job, call: Call, now: int) -> tuple[Any, Job]:
    if job.state in ENDED:
        return "it has ended", job
    if job.attempts >= limit("attempts"):
        return "no attempt is left", job
    if now < (job.until if job.state == "claimed" else job.due):
        return f"{job.owner} holds it" if job.state == "claimed" else "it is not due", job
    lease, unsure = call.given
    attempts, fence, until = job.attempts + 1, max(job.fence + 1, now), now + lease
    return (attempts, fence, until), Job("claimed", now, 0, call.who, attempts, fence, until, unsure)


def _with(job: Job, state: str, now: int) -> Job:
    return Job(state, now, 0, job.owner, job.attempts, job.fence)


class Lane(NamedTuple):
    """How a lane stands."""

    changed: int
    assignee: str
    state: str = "open"
    review: str = ""
    merge: str = ""
    until: int = 0  # always: it has no lease


_REVIEWS = {"submit": "pending", "approve": "approved", "request-changes": "changes_requested"}


def lane(lane: Lane | None, call: Call, now: int) -> tuple[Any, Lane | None]:
    """Answer a call on a lane, and give how the lane stands then."""
    does, given = call.does, call.given
    if does == "create":
        return ("it is there already", lane) if lane else (ACCEPTED, Lane(now, given))
    if call.role != "conductor" and (does in ("state", "merge") or (does == "review" and given != "submit")):
        return "denied", lane
    if lane is None or call.role == "stranger":
        return "unknown_lane", lane
    if does == "look":
        return (lane.state, lane.review, lane.merge, lane.changed), lane
    if does == "state":
        legal = given in LANE_TRANSITIONS.get(lane.state, ())
        return (ACCEPTED, lane._replace(state=given, changed=now)) if legal else ("illegal_lane_transition", lane)
    if does == "merge":
        return _merged(lane, given, now)
    if given == "submit":
        if call.role != "conductor" and lane.assignee != call.who:
            return "denied", lane
        if lane.review not in ("", "changes_requested"):
            return "review_closed", lane
    elif lane.review != "pending":
        return "nothing_under_review", lane
    return ACCEPTED, lane._replace(review=_REVIEWS[given], changed=now)


def _merged(lane: Lane, given: tuple[str, str], now: int) -> tuple[Any, Lane]:
    outcome, commit = given
    gate = {
        "merged": lane.state == "done" and lane.review == "approved" and commit != "",
        "conflicted": lane.state in ("in_progress", "done"),
        "skipped": lane.state != "done",
    }
    if not gate[outcome] or lane.merge == "merged":
        return "lane_not_mergeable", lane
    return ACCEPTED, lane._replace(merge=outcome, changed=now)


# The search -------------------------------------------------------------------------------------------------------

Entity = TypeVar("Entity", Job, Lane)
Model = Callable[[Entity | None, Call, int], tuple[Any, Entity | None]]
# How far one attempt at an order has come: a bit for each call that has its place, the turn and the instant of the
# last one, how the entity stands, and the calls in order, each with those before it.
Path = tuple[int, int, int, Any, Any]


@dataclass(frozen=True, slots=True)
class Unexplained:
    """A history without an order: as many calls as could be put into one, and why none of the others can be next."""

    ordered: list[Call]
    stands: Any
    stuck: list[tuple[Call, str]]


def unexplained(history: Iterable[Call], model: Model[Entity]) -> Unexplained | None:
    """Look for an order of the calls that explains every answer; give nothing when there is one."""
    calls = sorted(history, key=_began)
    all_placed = (1 << len(calls)) - 1
    paths: list[Path] = [(0, 0, 0, None, None)]
    tried: set[tuple[Any, ...]] = set()
    furthest = paths[0]
    while paths:
        path = paths.pop()
        placed = path[0]
        if placed == all_placed:
            return None
        if paths:  # there was a choice, and another one may have led here
            if path[:4] in tried:
                continue
            tried.add(path[:4])
        if placed.bit_count() > furthest[0].bit_count():
            furthest = path
        paths += _steps(calls, path, model)
    return _told(calls, furthest, model)


def _steps(calls: list[Call], path: Path, model: Model[Entity]) -> list[Path]:
    """Give the ways to go on by one call."""
    placed, turn, now, stands, order = path
    steps: list[Path] = []
    for n in _next(calls, placed):
        call = calls[n]
        for instant in _instants(call, now, stands):
            said, after = model(stands, call, instant)
            if _objection(call, turn, said, after is not stands):
                continue
            step = (placed | 1 << n, call.turn or turn, instant, after, (call, order))
            if after is stands and instant == now:
                return [step]  # it stands in nobody's way: if it can come later, it can come now
            steps.append(step)
    return steps


def _began(call: Call) -> int:
    return call.began


def _next(calls: list[Call], placed: int) -> list[int]:
    """Give the calls that may be next: those that began before any other without a place had ended."""
    first = (~placed & placed + 1).bit_length() - 1
    found, others_end = [first], calls[first].ended
    for n in range(first + 1, len(calls)):
        if calls[n].began > others_end:
            break
        if not placed >> n & 1:
            found.append(n)
            others_end = min(others_end, calls[n].ended)
    return found


def _instants(call: Call, now: int, stands: Any) -> tuple[int, ...]:
    """Give the instants to try: the earliest possible one, and that at which the lease expires."""
    first = max(now, call.earliest)
    if first > call.latest:
        return ()
    if stands and first < stands.until <= call.latest:
        return (first, stands.until)
    return (first,)


def _objection(call: Call, turn: int, said: Any, changed: bool) -> str:
    """Say what speaks against a call as the next one, to which the model answers so."""
    if call.said != said and (call.said is not UNKNOWN or not changed):
        return f"heard {call.said!r} where {said!r} was due"
    if call.turn and not changed:
        return "an event tells of it, though it changed nothing"
    if call.turn and call.turn != turn + 1:
        return f"the history has it as move {call.turn}, not {turn + 1}"
    if changed and not call.turn and call.does != "renew":
        return "it was accepted, and no event tells of it"
    return ""


def _told(calls: list[Call], path: Path, model: Model[Entity]) -> Unexplained:
    """Tell how far an order could come, and what speaks against each call that may be next there."""
    placed, turn, now, stands, order = path
    ordered: list[Call] = []
    while order:
        call, order = order
        ordered.insert(0, call)
    stuck = []
    for n in _next(calls, placed):
        instants = _instants(calls[n], now, stands)
        answers = (model(stands, calls[n], instant) for instant in instants)
        reasons = [_objection(calls[n], turn, said, after is not stands) for said, after in answers]
        stuck.append((calls[n], " or ".join(reasons) or f"the server's clock had passed {calls[n].latest:.0f}"))
    return Unexplained(ordered, stands, stuck)
