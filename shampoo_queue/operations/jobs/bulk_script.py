"""Bulk calls for a caller with access to Redis. Each request is a script call, and they share a pipeline."""

import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from typing import Any, ClassVar

from shampoo_queue.contract import JobClaimResult, JobCreateResult, JobRenewResult, Meta, limit
from shampoo_queue.contract.errors import Internal, ShampooError, ToolError, Unavailable, parse_script_error
from shampoo_queue.operations.calls.arguments import ScriptArgs
from shampoo_queue.operations.calls.caller import Caller, CallHeader, settle_call
from shampoo_queue.operations.calls.request_ids import ForwardedRequestIds, call_digest, is_final
from shampoo_queue.operations.calls.tool_script import Fields, Reply, decode_meta, gather
from shampoo_queue.operations.jobs.bulk_base import BulkCall, Item, Request
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.jobs.claims import renew
from shampoo_queue.operations.jobs.creation import decode_created, encode_job
from shampoo_queue.operations.jobs.leases import decode_claims
from shampoo_queue.operations.jobs.outcomes import NO_CLAIM, FinishResult, JobOutcome, decode_outcomes, encode_outcome
from shampoo_queue.storage.protocol import Operation, ScriptCall, Stream

# In a chunk's size, each byte of options counts this many times. A chunk within the `chunk_bytes` limit is then also
# within the smaller `chunk_options` limit.
_OPTIONS_WEIGHT = limit("chunk_bytes") // limit("chunk_options") + 1
_REPLACED = frozenset({"failed", "waiting"})  # the statuses of an outcome in whose place another was recorded


class ScriptRequest(Request, ABC):
    """A call of a script that takes many items, and replies with a status for each."""

    script: ClassVar[str]

    def __init__(self, caller: Caller, items: Sequence[Item]) -> None:
        super().__init__(items)
        self._caller = caller
        self._unsettled = False  # whether an earlier attempt may have been applied

    def encode_origin(self) -> ScriptArgs:
        """Return the arguments after the `CallHeader` that say how the call was sent, which its digest leaves out."""
        return ()

    def encode_leading(self) -> ScriptArgs:
        """Return the other script arguments before the items."""
        return ()

    @abstractmethod
    def build_results(self, statuses: list[str], meta: Meta) -> list[Any]:
        """Return a result per item. Those of rejected items are then replaced by their errors."""

    def prepare_call(self) -> ScriptCall:
        """Return the script call. It keeps its request ID for as long as an earlier attempt may have been applied."""
        caller = self._caller
        if not self._unsettled:
            self._reservation = caller.request_ids.reserve()
        reservation = self._reservation
        leading = self.encode_leading()
        # Use the argument counts as the digest. Hashing the arguments is not needed, because the client reuses a
        # request ID only to resend the same call. If someone forges an ID, the counts still keep the server from
        # replaying the result of a bulk call of another size, which we could not decode.
        digest = f"batch.{len(leading)}.{len(self.items)}"
        header = CallHeader(caller.identity, caller.holder, reservation.request_id, reservation.slot, digest)
        item_arguments = itertools.chain.from_iterable([encoded for _position, encoded in self.items])
        arguments = (*header, *self.encode_origin(), *leading, *item_arguments)
        self._call: ScriptCall = ScriptCall(self.script, arguments, header.request_id)
        self._call.unanswered = self._unsettled
        self._unsettled = True
        return self._call

    def receive(self, reply: Reply | ShampooError) -> Operation[None]:
        """Store the script's reply, or the error that the whole call failed with."""
        self.error = None
        self.results = []
        self.claims = []
        if isinstance(reply, ToolError):
            self.error = reply
            reply = reply.result  # `NotDurable` carries the script's reply
        if isinstance(reply, ShampooError):
            raise reply
        self.done = not isinstance(self.error, (Unavailable, Internal))
        self._unsettled = self.error is not None and not is_final(self.error)
        if reply:
            self._decode(reply)
        return settle_call(self._call, self._reservation, self.error)

    def _decode(self, reply: Reply) -> None:
        if not self.items:
            return
        statuses = reply[1].decode().split(",")
        meta = decode_meta(reply, self._call.request_id)
        self.results = self.build_results(statuses, meta)
        for index, status in enumerate(statuses):
            if status[0] == "!":
                self.results[index] = parse_script_error(self.script, status[1:], meta.request_id)
            elif self.error:
                not_durable = copy(self.error)
                not_durable.result = self.results[index]
                self.results[index] = not_durable


class CreateRequest(ScriptRequest):
    """Creates jobs."""

    script = "job_create"

    def encode_origin(self) -> ScriptArgs:
        return (str(self._reservation.age_ms), "")

    def build_results(self, statuses: list[str], meta: Meta) -> list[JobCreateResult]:
        return decode_created(statuses, meta)


class FinishAndClaimRequest(ScriptRequest):
    """Records outcomes, and then claims by a `ClaimSpec`. Either part can be missing.

    Attributes:
        poll_seconds: If it registered `waiter`, how long that may wait before it claims again.
        suspects_due_seconds: See `ClaimReply`.
    """

    script = "finish_and_claim"

    def __init__(
        self,
        caller: Caller,
        items: Sequence[Item],
        spec: ClaimSpec | None = None,
        cursor: str = "",
        waiter: str | None = None,
    ) -> None:
        super().__init__(caller, items)
        self._spec = spec
        self._start_cursor = cursor
        self._waiter = waiter
        self.poll_seconds: float | None = None
        self.suspects_due_seconds = 0.0

    def encode_leading(self) -> ScriptArgs:
        if self._spec is None:
            return NO_CLAIM
        return self._spec.encode(self._waiter, self._start_cursor)

    def build_results(self, statuses: list[str], meta: Meta) -> list[FinishResult]:
        outcomes = [encoded[:2] for _position, encoded in self.items]
        return decode_outcomes(outcomes, statuses, meta)

    def _decode(self, reply: Reply) -> None:
        super()._decode(reply)
        if self._spec:
            decoded = decode_claims(reply, self._call.request_id, self._spec)
            self.claims, self.cursor, self.poll_seconds, self.suspects_due_seconds = decoded


class WorkerRequest(FinishAndClaimRequest):
    """A worker's call, which saves time by returning None for each outcome that was recorded as requested.

    It builds a result only for a release that failed the job instead, and for an outcome that became a wait.
    """

    def build_results(self, statuses: list[str], meta: Meta) -> list[Any]:
        if _REPLACED.isdisjoint(statuses):
            return [None] * len(statuses)
        results = super().build_results(statuses, meta)
        return [result if status in _REPLACED else None for result, status in zip(results, statuses, strict=True)]


class ScriptBulkCall(BulkCall[ScriptRequest]):
    """A bulk call that is sent to Redis."""

    def create(self, jobs: Iterable[Any]) -> Operation[list[Any]]:
        trace = self._caller.enqueue_hooks.export_context()
        seed_id = _seed_forwarded_jobs(self._caller)
        return self.create_encoded(jobs, lambda job: encode_job(job, trace, seed_id))

    def create_encoded[J](self, jobs: Iterable[J], encode: Callable[[J], ScriptArgs]) -> Operation[list[Any]]:
        """Create jobs, each from the script arguments that `encode` returns for it."""
        parts = self._split(jobs, encode, _measure_job)
        # Lazy, so that Redis creates the first jobs while the next are encoded.
        return self.send(CreateRequest(self._caller, items) for items in parts)

    def renew(
        self, claims: Iterable[JobClaimResult], lease_seconds: int | None
    ) -> Operation[list[JobRenewResult | ToolError]]:
        return gather(renew(self._caller, claim, lease_seconds=lease_seconds) for claim in claims)

    def split_outcomes(self, outcomes: Iterable[JobOutcome]) -> list[list[Item]]:
        return list(self._split(outcomes, encode_outcome, _measure_outcome))

    def finish_request(self, items: Sequence[Item]) -> ScriptRequest:
        return FinishAndClaimRequest(self._caller, items)

    def claim_request(self, count: int, filters: Fields, cursor: str) -> ScriptRequest:
        return self.finish_and_claim_request((), count, filters, cursor)

    def finish_and_claim_request(
        self, items: Sequence[Item], count: int, filters: Fields, cursor: str = ""
    ) -> ScriptRequest:
        spec = ClaimSpec.for_kind(count, filters.get("kind"), filters["lease_seconds"])
        return FinishAndClaimRequest(self._caller, items, spec, cursor)

    def transmit(self, requests: Iterable[ScriptRequest]) -> Operation[list[ScriptRequest]]:
        sent: list[ScriptRequest] = []

        def prepare_calls() -> Iterator[ScriptCall]:
            for request in requests:
                if not request.done:
                    sent.append(request)
                    yield request.prepare_call()

        if requests:
            replies = yield Stream(prepare_calls())
            for request, reply in zip(sent, replies, strict=True):
                yield from request.receive(reply)
        return sent


def _seed_forwarded_jobs(caller: Caller) -> Callable[[Fields], str] | None:
    """On a server, return a function that gives a request's jobs the same IDs whenever the client sends it.

    A direct caller needs none, because it resends the jobs that it has encoded.
    """
    ids = caller.request_ids
    if not isinstance(ids, ForwardedRequestIds):
        return None
    positions = itertools.count()
    return lambda job: caller.seed_id(ids.request_id, call_digest(next(positions), job))


def _measure_job(item: Item) -> int:
    _position, (_job_id, _project, _kind, payload, options) = item
    payload_bytes = len(payload) if payload.isascii() else len(payload.encode())
    return payload_bytes + _OPTIONS_WEIGHT * len(options.encode())


def _measure_outcome(item: Item) -> int:
    _position, (_job_id, _outcome, _fence, result_ref, options) = item
    return len((result_ref + options).encode())
