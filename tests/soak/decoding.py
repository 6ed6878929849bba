"""Split a recorded script call into one item per job or lane.

Only this module knows the scripts' argument and reply layouts. It does not reuse the package's parsers, so that a bug
in them cannot hide itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import Any, NamedTuple

from tests.soak.model import ACCEPTED, UNKNOWN, Claim


class Record(NamedTuple):
    """One script call from a journal. Times are monotonic nanoseconds."""

    script: str
    client: str
    request_id: str
    fence: int
    arguments: Sequence[Any]  # those after the header that all scripts share
    start: int
    end: float = inf  # without a reply, the call may take effect long after its caller gave up
    reply: Any = UNKNOWN  # or a list, or an error code

    @classmethod
    def from_call(cls, start: int, script: str, arguments: Sequence[Any]) -> Record:
        """Build the record of a call that has no reply yet."""
        client, _, request_id, _, _, fence, *rest = arguments
        return cls(script, client, request_id, int(fence or 0), rest, start)

    @property
    def succeeded(self) -> bool:
        """Whether a reply arrived and was not an error."""
        return isinstance(self.reply, list)

    @property
    def result(self) -> Any:
        """`ACCEPTED`, `UNKNOWN` or the error code."""
        return ACCEPTED if self.succeeded else self.reply


class Event(NamedTuple):
    """A job or lane event from the server's history."""

    name: str
    entity_id: str
    actor: str
    at_ms: int
    attempts: int
    fence: int
    request_id: str
    version: int = 0  # its position among the entity's events, from 1


class Item(NamedTuple):
    """The part of a script call that concerns one job or lane. `model.Call` describes the shared fields."""

    request_id: str  # empty for calls that write no event
    entity_id: str
    action: str
    result: Any
    argument: Any = None
    fence: int = 0
    kind: str = ""  # of a new job
    at_ms: int | None = None  # the server time, if the reply reveals it


Events = Mapping[str, Event]  # by request ID


def merge_repeats(records: Iterable[Record]) -> Iterator[Record]:
    """Merge claims that share a request ID, as those of a blocking claim or of a worker after a lost reply do."""
    merged: dict[str, Record] = {}
    for record in records:
        if record.script == "jobs_turn" or _is_waiting_claim(record):
            merged[record.request_id] = record._replace(start=merged.get(record.request_id, record).start)
        else:
            yield record
    yield from merged.values()


def find_empty_kind(record: Record) -> str | None:
    """Return the kind ('' for any) of a claim whose reply only an empty queue explains; None for any other call."""
    kind: str
    if record.succeeded and record.script == "jobs_turn":
        kind, _, count, *_ = record.arguments
        _, claims, _, _, replayed, *_ = record.reply
        return kind if int(count) and not claims and not replayed else None
    # A waiting claim takes nothing unless it was woken.
    if record.succeeded and record.script == "job_claim" and not _is_waiting_claim(record):
        kind, _ = record.arguments
        job_id, _, _, _, _, _, replayed, *_ = record.reply
        return kind if not job_id and not replayed else None
    return None


def _is_waiting_claim(record: Record) -> bool:
    return record.script == "job_claim" and len(record.arguments) > 2


def _decode_create(record: Record, events: Events) -> Iterator[Item]:
    yield _build_create(record.request_id, record.arguments, record.result)


def _decode_create_batch(record: Record, events: Events) -> Iterator[Item]:
    jobs = _split(record.arguments, 8)
    results = map(_parse_batch_result, record.reply) if record.succeeded else [record.result] * len(jobs)
    for request_id, fields, result in zip(_expand_request_id(record, len(jobs)), jobs, results, strict=True):
        yield _build_create(request_id, fields, result)


def _build_create(request_id: str, fields: Sequence[Any], result: Any) -> Item:
    job_id, kind, _, _, _, _, delay_ms, *_ = *fields, 0  # the delay is optional
    return Item(request_id, job_id, "create", result, int(delay_ms), kind=kind)


def _decode_claim(record: Record, events: Events) -> Iterator[Item]:
    _, lease_ms, *_ = record.arguments
    if record.reply is UNKNOWN and record.request_id not in events:
        yield Item(record.request_id, "", "claim", UNKNOWN)
    else:
        rows = [record.reply] if record.succeeded else []
        yield from _match_claims([record.request_id], rows, int(lease_ms), events)


def _decode_finish_and_claim(record: Record, events: Events) -> Iterator[Item]:
    _, lease_ms, count, *rest = record.arguments
    outcomes = _split(rest, 6)
    request_ids = _expand_request_id(record, len(outcomes) + int(count))
    results, claims = [record.result] * len(outcomes), []
    if record.succeeded:
        replies, claims, *_ = record.reply
        results = [_parse_batch_result(reply) for reply in replies]
    for request_id, fields, result in zip(request_ids[: len(outcomes)], outcomes, results, strict=True):
        job_id, outcome, fence, _, _, delay_ms = fields
        action = "release" if outcome == "released" else outcome
        yield Item(request_id, job_id, action, result, int(delay_ms), int(fence or 0))
    yield from _match_claims(request_ids[len(outcomes) :], _split(claims, 6), int(lease_ms), events)


def _match_claims(request_ids: list[str], rows: list[Any], lease_ms: int, events: Events) -> Iterator[Item]:
    """Pair returned claims with their events. An event alone means a lost reply; a claim alone is a violation."""
    claims = {
        job_id.decode(): Claim(int(attempts), int(fence), int(lease_until))
        for job_id, _, _, lease_until, attempts, fence, *_ in rows
        if job_id
    }
    for request_id in request_ids:
        if event := events.get(request_id):
            yield Item(request_id, event.entity_id, "claim", claims.pop(event.entity_id, UNKNOWN), lease_ms)
    for job_id, claim in claims.items():
        yield Item("", job_id, "claim", claim, lease_ms)


def _decode_complete(record: Record, events: Events) -> Iterator[Item]:
    job_id, outcome, *_ = record.arguments
    result = "idempotent" if record.succeeded and b"idempotent" in record.reply else record.result
    yield Item(record.request_id, job_id, outcome, result, fence=record.fence)


def _decode_release(record: Record, events: Events) -> Iterator[Item]:
    job_id, delay_ms, *_ = *record.arguments, 0  # the delay is optional
    yield Item(record.request_id, job_id, "release", record.result, int(delay_ms), record.fence)


def _decode_renew(record: Record, events: Events) -> Iterator[Item]:
    job_id, lease_ms, *_ = record.arguments
    at_ms = None
    if record.succeeded:
        lease_until, *_ = record.reply
        at_ms = int(lease_until) - int(lease_ms)
    yield Item("", job_id, "renew", record.result, int(lease_ms), record.fence, at_ms=at_ms)


def _decode_get(record: Record, events: Events) -> Iterator[Item]:
    _, job_id, *_ = record.arguments
    result = record.result
    if record.succeeded:
        _, row, *_ = record.reply
        _, _, _, _, _, state, _, _, attempts, _, _, _, _, changed_at, *_ = row
        result = (state.decode(), int(attempts or 0), int(changed_at))
    yield Item("", job_id, "read", result)


def _decode_cancel(record: Record, events: Events) -> Iterator[Item]:
    job_id, *_ = record.arguments
    yield Item(record.request_id or job_id, job_id, "cancel", record.result)


def _decode_lane_create(record: Record, events: Events) -> Iterator[Item]:
    lane_id, _, assignee, *_ = record.arguments
    yield Item(record.request_id, lane_id, "create", record.result, assignee)


def _decode_lane_update(record: Record, events: Events) -> Iterator[Item]:
    lane_id, state_or_decision, *_ = record.arguments
    yield Item(record.request_id, lane_id, record.script.removeprefix("lane_"), record.result, state_or_decision)


def _decode_lane_merge(record: Record, events: Events) -> Iterator[Item]:
    lane_id, outcome, commit, *_ = record.arguments
    yield Item(record.request_id, lane_id, "merge", record.result, (outcome, commit))


def _decode_lane_list(record: Record, events: Events) -> Iterator[Item]:
    for row in record.reply if record.succeeded else ():
        lane_id, _, _, state, review_state, merge_state, *_, changed_at = (field.decode() for field in row)
        yield Item("", lane_id, "read", (state, review_state, merge_state, int(changed_at)))


def _parse_batch_result(reply: bytes) -> str:
    code, is_error, _ = reply.decode().partition(" ")
    return code.lower() if is_error or code == "idempotent" else ACCEPTED


def _expand_request_id(record: Record, count: int) -> list[str]:
    """Return the request IDs of a batch's items. They are consecutive, and the call carries the last one."""
    prefix, _, last = record.request_id.rpartition(".")
    return [f"{prefix}.{number}" for number in range(int(last) - count + 1, int(last) + 1)]


def _split(fields: Sequence[Any], size: int) -> list[Sequence[Any]]:
    return [fields[start : start + size] for start in range(0, len(fields), size)]


DECODERS = {
    "job_create": _decode_create,
    "jobs_create": _decode_create_batch,
    "job_claim": _decode_claim,
    "jobs_turn": _decode_finish_and_claim,
    "job_complete": _decode_complete,
    "job_release": _decode_release,
    "job_renew": _decode_renew,
    "job_get": _decode_get,
    "job_cancel": _decode_cancel,
    "lane_create": _decode_lane_create,
    "lane_set_state": _decode_lane_update,
    "lane_review": _decode_lane_update,
    "lane_merge": _decode_lane_merge,
    "lane_list": _decode_lane_list,
}
