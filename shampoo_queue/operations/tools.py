"""Turn a tool call into a move and a script's reply into the contract's answer, without any I/O.

`Caller` holds who calls; its operations are generators that `wire` runs, blocking or on asyncio. The typed methods
in ``facade.py`` are generated on top of `Caller.call`.
"""

from __future__ import annotations

import hashlib
import itertools
import logging
import math
import os
import re
import secrets
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import orjson

from shampoo_queue import contract
from shampoo_queue.contract import BY_NAME, Meta, Tool, limit, made, safe_name, validate_arguments
from shampoo_queue.contract.errors import (
    CallError,
    InvalidArgument,
    NotDurable,
    ToolError,
    Unauthenticated,
    UnknownTool,
)
from shampoo_queue.contract.tokens import TokenCredential
from shampoo_queue.storage.codec import decode_text, decode_timestamp, format_timestamp
from shampoo_queue.storage.commands import DurableReply, Effect, Operation, ScriptCall, always_unchanged

log = logging.getLogger("shampoo_queue")

R = TypeVar("R", bound=contract.Result)

# An id of any other form names nothing, and is not sent: a key that can never exist stands for all of them.
_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
INVALID_ID = "-"

_REQUEST_ID = re.compile(r"[\x21-\x7e]{1,128}")
_LIBRARY_ID = re.compile(r"~([A-Za-z0-9_-]{12}\.\d{1,9})\.\d{1,15}")
_SHELVES = 4_096


class ToolResult(dict[str, Any]):
    """The contract's result object. What stands beside it is in ``meta``: fence, replayed, request_id, durability."""

    meta: Meta = Meta()


# Request ids ----------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Series:
    """The ids of one process: nothing of it is shared with a forked child, which begins a series of its own."""

    pid: int
    name: str
    numbering: threading.Lock
    last: int
    slots: Iterator[int]
    free: list[int]

    def number(self, moves: int) -> int:
        """Give the last of so many numbers in a row that are nobody else's."""
        with self.numbering:
            self.last += moves
            return self.last


@dataclass(frozen=True, slots=True)
class Taken:
    """A library id in use, the last of as many as its call has moves; its slot goes back when the outcome is known."""

    number: int
    moves: int
    slot: int
    series: _Series

    @property
    def request_id(self) -> str:
        return self.of_move(self.moves)

    def of_move(self, n: int) -> str:
        """Give the id of the nth move, counted from 1."""
        return f"~{self.series.name}.{self.slot}.{self.number - self.moves + n}"

    def slot_name(self) -> str:
        """Name the record in which the server remembers the call."""
        return f"{self.series.name}.{self.slot}"

    def give_back(self) -> None:
        self.series.free.append(self.slot)


class RequestIds:
    """The library's own request ids: ``~client.slot.number``, the number rising with every call.

    A slot serves one call at a time, so the server keeps one small record a slot, replaced by the next call: what
    it remembers is bounded by the calls in flight, not by the calls made. A call without an answer keeps its slot
    for good, so that its record cannot be replaced before its owner comes back to ask.
    """

    def __init__(self) -> None:
        self._series = self._begun()

    @staticmethod
    def _begun() -> _Series:
        return _Series(os.getpid(), secrets.token_urlsafe(9), threading.Lock(), 0, itertools.count(), [])

    def take(self, moves: int = 1) -> Taken:
        """Give fresh ids, one for each move of a call, in a free slot.

        Threads of a forked child may begin a series each; none shares one.
        """
        series = self._series
        if series.pid != os.getpid():
            series = self._series = self._begun()
        try:
            slot = series.free.pop()
        except IndexError:
            slot = next(series.slots)
        return Taken(series.number(moves), moves, slot, series)


def slot_of(request_id: str) -> str:
    """Name the record in which the server remembers an id."""
    own = _LIBRARY_ID.fullmatch(request_id)
    if own:
        return own[1]
    return f"ids-{int.from_bytes(hashlib.blake2b(request_id.encode(), digest_size=4).digest()) % _SHELVES:03x}"


def digest_of(*facts: Any) -> str:
    """Give a short digest that tells one call from another under the same request id."""
    return hashlib.blake2b(orjson.dumps(facts, option=orjson.OPT_SORT_KEYS), digest_size=12).hexdigest()


def check_request_id(request_id: Any) -> str:
    """Check a request id that the caller chose."""
    if isinstance(request_id, str) and _REQUEST_ID.fullmatch(request_id):
        return request_id
    raise InvalidArgument(f"request_id must be 1 to {limit('request_id')} visible ASCII characters")


def check_holder(holder: Any) -> str:
    """Check a holder's name."""
    if isinstance(holder, str) and len(holder) <= limit("project") and is_unicode(holder):
        return holder
    raise InvalidArgument(f"holder must be text of at most {limit('project')} characters")


def check_fence(fence: Any) -> str:
    """Check a fence, and spell it as the scripts compare it; empty when none was given."""
    if fence is None:
        return ""
    if isinstance(fence, int) and not isinstance(fence, bool) and -(10**18) < fence < 10**18:
        return str(fence)
    raise InvalidArgument("fence must be a whole number of at most 18 digits")


def is_unicode(text: str) -> bool:
    """Tell whether a text can be UTF-8: no lone surrogate."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def default_holder() -> str:
    """Name this process: host/pid."""
    return f"{socket.gethostname()[:100]}/{os.getpid()}"


# Moves and answers ----------------------------------------------------------------------------------------------


def new_id() -> str:
    """Make a random UUID (version 4), spelled as such."""
    digits = os.urandom(16).hex()
    variant = "89ab"[int(digits[16], 16) & 3]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"


def _id(value: str) -> str:
    return value if _UUID.fullmatch(value) else INVALID_ID


Given = Mapping[str, Any]
ScriptArgs = tuple[str, ...]
Read = Callable[[Given, list[Any]], dict[str, Any]]


@dataclass(frozen=True, slots=True)
class Spelling:
    """How one tool's arguments go into its script, and how the script's reply comes out."""

    arguments: Callable[[Given], ScriptArgs]
    answer: Read
    replayed: Callable[[list[Any]], bool]


def _last_is(word: bytes | str) -> Callable[[list[Any]], bool]:
    return lambda reply: decode_text(reply[-1]) == word


def _claim(given: Given, reply: list[Any]) -> dict[str, Any]:
    job_id, kind, payload, lease_until, attempts = map(decode_text, reply[:5])
    if not job_id:
        return {"claimed": False}
    return {
        "claimed": True,
        "job_id": job_id,
        "kind": kind,
        "payload": payload,
        "lease_until": format_timestamp(int(lease_until)),
        "attempts": int(attempts),
    }


def _complete(given: Given, reply: list[Any]) -> dict[str, Any]:
    answer = {"job_id": given["job_id"], "state": decode_text(reply[0])}
    return answer | {"idempotent": True} if len(reply) > 1 else answer


def creation_digest(*facts: str) -> str:
    """Give the digest of an entry's immutable facts that its creation event carries: 32 hex digits of SHA-256 over
    the JSON list of them. A job's are job_id, kind, lane_id, payload; a lane's lane_id, quorum_id, assignee, task_id,
    depends_on, repo, branch, base_ref, worktree; a quorum's quorum_id, project. The event names the project itself.
    """
    return hashlib.sha256(orjson.dumps(facts)).hexdigest()[:32]


def created_job(given: Given) -> ScriptArgs:
    job_id, kind, payload = new_id(), given["kind"], given.get("payload", "")
    lane_id = _id(given["lane_id"]) if "lane_id" in given else ""
    return (job_id, kind, payload, given.get("project", ""), lane_id, creation_digest(job_id, kind, lane_id, payload))


def _created_lane(given: Given) -> ScriptArgs:
    facts = (
        new_id(),
        _id(given["quorum_id"]),
        given.get("assignee_client_id", ""),
        given.get("task_id", ""),
        _id(given["depends_on"]) if "depends_on" in given else "",
        *(given.get(name, "") for name in ("repo", "branch", "base_ref", "worktree")),
    )
    return (*facts, creation_digest(*facts))


def _listed(given: Given) -> ScriptArgs:
    quorum, project, state = given.get("quorum_id"), given.get("project"), given.get("state")
    return (
        "" if quorum is None else "quorum_id",
        INVALID_ID if quorum is None else _id(quorum),
        "" if project is None else "project",
        (project or "") if len(project or "") <= limit("project") else "*",
        "" if state is None else "state",
        state if state in contract.LANE_STATES else "",
        str(given.get("limit", limit("list_default"))),
    )


def _lanes(given: Given, reply: list[Any]) -> dict[str, Any]:
    names = list(contract.LaneEntry.model_fields)
    lanes = [dict(zip(names, map(decode_text, lane), strict=True)) for lane in reply]
    for lane in lanes:
        lane |= {name: decode_timestamp(lane[name]) for name in ("created_at", "changed_at")}
    return {"lanes": lanes, "count": len(lanes)}


SPELLINGS: dict[str, Spelling] = {
    "job_claim": Spelling(
        lambda given: (given.get("kind", ""), str(given.get("lease_seconds", limit("lease_default")) * 1000)),
        _claim,
        lambda reply: decode_text(reply[6]) == "replay",
    ),
    "job_complete": Spelling(
        lambda given: (_id(given["job_id"]), given["outcome"], given.get("result_ref", "")),
        _complete,
        _last_is("idempotent"),
    ),
    "job_create": Spelling(
        created_job,
        lambda given, reply: {"job_id": decode_text(reply[0]), "state": "queued"},
        _last_is("replay"),
    ),
    "job_release": Spelling(
        lambda given: (_id(given["job_id"]),),
        lambda given, reply: {"job_id": given["job_id"], "state": "queued"},
        _last_is("replay"),
    ),
    "lane_create": Spelling(
        _created_lane,
        lambda given, reply: {"lane_id": decode_text(reply[0]), "project": decode_text(reply[1]), "state": "open"},
        lambda reply: len(reply) == 3,
    ),
    "lane_list": Spelling(_listed, _lanes, lambda reply: False),
    "lane_merge": Spelling(
        lambda given: (_id(given["lane_id"]), given["outcome"], given.get("result_commit", "")),
        lambda given, reply: {"lane_id": given["lane_id"], "merge_state": decode_text(reply[0])},
        _last_is("replay"),
    ),
    "lane_review": Spelling(
        lambda given: (_id(given["lane_id"]), given["decision"]),
        lambda given, reply: {"lane_id": given["lane_id"], "review_state": decode_text(reply[0])},
        _last_is("replay"),
    ),
    "lane_set_state": Spelling(
        lambda given: (
            _id(given["lane_id"]),
            given["state"] if given["state"] in contract.LANE_STATES else INVALID_ID,
        ),
        lambda given, reply: {"lane_id": given["lane_id"], "state": decode_text(reply[0])},
        _last_is("replay"),
    ),
}


def replayed(script: str, reply: list[Any]) -> bool:
    """Whether a tool's script answered from memory: what it tells of was written by an earlier call."""
    if script == "jobs_create":
        return any(answer and not _is_refusal(answer) for answer in reply)
    if script == "jobs_turn":
        return decode_text(reply[4]) == "replay" or b"idempotent" in reply[0]
    return script in SPELLINGS and SPELLINGS[script].replayed(reply)


def changed_nothing(script: str, reply: list[Any]) -> bool:
    """Whether a script tells of nothing written, now or by an earlier call: nothing found, or all refused."""
    if script == "job_claim":
        return not reply[0]
    if script == "jobs_create":
        return all(map(_is_refusal, reply))
    return script == "jobs_turn" and not reply[1] and all(map(_is_refusal, reply[0]))


def _classify(script: str, reply: list[Any]) -> Effect:
    if script == "job_wait" or changed_nothing(script, reply):
        return Effect.UNCHANGED
    return Effect.REPLAYED if replayed(script, reply) else Effect.WRITTEN


def _is_refusal(answer: bytes) -> bool:
    return b" " in answer


_AFTER = "after "  # begins what a claim says that could not see all, before the place where it ended


def _claimed(move: ScriptCall) -> Operation[Any]:
    """Carry a claim. One that found nothing in as much as one script looks at goes on from there."""
    arguments, aside, short = move.arguments, tuple[str, ...](), None
    while True:
        try:
            reply = yield move
        except NotDurable as error:
            reply, short = error.result, error
        aside += noted_as_damaged(reply[7])
        if short or not decode_text(reply[8]).startswith(_AFTER):
            break
        move.arguments = (*arguments, "", reply[8][len(_AFTER) :])
    reply[7] = " ".join(aside)
    if short:
        raise short
    return reply


def _carried(move: ScriptCall) -> Operation[Any]:
    return (yield from _claimed(move)) if move.script == "job_claim" else (yield move)


def answered(move: ScriptCall) -> Operation[Any]:
    """Carry a call under an id of the library's own, to an answer that is the last.

    Where an earlier try got none, a copy of it may still be on its way. If this answer left nothing to remember, that
    copy would be a call anew once it arrives: the server is told that the call is over.
    """
    try:
        reply = yield from _carried(move)
    except CallError as refusal:
        if not (refusal.outcome_unknown or isinstance(refusal, NotDurable | Unauthenticated)):
            yield from close(move)
        raise
    yield from close(move)
    return reply


def close(move: ScriptCall) -> Operation[None]:
    """Let no late copy of a call act, if there may be one. The answer counts, whether or not the server hears this."""
    if move.unanswered and move.arguments[3]:
        with suppress(CallError):
            yield ScriptCall("call_close", move.arguments[:6], move.request_id, classify=always_unchanged)


class Caller:
    """One principal, as one holder: the operations behind `Client` and `AsyncClient`.

    ``client_id`` may be a token that somebody presents: the server finds whose it is, in the same move.
    """

    def __init__(self, client_id: Any, holder: str | None = None, ids: RequestIds | None = None) -> None:
        self.client_id = client_id
        self._given_holder = None if holder is None else check_holder(holder)
        self._holder = (os.getpid(), default_holder() if holder is None else holder)
        self._ids = ids or RequestIds()

    @property
    def holder(self) -> str:
        """The process in whose name calls go out; a forked child has one of its own."""
        pid, holder = self._holder
        if pid != os.getpid():
            pid, given = os.getpid(), self._given_holder
            holder = default_holder() if given is None else f"{given[: limit('project') - 12]}+{pid}"
            self._holder = (pid, holder)
        return holder

    def call(
        self,
        tool: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        request_id: str | None = None,
        fence: int | None = None,
        holder: str | None = None,
        also: ScriptArgs = (),
    ) -> Operation[ToolResult]:
        """Call a tool by name: a plain dict in, the contract's result object out.

        ``None`` beside the arguments means not given. Raises `ToolError`, always with ``request_id``: for
        `Unavailable` with ``outcome_unknown``, repeat the call under that id to learn what became of it.
        """
        # ``also`` is what the library alone may tell a tool's script: a delay, a reason.
        taken = self._ids.take() if request_id is None else None
        known_as = taken.request_id if taken else request_id
        slot = taken.slot_name() if taken else None
        try:
            answer = yield from self._called(
                tool, {} if arguments is None else arguments, known_as, slot, fence, holder, also
            )
        except ToolError as error:
            if taken and not error.outcome_unknown and not isinstance(error, NotDurable):
                taken.give_back()
            error.request_id = known_as if isinstance(known_as, str) else None
            raise
        if taken:
            taken.give_back()
        return answer

    def typed(
        self,
        result: type[R],
        tool: str,
        arguments: Mapping[str, Any],
        *,
        request_id: str | None = None,
        fence: int | None = None,
        also: ScriptArgs = (),
    ) -> Operation[R]:
        """Call a tool and give its typed result."""
        try:
            answer = yield from self.call(tool, arguments, request_id=request_id, fence=fence, also=also)
        except NotDurable as short:
            short.result = _typed(result, short.result)
            raise
        return _typed(result, answer)

    def take_ids(self, moves: int) -> Taken:
        """Take request ids for a call of so many moves; they are given back by the taker."""
        return self._ids.take(moves)

    def many(self, script: str, taken: Taken, digest: str, arguments: ScriptArgs) -> ScriptCall:
        """Spell a call of many moves, under request ids that were taken for them."""
        beside = (self._known(), self.holder, taken.request_id, taken.slot_name(), digest, "")
        return ScriptCall(script, (*beside, *arguments), taken.request_id, classify=partial(_classify, script))

    def digest(self, tool: str, given: Given, *also: str) -> str:
        """Give the digest under which a call of a tool without a fence is remembered."""
        return digest_of(tool, self.holder, "", _normal(BY_NAME[tool], given), *also)

    def run_script(self, script: str, *arguments: str, fence: int | None = None) -> Operation[Any]:
        """Run a script that is no tool's in the principal's name. It needs no request id: a repeat does no harm."""
        beside = (self._known(), self.holder, "", "", "", check_fence(fence))
        return (yield ScriptCall(script, (*beside, *arguments), classify=partial(_classify, script)))

    def _known(self) -> str:
        """Give the client_id, unless no principal can have it; or a token as the piece `token` reads it."""
        if isinstance(self.client_id, TokenCredential):
            return str(self.client_id)
        if not isinstance(self.client_id, str) or len(self.client_id) > limit("project"):
            raise Unauthenticated
        if self.client_id.startswith("\0"):
            raise Unauthenticated
        if not is_unicode(self.client_id):
            raise Unauthenticated
        return self.client_id

    def _called(
        self, name: Any, arguments: Any, request_id: Any, slot: str | None, fence: Any, holder: Any, also: ScriptArgs
    ) -> Operation[ToolResult]:
        tool = BY_NAME.get(name) if isinstance(name, str) else None
        if tool is None:
            raise UnknownTool(f"there is no tool {safe_name(name)}")
        if not isinstance(arguments, Mapping):
            raise InvalidArgument("arguments must be an object")
        given = validate_arguments(tool, arguments).provided()
        own = slot is not None
        slot = slot or slot_of(check_request_id(request_id))
        fence = check_fence(fence)
        holder = self.holder if holder is None else check_holder(holder)
        client_id = self._known()
        digest = digest_of(tool.name, holder, fence, _normal(tool, given), *also) if tool.writes else ""
        known_as = (request_id, slot, digest) if tool.writes else ("", "", "")
        arguments = (client_id, holder, *known_as, fence, *SPELLINGS[tool.name].arguments(given), *also)
        move = ScriptCall(tool.name, arguments, request_id, classify=partial(_classify, tool.name))
        try:
            reply = yield from (answered(move) if own else _carried(move))
        except NotDurable as short:
            short.result = _answer(tool, given, request_id, short.result)
            raise
        return _answer(tool, given, request_id, reply)


def _answer(tool: Tool, given: Given, request_id: str, reply: list[Any]) -> ToolResult:
    spelling = SPELLINGS[tool.name]
    answer = ToolResult(spelling.answer(given, reply))
    won = tool.name == "job_claim" and answer["claimed"]
    aside = tuple(decode_text(reply[7]).split()) if tool.name == "job_claim" else ()
    answer.meta = Meta(
        request_id,
        int(reply[5]) if won else None,
        spelling.replayed(reply),
        aside,
        given.get("lease_seconds", limit("lease_default")) if won else None,
        not won or decode_text(reply[8]) == "more",
        reply.durability if isinstance(reply, DurableReply) else "memory",
    )
    return answer


def _typed(result: type[R], answer: ToolResult) -> R:
    if result is not contract.LaneListResult:
        return made(result, answer.meta, **answer)
    found = result.model_validate(answer)  # it holds other models
    found._meta = answer.meta
    return found


def noted_as_damaged(ids: bytes | str) -> tuple[str, ...]:
    """Take note of the jobs that a claim set aside, given as ids between blanks."""
    aside = tuple(decode_text(ids).split())
    for job_id in aside:
        log.warning("job %s was edited beyond use; a claim set it aside (see `shampoo job show`)", job_id)
    return aside


def _normal(tool: Tool, given: Given) -> dict[str, Any]:
    """Fill in the defaults that make two spellings of one call the same call."""
    if tool.name == "job_claim":
        return {"lease_seconds": limit("lease_default"), **given}
    return dict(given)


# What the library alone can say -----------------------------------------------------------------------------------


def milliseconds(delay_seconds: Any) -> str:
    """Spell a delay; a part of a millisecond counts as a whole one."""
    most = limit("delay")
    number_ = isinstance(delay_seconds, int | float) and not isinstance(delay_seconds, bool)
    if not number_ or not 0 <= delay_seconds <= most:
        raise InvalidArgument(f"delay_seconds must be a number from 0 to {most:,}")
    return str(math.ceil(delay_seconds * 1000))


def fence_of(claim: Any) -> int:
    """Give the number of the acquisition that a claim is."""
    fence = claim.fence if isinstance(claim, contract.JobClaimResult) else None
    if fence is None:
        raise InvalidArgument("this claim holds no job")
    return fence


def short_reason(reason: Any) -> str:
    """Make any text fit to be kept: cut, and without what cannot be UTF-8."""
    return ("" if reason is None else str(reason))[: limit("reason")].encode("utf-8", "replace").decode()
