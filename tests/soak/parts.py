"""Take apart what one script was asked and heard: one part for each job or lane that it was about."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from shampoo_queue.storage.codec import decode_text
from tests.soak.journal import Made
from tests.soak.judge import ACCEPTED, UNKNOWN


class Event(NamedTuple):
    """What is needed of one accepted move's event."""

    number: int
    name: str
    entity_id: str
    actor: str
    at: int
    attempts: str
    fence: str
    request_id: str
    turn: int  # among the accepted moves of its entity


# What a call asked of one job or lane: the request id, the entity, what it does, what is given beside, the fence, and
# what it heard.
Part = tuple[str, str, str, Any, str, Any]


def _heard(reply: Any, last: Any = b"") -> Any:
    """Give what a single call heard: its refusal, that nobody knows, or that it was accepted or had been before."""
    if not isinstance(reply, list):
        return reply
    return "idempotent" if last == b"idempotent" else ACCEPTED


def _each(answer: bytes) -> str:
    """Give what one of many moves heard."""
    if b" " in answer:
        return decode_text(answer).partition(" ")[0].lower()
    return "idempotent" if answer == b"idempotent" else ACCEPTED


def _moved(said: Any, request_id: str, events: Mapping[str, Event]) -> Any:
    """An ending that finds itself made by its own first try is an accepted one."""
    return ACCEPTED if said == "idempotent" and request_id in events else said


def _job_create(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    asked = one.arguments
    yield asked[2], asked[6], "create", int(asked[12]) if len(asked) > 12 else 0, "", _heard(one.reply)


def _jobs_create(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    asked, reply = one.arguments, one.reply
    stem, last = _numbered(asked[2])
    count = (len(asked) - 6) // 8
    for n in range(count):
        at = 6 + 8 * n
        said = _each(reply[n]) if isinstance(reply, list) else reply
        yield f"{stem}{last - count + 1 + n}", asked[at], "create", int(asked[at + 6]), "", said


def _job_claim(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    request_id, reply = one.arguments[2], one.reply
    if isinstance(reply, list) and reply[0]:
        yield _claim(request_id, int(one.arguments[7]), reply)
    elif request_id in events:  # its answer never came, or no more when it was asked for again
        yield request_id, events[request_id].entity_id, "claim", int(one.arguments[7]), "", UNKNOWN
    elif reply is None:
        yield request_id, "", "claim", 0, "", UNKNOWN


def _claim(request_id: str, lease: int, facts: Sequence[Any]) -> Part:
    job_id, _, _, until, attempts, fence = facts[:6]
    return request_id, decode_text(job_id), "claim", lease, "", (int(attempts), int(fence), int(until))


def _jobs_turn(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    asked, reply = one.arguments, one.reply
    stem, last = _numbered(asked[2])
    lease, claims, endings = int(asked[7]), int(asked[8]), (len(asked) - 9) // 6
    first = last - claims - endings + 1
    answers, flat = reply[:2] if isinstance(reply, list) else ([reply] * endings, [])
    for n in range(endings):
        at, request_id = 9 + 6 * n, f"{stem}{first + n}"
        said = _each(answers[n]) if isinstance(reply, list) else reply
        job_id, outcome, fence, delay = asked[at], asked[at + 1], asked[at + 2], int(asked[at + 5])
        does = "release" if outcome == "released" else outcome
        yield request_id, job_id, does, delay, fence, _moved(said, request_id, events)
    won = {}
    for n in range(0, len(flat), 6):
        won[decode_text(flat[n])] = flat[n : n + 6]
    for n in range(first + endings, last + 1):
        if event := events.get(f"{stem}{n}"):
            facts = won.pop(event.entity_id, None)
            unheard = (event.request_id, event.entity_id, "claim", lease, "", UNKNOWN)
            yield _claim(event.request_id, lease, facts) if facts else unheard
    for facts in won.values():  # of which no event tells
        yield _claim("", lease, facts)


def _job_end(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    asked, reply = one.arguments, one.reply
    said = _heard(reply, reply[-1]) if isinstance(reply, list) else reply
    if one.script == "job_release":
        yield asked[2], asked[6], "release", int(asked[7]) if len(asked) > 7 else 0, asked[5], said
    else:
        yield asked[2], asked[6], asked[7], None, asked[5], _moved(said, asked[2], events)


def _job_renew(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    asked, reply = one.arguments, one.reply
    if isinstance(reply, list):
        until = int(reply[0])
        yield "-", asked[6], "renew", (until, until - int(asked[7])), asked[5], ACCEPTED
    else:
        yield "-", asked[6], "renew", None, asked[5], reply


def _job_get(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    reply = one.reply
    said = (decode_text(reply[3]), int(reply[4]), int(reply[8])) if isinstance(reply, list) else reply
    yield "-", one.arguments[6], "look", None, "", said


def _job_cancel(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    asked = one.arguments
    yield asked[2] or asked[6], asked[6], "cancel", None, "", _heard(one.reply)


def _lane_move(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    asked, said = one.arguments, _heard(one.reply)
    if one.script == "lane_create":
        yield asked[2], asked[6], "create", asked[8], "", said
    elif one.script == "lane_merge":
        yield asked[2], asked[6], "merge", (asked[7], asked[8]), "", said
    else:
        yield asked[2], asked[6], one.script.removeprefix("lane_").removeprefix("set_"), asked[7], "", said


def _lane_list(one: Made, events: Mapping[str, Event]) -> Iterator[Part]:
    for entry in one.reply if isinstance(one.reply, list) else ():
        lane_id, _, _, state, review, merge, *_, changed = map(decode_text, entry)
        yield "-", lane_id, "look", None, "", (state, review, merge, int(changed))


def _numbered(request_id: str) -> tuple[str, int]:
    """Split a library's request id before the number at its end; those of a batch are numbered in a row."""
    stem, dot, number = request_id.rpartition(".")
    return stem + dot, int(number)


PARTS = {
    "job_create": _job_create,
    "jobs_create": _jobs_create,
    "job_claim": _job_claim,
    "jobs_turn": _jobs_turn,
    "job_complete": _job_end,
    "job_release": _job_end,
    "job_renew": _job_renew,
    "job_get": _job_get,
    "job_cancel": _job_cancel,
    "lane_create": _lane_move,
    "lane_set_state": _lane_move,
    "lane_review": _lane_move,
    "lane_merge": _lane_move,
    "lane_list": _lane_list,
}
