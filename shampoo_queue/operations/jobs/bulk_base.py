"""Split a bulk call into requests, which `bulk_script` sends to Redis, and `bulk_http` to a server."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from shampoo_queue.contract import JobClaimResult, JobRenewResult, limit
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import find_all
from shampoo_queue.operations.calls.tool_script import Fields
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.storage.protocol import Operation, split_chunks

MAX_JOBS_PER_SCRIPT = limit("chunk_jobs")

Item = tuple[int, Any]  # a position in the caller's input, and the encoded job, claim or outcome at that position


class Request:
    """The part of a bulk call that one script call or HTTP request handles, and its latest reply.

    Attributes:
        items: What it sends. A request that only claims has none.
        results: A result or error per item. Empty if the request failed as a whole.
        claims: The jobs that it claimed.
        cursor: Where another request can continue claiming, or None if nothing is left.
        error: Why it failed. After a durability timeout it has results and claims too.
        done: False until it is sent, and after a failure that sending it again may resolve.
    """

    def __init__(self, items: Sequence[Item]) -> None:
        self.items = items
        self.results: list[Any] = []
        self.claims: list[JobClaimResult] = []
        self.cursor: str | None = None
        self.error: ToolError | None = None
        self.done = False


class BulkCall[R: Request](ABC):
    """Builds and sends the requests for one list of items, and collects a result or error per item.

    `filters` are the validated arguments of `job_claim`.
    """

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._results: list[Any] = []

    @abstractmethod
    def create(self, jobs: Iterable[Any]) -> Operation[list[Any]]:
        """Create jobs. The dicts that describe them may be modified."""

    @abstractmethod
    def renew(
        self, claims: Iterable[JobClaimResult], lease_seconds: int | None
    ) -> Operation[list[JobRenewResult | ToolError]]:
        """Renew claims."""

    @abstractmethod
    def split_outcomes(self, outcomes: Iterable[JobOutcome]) -> list[list[Item]]:
        """Encode outcomes, and return the items of each request."""

    @abstractmethod
    def finish_request(self, items: Sequence[Item]) -> R:
        """Return a request that records outcomes."""

    @abstractmethod
    def claim_request(self, count: int, filters: Fields, cursor: str) -> R:
        """Return a request that claims up to `count` jobs."""

    @abstractmethod
    def finish_and_claim_request(self, items: Sequence[Item], count: int, filters: Fields, cursor: str = "") -> R:
        """Return a request that records outcomes, and then claims up to `count` jobs."""

    @abstractmethod
    def transmit(self, requests: Iterable[R]) -> Operation[list[R]]:
        """Send the requests that are not done, store each reply in its request, and return those requests."""

    def send(self, requests: Iterable[R], resume: Callable[[], Any] | None = None) -> Operation[list[Any]]:
        """Send the requests that are not done, and return the results of all items of the bulk call.

        Args:
            resume: Becomes the `resend` of a failed request's errors. By default, that sends the requests again.
        """
        sent = yield from self.transmit(requests)
        for request in sent:
            results = request.results or [request.error] * len(request.items)
            for (position, _value), result in zip(request.items, results, strict=True):
                self._results[position] = result
            if request.error or not request.done:
                for error in find_all([request.error, request.results], ToolError):
                    error.resend = resume or partial(self.send, sent)
        return self._results.copy()

    def _split(
        self, values: Iterable[Any], encode: Callable[[Any], Any], size_of: Callable[[Item], int]
    ) -> Iterator[list[Item]]:
        """Lazily encode values, and split them into one list of items per request.

        An invalid value is left out, and its error is stored as its result.
        """
        values = list(values)
        self._results = [None] * len(values)
        return split_chunks(self._encode_valid(values, encode), size_of, MAX_JOBS_PER_SCRIPT)

    def _encode_valid(self, values: Iterable[Any], encode: Callable[[Any], Any]) -> Iterator[Item]:
        for position, value in enumerate(values):
            try:
                yield position, encode(value)
            except ToolError as error:
                self._results[position] = error
