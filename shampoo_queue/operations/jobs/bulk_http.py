"""Bulk calls for a caller with only a token. Each request asks a server to run one chunk in one script call."""

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import partial
from typing import Any

from shampoo_queue.contract import JobClaimResult, JobRenewResult
from shampoo_queue.contract.errors import RequestRejected, ToolError, Unavailable
from shampoo_queue.operations.calls.arguments import encode_payload
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import RemoteRequest, dump_json
from shampoo_queue.operations.calls.tool_script import Fields
from shampoo_queue.operations.jobs.bulk_base import BulkCall, Item, Request
from shampoo_queue.operations.jobs.creation import encode_job, pop_options, simplify_options
from shampoo_queue.operations.jobs.leases import require_fence
from shampoo_queue.operations.jobs.outcomes import JobOutcome, simplify_outcome
from shampoo_queue.storage.protocol import Operation

Build = Callable[[Sequence[Item]], "HttpRequest"]


class HttpRequest(Request):
    """A request whose reply is a result or error per item.

    If a proxy rejects it, its halves are sent instead, until only the items that are to blame have the error.

    Args:
        build: Returns the request for some of the items.
    """

    def __init__(self, items: Sequence[Item], remote: RemoteRequest, build: Build | None = None) -> None:
        super().__init__(items)
        self._remote = remote
        self._build = build
        self._halves: list[HttpRequest] = []

    @property
    def met_outage(self) -> bool:
        """Whether the queue was unavailable when the request ended. `NotDurable` does not count."""
        if self.error:
            return type(self.error) is Unavailable
        return bool(self.results) and type(self.results[-1]) is Unavailable

    def send(self) -> Operation[None]:
        """Have the server run the request, and store its reply or error."""
        self._clear()
        try:
            reply = yield from self._remote.send()
        except ToolError as error:
            if isinstance(error, RequestRejected) and len(self.items) > 1 and not error.outcome_unknown:
                yield from self._send_halves()
                return
            self.error = error
            reply = error.result
        self.done = self._remote.done
        if reply:
            self._store(reply)

    def _send_halves(self) -> Operation[None]:
        if self._build and not self._halves:
            middle = len(self.items) // 2
            self._halves = [self._build(self.items[:middle]), self._build(self.items[middle:])]
        yield from _transmit(self._halves)
        self._join_halves()

    def _join_halves(self) -> None:
        for half in self._halves:
            self.results += half.results or [half.error] * len(half.items)
        self.done = all(half.done for half in self._halves)
        if self.done:
            # The halves never claim jobs. Set the cursor to the start, so that a caller that wants jobs claims them
            # in another request.
            self.cursor = ""

    def skip(self) -> None:
        """Fail the request without sending it."""
        self._clear()
        if self._halves:
            for half in self._halves:
                if not half.done:
                    half.skip()
            self._join_halves()
            return
        reason = "not sent, because an earlier part of the bulk call failed"
        self.error = Unavailable(reason, outcome_unknown=self._remote.outcome_unknown)

    def _clear(self) -> None:
        self.error = None
        self.results = []
        self.claims = []
        self.cursor = None

    def _store(self, reply: Any) -> None:
        self.results = reply


class ClaimRequest(HttpRequest):
    """A request whose reply is a list of claims."""

    def __init__(self, caller: Caller, count: int, filters: Fields) -> None:
        super().__init__((), RemoteRequest(caller, "batch.claim.v1", count=count, **filters))
        self._count = count

    def _store(self, reply: Any) -> None:
        self.claims = reply
        # If we got all the jobs that we asked for, set a cursor to show that there may be more. The server returns
        # fewer jobs only if nothing is left to claim.
        if len(self.claims) == self._count:
            self.cursor = ""


class FinishAndClaimRequest(HttpRequest):
    """A request whose reply is a pair: the results of its outcomes, and its claims."""

    def __init__(self, caller: Caller, items: Sequence[Item], count: int, filters: Fields, build: Build) -> None:
        remote = RemoteRequest(caller, "batch.finish_and_claim.v1", outcomes=_values(items), count=count, **filters)
        super().__init__(items, remote, build)

    def _store(self, reply: Any) -> None:
        self.results, self.claims = reply


class HttpBulkCall(BulkCall[HttpRequest]):
    """A bulk call that is sent to `shampoo serve`. Claim cursors are not sent, because the server does the paging."""

    def create(self, jobs: Iterable[Any]) -> Operation[list[Any]]:
        parts = self._split(jobs, _simplify_job, _measure)
        return self.send([self._request("batch.create.v1", "new_jobs", items) for items in parts])

    def renew(
        self, claims: Iterable[JobClaimResult], lease_seconds: int | None
    ) -> Operation[list[JobRenewResult | ToolError]]:
        parts = self._split(claims, _check_claim, _measure)
        build = partial(self._request, "batch.renew.v1", "claims", lease_seconds=lease_seconds)
        return self.send([build(items) for items in parts])

    def split_outcomes(self, outcomes: Iterable[JobOutcome]) -> list[list[Item]]:
        return list(self._split(outcomes, simplify_outcome, _measure_outcome))

    def finish_request(self, items: Sequence[Item]) -> HttpRequest:
        return self._request("batch.finish.v1", "outcomes", items)

    def claim_request(self, count: int, filters: Fields, _cursor: str) -> HttpRequest:
        return ClaimRequest(self._caller, count, filters)

    def finish_and_claim_request(
        self, items: Sequence[Item], count: int, filters: Fields, _cursor: str = ""
    ) -> HttpRequest:
        return FinishAndClaimRequest(self._caller, items, count, filters, self.finish_request)

    def transmit(self, requests: Iterable[HttpRequest]) -> Operation[list[HttpRequest]]:
        return _transmit(requests)

    def _request(self, operation: str, parameter: str, items: Sequence[Item], **others: Any) -> HttpRequest:
        remote = RemoteRequest(self._caller, operation, **{parameter: _values(items)}, **others)
        return HttpRequest(items, remote, partial(self._request, operation, parameter, **others))


def _transmit(requests: Iterable[HttpRequest]) -> Operation[list[HttpRequest]]:
    unfinished = [request for request in requests if not request.done]
    unavailable = False
    for request in unfinished:
        # After an outage, fail the remaining requests without sending them. Otherwise each would retry until its
        # own deadline.
        if unavailable:
            request.skip()
        else:
            yield from request.send()
            unavailable = request.met_outage
    return unfinished


def _values(items: Sequence[Item]) -> list[Any]:
    return [value for _position, value in items]


def _measure(item: Item) -> int:
    _position, value = item
    return len(dump_json(value))


def _measure_outcome(item: tuple[int, JobOutcome]) -> int:
    _position, outcome = item
    if outcome.result_json or outcome.error:
        return _measure(item)
    return 0  # The other fields are small, and measuring is costly.


def _simplify_job(job: Any) -> Fields:
    """Validate a job, and return it as JSON values."""
    encode_job(copy(job))
    simplified = {**job, "payload": encode_payload(job.get("payload"))}
    options = pop_options(simplified)
    return {**simplified, **simplify_options(options)}


def _check_claim(claim: JobClaimResult) -> JobClaimResult:
    require_fence(claim)
    return claim
