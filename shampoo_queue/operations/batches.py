"""Many moves of one caller in few scripts: creating, claiming and ending in batches.

Each job of a batch is a move of its own all the same: with its own checks, event, fence and request id, and an answer
or an error in its place. One script makes at most 25 jobs, or ends 25 and claims 25.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from itertools import chain
from typing import Any, Literal, TypeVar

from shampoo_queue.contract import (
    BY_NAME,
    JobClaimResult,
    JobCompleteResult,
    JobCreateResult,
    JobReleaseResult,
    Meta,
    Result,
    limit,
    made,
    validate_arguments,
)
from shampoo_queue.contract.errors import (
    InvalidArgument,
    NotDurable,
    ShampooError,
    ToolError,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.contract.script_errors import parse_script_error
from shampoo_queue.operations.tools import (
    INVALID_ID,
    Caller,
    ScriptArgs,
    Taken,
    _id,
    close,
    created_job,
    fence_of,
    milliseconds,
    noted_as_damaged,
    short_reason,
)
from shampoo_queue.storage.codec import decode_text, format_timestamp
from shampoo_queue.storage.commands import DurableReply, Operation, ScriptCall, Stream, encoded_size, split_batches

R = TypeVar("R", bound=Result)

MAX_JOBS_PER_SCRIPT = 25  # jobs that are made, ended or claimed, so that no script holds the server up for long
_PARTS_OF_A_CLAIM = 6
_CLAIM, _COMPLETE, _CREATE = BY_NAME["job_claim"], BY_NAME["job_complete"], BY_NAME["job_create"]


@dataclass(frozen=True, slots=True)
class JobOutcome:
    """How the holder of a claim lets go of it: ``completed``, ``failed``, or ``released`` for another attempt.

    ``result_ref`` goes with the first two, ``reason`` with the last two, ``delay_seconds`` with the last.
    """

    claim: JobClaimResult
    outcome: Literal["completed", "failed", "released"]
    result_ref: str | None = None
    reason: str = ""
    delay_seconds: float = 0.0


@dataclass(slots=True)
class _Batch:
    """One script's worth: its items' places among all, its move, and the request ids that it holds."""

    places: Sequence[int]
    move: ScriptCall
    taken: Taken
    wanted: _Wanted | None = None
    said: Any = None  # what the script answered, if it did
    error: ToolError | None = None  # in its place, or beside it
    durability: str = "memory"

    def hear(self, reply: Any) -> bool:
        """Take the reply, or the error that came instead; tell whether it is the last, or its owner may ask again."""
        if isinstance(reply, ToolError):
            self.said, self.error = (reply.result, reply) if isinstance(reply, NotDurable) else (None, reply)
        elif isinstance(reply, ShampooError):
            return False  # it is raised when all were heard
        else:
            self.said, self.error = reply, None
            self.durability = reply.durability if isinstance(reply, DurableReply) else "memory"
        return self.error is None or not (self.error.outcome_unknown or isinstance(self.error, NotDurable))

    def outcome(self, n: int, answers: Sequence[bytes], result: type[R], **fields: Any) -> R | ToolError:
        """Give the result of the nth move, counted from 0, or the error that it met."""
        known_as = self.taken.of_move(n + 1)
        if self.said is None:
            return self._error(known_as)
        answer = answers[n]
        if answer == b"idempotent":
            fields["idempotent"] = True
        elif b" " in answer:
            refused = parse_script_error(self.move.script, decode_text(answer), known_as)
            assert isinstance(refused, ToolError)
            return refused
        meta = Meta(known_as, replayed=answer != b"", durability=self.durability)
        found = made(result, meta, **fields)
        if self.error is None:
            return found
        short = self._error(known_as)
        assert isinstance(short, NotDurable)
        short.result = found
        return short

    def claims(self) -> tuple[list[JobClaimResult], bool]:
        """Give the claims that were won, and whether there may be more."""
        if self.said is None or self.wanted is None:
            return [], False
        _, flat, damaged, more, replayed = self.said
        aside, more, replayed = noted_as_damaged(damaged), more == b"more", replayed == b"replay"
        won: list[JobClaimResult] = []
        last_until, lease_until = b"", ""
        for at in range(0, len(flat), _PARTS_OF_A_CLAIM):
            job_id, kind, payload, until, attempts, fence = flat[at : at + _PARTS_OF_A_CLAIM]
            if until != last_until:
                last_until, lease_until = until, format_timestamp(int(until))
            known_as = self.taken.of_move(len(self.places) + len(won) + 1)
            left = more or at + _PARTS_OF_A_CLAIM < len(flat)
            won.append(
                made(
                    JobClaimResult,
                    Meta(known_as, int(fence), replayed, aside, self.wanted.lease_seconds, left, self.durability),
                    claimed=True,
                    job_id=decode_text(job_id),
                    kind=decode_text(kind),
                    payload=decode_text(payload),
                    lease_until=lease_until,
                    attempts=int(attempts),
                )
            )
            aside = ()
        return won, more and bool(won)

    def error_of_claims(self) -> ToolError:
        """Give the error that came instead of claims, by the request id of the first one."""
        return self._error(self.taken.of_move(len(self.places) + 1))

    def _error(self, known_as: str) -> ToolError:
        assert self.error is not None
        error = copy(self.error)
        error.request_id = known_as
        if isinstance(error, Unavailable):
            error.call = self
        return error


class BatchOperations:
    """The operations behind a client's methods that take many jobs at a time."""

    together = MAX_JOBS_PER_SCRIPT

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    def create_many(self, jobs: Iterable[Mapping[str, Any]]) -> Operation[list[JobCreateResult | ToolError]]:
        """Create jobs, each given by the arguments of ``job_create`` and, if wanted, ``delay_seconds``.

        Gives in order each job's result, or the error that it alone met. When the outcome is unknown, ``job_create``
        can be asked again by the ``request_id`` of each, in their order. `RequestIdReused` then tells of one that was
        refused, and not made.
        """
        # One that cannot be given, or read, must stop the call before the first is sent.
        jobs = [dict(job) if isinstance(job, Mapping) else job for job in jobs]
        answers: dict[int, JobCreateResult | ToolError] = {}
        spelled: dict[int, ScriptArgs] = {}
        batches: list[_Batch] = []

        def sound() -> Iterator[int]:
            for place, job in enumerate(jobs):
                try:
                    spelled[place] = self._to_create(job)
                except ToolError as error:
                    answers[place] = error
                else:
                    yield place

        def moves() -> Iterator[ScriptCall]:
            for places in split_batches(sound(), lambda place: encoded_size(spelled[place]), self.together):
                batches.append(self._batch("jobs_create", None, places, spelled, 0))
                yield batches[-1].move

        yield from _hear(batches, (yield Stream(moves())))
        for batch in batches:
            for n, place in enumerate(batch.places):
                job_id = (batch.said and decode_text(batch.said[n])) or spelled[place][0]
                answers[place] = batch.outcome(n, batch.said, JobCreateResult, job_id=job_id, state="queued")
        return [answers[n] for n in range(len(jobs))]

    def _to_create(self, job: Any) -> ScriptArgs:
        if not isinstance(job, Mapping):
            raise InvalidArgument("a job must be an object of arguments")
        delay = "0"
        if "delay_seconds" in job:
            delay = milliseconds(job["delay_seconds"])
            job = {name: value for name, value in job.items() if name != "delay_seconds"}
        given = validate_arguments(_CREATE, job).provided()
        also = () if delay == "0" else (delay,)
        return (*created_job(given), delay, self._caller.digest("job_create", given, *also))

    def claim_many(
        self, count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> Operation[list[JobClaimResult]]:
        """Claim up to ``count`` jobs, each under a lease and a fence of its own.

        Raises as ``job_claim`` when no claim succeeded. A claim that was not as safe in time as was asked is given all
        the same; its ``durability`` tells. The leases begin at about the same time: claim no more than
        can be worked on at once.
        """
        _check_count(count, 10_000)
        wanted = _Wanted.read(kind, lease_seconds)
        won: list[JobClaimResult] = []
        more = True
        while more and len(won) < count:
            batch = self._batch("jobs_turn", wanted, (), {}, min(self.together, count - len(won)))
            yield from _send([batch])
            if batch.said is None and not won:
                raise batch.error_of_claims()
            fresh, more = batch.claims()
            won += fresh
        return won

    def finish_many(
        self, endings: Iterable[JobOutcome]
    ) -> Operation[list[JobCompleteResult | JobReleaseResult | ToolError]]:
        """Let go of claims; give in order the result of each, or the error that it alone met."""
        ended, _ = yield from self.finish_and_claim(endings, 0)
        return ended

    def complete_many(
        self, done: Iterable[tuple[JobClaimResult, str | None]]
    ) -> Operation[list[JobCompleteResult | ToolError]]:
        """Complete claims, each with its ``result_ref``; give in order the result of each, or the error that it met."""
        ended, _ = yield from self._turn(done, _to_complete, _Wanted.read(None, None), 0)
        return ended

    def finish_and_claim(
        self, endings: Iterable[JobOutcome], count: int, *, kind: str | None = None, lease_seconds: int | None = None
    ) -> Operation[tuple[list[JobCompleteResult | JobReleaseResult | ToolError], list[JobClaimResult]]]:
        """Let go of claims and claim up to ``count`` jobs, at most 25, in their place: in one round trip.

        Gives as `finish_many` and `claim_many`. Raises as ``job_claim`` only where there is nothing to end: else the
        endings tell what went wrong, and there are no claims.
        """
        _check_count(count, MAX_JOBS_PER_SCRIPT)
        return (yield from self._turn(endings, _to_end, _Wanted.read(kind, lease_seconds), count))

    def _turn(
        self, endings: Iterable[Any], spell: Callable[[Any], ScriptArgs], wanted: _Wanted, count: int
    ) -> Operation[tuple[list[Any], list[JobClaimResult]]]:
        answers: dict[int, Any] = {}
        spelled: dict[int, ScriptArgs] = {}
        place = -1
        for place, ending in enumerate(endings):
            try:
                spelled[place] = spell(ending)
            except ToolError as error:
                answers[place] = error
        parts = list(split_batches(spelled, lambda place: encoded_size(spelled[place]), self.together)) or (
            [[]] if count else []
        )
        batches = [
            self._batch("jobs_turn", wanted, places, spelled, count if n == len(parts) else 0)
            for n, places in enumerate(parts, 1)
        ]
        yield from _send(batches)
        claims: list[JobClaimResult] = []
        for batch in batches:
            if batch.said is None and not batch.places:
                raise batch.error_of_claims()
            said = batch.said and batch.said[0]
            for n, place_ in enumerate(batch.places):
                job_id, outcome = spelled[place_][:2]
                answers[place_] = (
                    batch.outcome(n, said, JobReleaseResult, job_id=job_id, state="queued")
                    if outcome == "released"
                    else batch.outcome(n, said, JobCompleteResult, job_id=job_id, state=outcome)
                )
            claims += batch.claims()[0]
        return [answers[n] for n in range(place + 1)], claims

    def _batch(
        self, script: str, wanted: _Wanted | None, places: Sequence[int], spelled: Mapping[int, ScriptArgs], claims: int
    ) -> _Batch:
        """Make one script's move; it has a request id for each of its items and claims."""
        taken = self._caller.take_ids(len(places) + claims)
        items = tuple(chain.from_iterable(spelled[place] for place in places))
        counted = (*wanted.spelled, str(claims)) if wanted else ()
        digest = self._caller.digest("job_claim", wanted.given) if wanted and claims else INVALID_ID
        return _Batch(places, self._caller.many(script, taken, digest, counted + items), taken, wanted)


def recover_claims(error: Unavailable) -> Operation[list[JobClaimResult]]:
    """Send a call of many claims that got no answer once more, as it was; give those that are live.

    The server must still remember it: see the limit ``replay_library``. Raises as ``job_claim``.
    """
    batch: _Batch = error.call
    yield from _send([batch])
    if batch.said is None:
        raise batch.error_of_claims()
    return batch.claims()[0]


def _send(batches: list[_Batch]) -> Operation[None]:
    if batches:
        yield from _hear(batches, (yield [batch.move for batch in batches]))


def _hear(batches: list[_Batch], replies: list[Any]) -> Operation[None]:
    """Let each batch take its reply; raise what is no refusal when all have theirs."""
    for batch in [batch for batch, reply in zip(batches, replies, strict=True) if batch.hear(reply)]:
        if not isinstance(batch.error, Unauthenticated):  # for whom nothing is ever written
            yield from close(batch.move)
        batch.taken.give_back()
    for reply in replies:
        if isinstance(reply, ShampooError) and not isinstance(reply, ToolError):
            raise reply


@dataclass(frozen=True, slots=True)
class _Wanted:
    """What is claimed: jobs of a kind, or of any, and for how long."""

    given: Mapping[str, Any]
    lease_seconds: int

    @classmethod
    def read(cls, kind: Any, lease_seconds: Any) -> _Wanted:
        given = validate_arguments(_CLAIM, {"kind": kind, "lease_seconds": lease_seconds}).provided()
        return cls(given, given.get("lease_seconds", limit("lease_default")))

    @property
    def spelled(self) -> ScriptArgs:
        return (self.given.get("kind", ""), str(self.lease_seconds * 1000))


def _check_count(count: Any, most: int) -> None:
    if not isinstance(count, int) or isinstance(count, bool) or not 0 <= count <= most:
        raise InvalidArgument(f"count must be a whole number from 0 to {most:,}")


def _to_end(ending: Any) -> ScriptArgs:
    if not isinstance(ending, JobOutcome):
        raise InvalidArgument("endings must be Ending objects")
    claim, outcome = ending.claim, ending.outcome
    fence = str(fence_of(claim))
    if outcome == "released":
        also = ("", short_reason(ending.reason), milliseconds(ending.delay_seconds))
    else:
        if ending.result_ref is not None or outcome not in ("completed", "failed"):
            validate_arguments(_COMPLETE, {"job_id": "", "outcome": outcome, "result_ref": ending.result_ref})
        also = (ending.result_ref or "", short_reason(ending.reason) if outcome == "failed" else "", "0")
    return (_id(claim.job_id), outcome, fence, *also)


def _to_complete(pair: Any) -> ScriptArgs:
    if not isinstance(pair, Sequence) or len(pair) != 2:
        raise InvalidArgument("what is done must be pairs of a claim and its result_ref")
    return _to_end(JobOutcome(pair[0], "completed", pair[1]))
