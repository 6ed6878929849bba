"""Split a recorded script call into one item per job or lane.

Only this module knows the scripts' argument and reply layouts. It does not reuse the package's parsers, so that a bug
in them cannot hide itself.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from math import inf
from typing import Any, NamedTuple

from tests.soak.model import ACCEPTED, UNKNOWN, Claim, Options

ACTIONS = {"released": "release", "deferred": "defer", "stopped": "stop"}
DELETED = "job.deleted"  # only `recorder` writes this event
SUSPECT_REASON = "its lease has expired twice, and the worker is running another such job"
TOKEN_OWNER = "http"  # the only principal that has a token


class Record(NamedTuple):
    """One script call from a journal. Times are monotonic nanoseconds."""

    script: str
    client: str
    request_id: str
    arguments: Sequence[Any]  # those after the header that all scripts share
    start: int
    end: float = inf  # without a reply, the call may take effect long after its caller gave up
    reply: Any = UNKNOWN  # or a list, or an error code

    @classmethod
    def from_call(cls, start: int, script: str, arguments: Sequence[Any]) -> Record:
        """Build the record of a call that has no reply yet."""
        client, _, request_id, _, _, *rest = arguments
        if client.startswith("\0"):
            client = TOKEN_OWNER
        return cls(script, client, request_id, rest, start)

    @property
    def succeeded(self) -> bool:
        """Whether a reply arrived and was not an error."""
        return isinstance(self.reply, list)

    @property
    def result(self) -> Any:
        """`ACCEPTED`, `UNKNOWN` or the error code."""
        return ACCEPTED if self.succeeded else self.reply


class Event(NamedTuple):
    """A job or lane event from the server's history, or the deletion of a job."""

    name: str
    entity_id: str
    actor: str
    at_ms: int
    attempts: int
    fence: int
    request_id: str
    number: int  # its position among all recorded events
    version: int = 0  # its position among the entity's events, from 1
    holder: str = ""
    reason: str = ""
    due_at: int = 0

    @classmethod
    def from_entry(cls, entry_id: bytes, fields: list[bytes]) -> Event:
        """Decode a stream entry, which always starts with the same seven fields."""
        name, entity_id, _, caller, at_ms, _, claim = map(bytes.decode, fields[1:14:2])
        actor, request_id, holder = caller.split("\t", 2)
        attempts, _, fence = claim.partition(" ")
        number = int(entry_id.removeprefix(b"0-"))
        event = cls(name, entity_id, actor, int(at_ms), int(attempts or 0), int(fence or 0), request_id, number)
        optional = dict(zip(fields[14::2], fields[15::2], strict=True))
        reason, due_at = optional.get(b"reason", b"").decode(), int(optional.get(b"due_at", 0))
        return event._replace(holder=holder, reason=reason, due_at=due_at)

    @property
    def defers_suspect(self) -> bool:
        """Whether a claim deferred the job at once, because its worker runs another suspect."""
        return self.name == "job.deferred" and self.reason == SUSPECT_REASON

    @property
    def is_tick(self) -> bool:
        """Whether a schedule created the job, or made its retry due."""
        return self.holder.startswith("schedule/")


class Item(NamedTuple):
    """The part of a script call that concerns one job or lane. `model.Call` describes the shared fields."""

    entity_id: str
    action: str
    result: Any
    argument: Any = None
    fence: int = 0
    options: Options = Options()
    project: str = ""  # of a new job
    kind: str = ""
    at_ms: int | None = None  # the server time, if the reply reveals it


Events = Sequence[Event]  # those with the call's request ID


def merge_repeats(records: Iterable[Record]) -> Iterator[Record]:
    """Merge calls that share a request ID, as those of a worker after a lost reply do."""
    merged: dict[str, Record] = {}
    for record in sorted(records, key=lambda record: record.start):
        if record.request_id:
            merged[record.request_id] = record._replace(start=merged.get(record.request_id, record).start)
        else:
            yield record
    yield from merged.values()


def find_empty_kinds(record: Record) -> list[str]:
    """Return the kinds ('' for any) of which no job can have been claimable, if the call is a claim that got none."""
    if not record.succeeded or record.script != "finish_and_claim" or not int(record.arguments[0]):
        return []
    effect, _, claims, more, *_ = record.reply
    if claims or more or effect == b"replayed":
        return []
    count, encoded_spec, cursor, *_ = record.arguments
    spec = json.loads(encoded_spec)
    if cursor or "projects" in spec:  # it did not look everywhere
        return []
    if "free" not in spec:
        return list(spec["kinds"])
    kinds = []
    for position, kind in enumerate(spec["kinds"]):
        room = min(spec.get("slots", int(count)), spec["free"][position])
        if position < spec["pooled"]:
            room = min(room, spec["pool_free"])
        if room > 0:
            kinds.append(kind)
    return kinds


def _decode_create(record: Record, events: Events) -> Iterator[Item]:
    _age_ms, _is_tool, *jobs = record.arguments
    for (job_id, project, kind, _, encoded), result in _split_batch(record, jobs):
        delay_ms, options = _parse_options(encoded)
        if result and result.startswith("="):
            key = project, kind, options.unique_key
            yield Item(result[1:], "duplicate", ACCEPTED, key, options=Options(batch_id=options.batch_id))
        else:
            yield Item(job_id, "create", result, delay_ms, options=options, project=project, kind=kind)


def _decode_finish_and_claim(record: Record, events: Events) -> Iterator[Item]:
    count, *outcomes = record.arguments
    if int(count):
        encoded_spec, _cursor, *outcomes = outcomes
        yield from _decode_claims(record, json.loads(encoded_spec), events)
    for (job_id, outcome, fence, _, encoded), result in _split_batch(record, outcomes):
        delay_ms, options = _parse_options(encoded)
        if fence.startswith("~"):
            fence, options = "", options._replace(remembered_fence=int(fence[1:]))
        yield Item(job_id, ACTIONS.get(outcome, outcome), result, delay_ms, int(fence or 0), options)


def _decode_claims(record: Record, spec: dict[str, Any], events: Events) -> Iterator[Item]:
    """Yield the claims in the reply, and those that only an event shows because their reply was lost.

    The script itself defers a suspect that the worker has no room for: it has two events, and is not in the reply.
    An event does not name the job's kind, so the argument of each item has the lease of every kind ('' for any).
    """
    lease_ms = {kind: seconds * 1000 for kind, seconds in zip(spec["kinds"], spec["lease_seconds"], strict=True)}
    deferrals = {(event.entity_id, event.fence): event for event in events if event.defers_suspect}
    if "suspect_delay" in spec:
        for (job_id, fence), event in deferrals.items():
            yield Item(job_id, "claim", UNKNOWN, lease_ms, fence)
            yield Item(job_id, "defer", ACCEPTED, 0, fence, Options(run_at_ms=event.due_at))
    claims: dict[str, Claim | None] = {
        event.entity_id: UNKNOWN
        for event in events
        if event.name == "job.claimed" and (event.entity_id, event.fence) not in deferrals
    }
    if record.succeeded:
        _, _, entries, *_ = record.reply
        for entry in filter(None, entries.decode().split(",")):
            job_id, fence, attempts, lease_until, *_ = entry.split()
            claims[job_id] = Claim(int(attempts), int(fence), int(lease_until))
    for job_id, claim in claims.items():
        yield Item(job_id, "claim", claim, lease_ms)


def _decode_renew(record: Record, events: Events) -> Iterator[Item]:
    job_id, fence, lease_ms = record.arguments
    at_ms = None
    if record.succeeded:
        _, lease_until, *_ = record.reply
        at_ms = int(lease_until) - int(lease_ms)
    yield Item(job_id, "renew", record.result, int(lease_ms), int(fence), at_ms=at_ms)


def _decode_progress(record: Record, events: Events) -> Iterator[Item]:
    for n, (job_id, fence) in enumerate(zip(record.arguments[::3], record.arguments[1::3], strict=True), 1):
        result = (record.reply[n].decode().partition(" ")[0].lower() or ACCEPTED) if record.succeeded else record.result
        yield Item(job_id, "progress", result, fence=int(fence))


def _decode_get(record: Record, events: Events) -> Iterator[Item]:
    _, job_id, *_ = record.arguments
    if not record.succeeded:
        yield Item(job_id, "read", record.result)
        return
    _, row, (progress, _, errors, result, _, _), _, _ = record.reply
    job = dict(zip(row[::2], row[1::2], strict=True))
    yield Item(job_id, "read", (job[b"state"].decode(), int(job.get(b"attempts", 0)), int(job[b"changed_at"])))
    yield Item(job_id, "read_output", (result.decode(), len(errors), progress.decode().partition(" ")[2]))


def _decode_control(record: Record, events: Events) -> Iterator[Item]:
    job_id = record.arguments[1 if record.script in ("job_cancel", "job_requeue") else 0]  # after their scope
    yield Item(job_id, record.script.removeprefix("job_"), record.result)


def _decode_batch_close(record: Record, events: Events) -> Iterator[Item]:
    _scope, batch_id, _action = record.arguments
    yield Item(batch_id, "close", record.result)


def _decode_lane_create(record: Record, events: Events) -> Iterator[Item]:
    lane_id, _, assignee, *_ = record.arguments
    yield Item(lane_id, "create", record.result, assignee)


def _decode_lane_update(record: Record, events: Events) -> Iterator[Item]:
    lane_id, state_or_decision, *_ = record.arguments
    yield Item(lane_id, record.script.removeprefix("lane_"), record.result, state_or_decision)


def _decode_lane_merge(record: Record, events: Events) -> Iterator[Item]:
    lane_id, outcome, commit, *_ = record.arguments
    yield Item(lane_id, "merge", record.result, (outcome, commit))


def _decode_lane_list(record: Record, events: Events) -> Iterator[Item]:
    _, rows = record.reply if record.succeeded else (0, ())
    for row in rows:
        lane_id, _, _, state, review_state, merge_state, *_, changed_at, _, _ = (field.decode() for field in row)
        yield Item(lane_id, "read", (state, review_state, merge_state, int(changed_at)))


def _split_batch(record: Record, fields: Sequence[Any]) -> Iterable[tuple[Sequence[Any], Any]]:
    """Pair the five arguments of each job or outcome with its result."""
    items = [fields[start : start + 5] for start in range(0, len(fields), 5)]
    if not (items and record.succeeded):
        return [(item, record.result) for item in items]
    _, statuses, *_ = record.reply
    return zip(items, map(_parse_status, statuses.decode().split(",")), strict=True)


def _parse_status(status: str) -> str:
    if status.startswith("!"):
        return status[1:].partition(" ")[0].lower()
    return status if status == "idempotent" or status.startswith("=") else ACCEPTED


@lru_cache(maxsize=1024)
def _parse_options(encoded: str) -> tuple[int, Options]:
    """Return the delay in milliseconds, and the other options."""
    options = json.loads(encoded) if encoded else {}
    for name in options.keys() & {"after", "after_any"}:
        options[name] = options[name].split()
    return options.get("delay_ms", 0), Options(**{name: options[name] for name in options if name in Options._fields})


DECODERS = {
    "job_create": _decode_create,
    "finish_and_claim": _decode_finish_and_claim,
    "job_renew": _decode_renew,
    "job_progress": _decode_progress,
    "job_get": _decode_get,
    "job_cancel": _decode_control,
    "job_requeue": _decode_control,
    "batch_close": _decode_batch_close,
    "lane_create": _decode_lane_create,
    "lane_set_state": _decode_lane_update,
    "lane_review": _decode_lane_update,
    "lane_merge": _decode_lane_merge,
    "lane_list": _decode_lane_list,
}
