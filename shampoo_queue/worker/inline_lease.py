"""The lease of a job that an inline worker runs, which calls the queue directly."""

import time

from shampoo_queue.client import Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.contract.results import Progress
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.job import LeaseHandle, Lost
from shampoo_queue.worker.lease_handle import require_no_loop
from shampoo_queue.worker.log_buffer import LogBuffer


class InlineLeaseHandle(LeaseHandle):
    def __init__(self, client: Client, claim: JobClaimResult, handler: Handler) -> None:
        self._claim = claim
        self._client = client
        self._handler = handler
        self._started_at = time.monotonic()
        self._log = LogBuffer(claim)

    @property
    def client(self) -> Client:
        if self._handler.runs_in == "process":
            return super().client
        return self._client

    def elapsed_seconds(self) -> float:
        return time.monotonic() - self._started_at

    def is_overdue(self) -> bool:
        return self._handler.time_limit is not None and self.elapsed_seconds() >= self._handler.time_limit

    def find_problem(self) -> str:
        """Return why the queue no longer accepts this claim, or an empty string."""
        try:
            self._client.renew(self._claim)
        except ToolError as error:
            return error.message
        return ""

    def is_lost(self) -> bool:
        return self.is_overdue() or bool(self.find_problem())

    def report(self, progress: Progress) -> None:
        self._client.progress(self._claim, progress.fraction, progress.message)

    def write_log(self, data: bytes) -> None:
        self._log.write(data)

    def flush_log(self) -> None:
        while self._log.has_unsent:
            if self._log.send(self._client):
                return

    def check(self) -> None:
        require_no_loop(self._handler)
        self._raise_if_lost()

    async def acheck(self) -> None:
        self._raise_if_lost()

    def _raise_if_lost(self) -> None:
        if self.is_lost():
            raise Lost("this attempt has ended")
