"""Threads that create, claim and complete jobs while a test disturbs their server."""

import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, Self

from shampoo_queue import Client, Shampoo, admin
from shampoo_queue.contract.errors import JobAlreadyTerminal, JobNotClaimed, LeaseExpired, Unavailable
from shampoo_queue.operations.queries.history import Event
from tests.support.queue import Engine, Queue
from tests.support.servers import wait_until

LEASE_LOST = (LeaseExpired, JobNotClaimed, JobAlreadyTerminal)


class Load:
    """Background traffic from the principals of `add_principals`. Other options go to `Shampoo.connect`.

    Attributes:
        created: The IDs of the jobs whose creation was acknowledged.
        claims: The job ID and fence of each acknowledged claim.
        completed: The IDs of the jobs whose completion was acknowledged.
        errors: The exceptions that stopped a thread.
    """

    def __init__(
        self,
        url: str | None,
        profile: str,
        threads: int = 3,
        retry_seconds: float = 30,
        *,
        leases_may_expire: bool = False,
        **options: Any,
    ) -> None:
        self.created: list[str] = []
        self.claims: list[tuple[str, int]] = []
        self.completed: list[str] = []
        self.errors: list[Exception] = []
        self._options: dict[str, Any] = {"profile": profile, "retry_seconds": retry_seconds, **options}
        self._leases_may_expire = leases_may_expire
        self._rounds = [0] * threads
        self._stopping = self._aborted = False
        self._threads = [threading.Thread(target=self._run, args=(n, url), daemon=True) for n in range(threads)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        try:
            self.wait_for_progress()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, error: object = None, *_: object) -> None:
        self._stopping, self._aborted = True, error is not None
        for thread in self._threads:
            thread.join()

    def wait_for_progress(self, rounds: int = 5, timeout: float = 60) -> None:
        """Wait until every thread has finished ``rounds`` more rounds of create, claim and complete."""
        targets = [count + rounds for count in self._rounds]
        wait_until(
            lambda: bool(self.errors) or all(self._rounds[n] >= target for n, target in enumerate(targets)),
            "every thread makes progress",
            timeout,
        )
        assert not self.errors, self.errors

    def check(self, queue: Queue) -> None:
        """Assert that each acknowledged write is in the history once, and that no job had two owners."""
        assert not self.errors, self.errors
        history = full_history(queue)
        counts = Counter((event.event, event.entity_id) for event in history)
        assert all(counts["job.created", job_id] == 1 for job_id in self.created)
        assert all(counts["job.completed", job_id] == 1 for job_id in self.completed)
        assert self._leases_may_expire or all(counts["job.claimed", job_id] == 1 for job_id, _ in self.claims)
        recorded_claims = Counter((event.entity_id, event.fence) for event in history if event.event == "job.claimed")
        assert Counter(self.claims) <= recorded_claims
        assert len(set(self.completed)) == len(self.completed)
        created = set(self.created)
        check_ownership([event for event in history if event.entity_id in created])
        assert queue.problems() == []

    def drain_and_check(self, queue: Queue) -> None:
        """Complete the remaining jobs and `check`. The profile must hold exactly this load's jobs, all completed."""
        worker = queue.shampoo.client("w")
        while claim := worker.job_claim(kind="load"):
            worker.complete(claim)
        self.check(queue)
        history = full_history(queue)
        for name in ("job.created", "job.completed"):
            assert sorted(event.entity_id for event in history if event.event == name) == sorted(self.created), name
        assert admin.doctor(queue.shampoo) == []

    def _run(self, index: int, url: str | None) -> None:
        try:
            with Shampoo.connect(url, **self._options) as shampoo:
                conductor, worker = shampoo.client("c"), shampoo.client("w", holder=f"thread-{index}")
                while not self._stopping:
                    self._run_round(f"{index}/{self._rounds[index]}", conductor, worker)
                    self._rounds[index] += 1
        except Exception as error:
            self.errors.append(error)

    def _run_round(self, payload: str, conductor: Client, worker: Client) -> None:
        self.created.append(self._call(conductor.job_create, kind="load", project="p", payload=payload).job_id)
        claim = self._call(worker.job_claim, kind="load", lease_seconds=300)
        if not claim.fence:
            return
        self.claims.append((claim.job_id, claim.fence))
        try:
            self._call(worker.job_complete, job_id=claim.job_id, outcome="completed", fence=claim.fence)
            self.completed.append(claim.job_id)
        except LEASE_LOST:
            if not self._leases_may_expire:
                raise

    def _call[T](self, method: Callable[..., T], **arguments: Any) -> T:
        return method(**arguments)


class RetryingLoad(Load):
    """A load that handles `Unavailable` as an application should: it repeats the call with the same request ID."""

    def __init__(self, url: str | None, profile: str, threads: int = 3, **options: Any) -> None:
        super().__init__(url, profile, threads, retry_seconds=0.2, **options)
        self._messages: list[str] = []

    def wait_for_error(self, text: str) -> None:
        """Wait until another call fails with a message that contains ``text``."""
        start = len(self._messages)
        wait_until(
            lambda: bool(self.errors) or any(text in message for message in self._messages[start:]),
            f"a call fails with {text!r}",
        )
        assert not self.errors, self.errors

    def _call[T](self, method: Callable[..., T], **arguments: Any) -> T:
        while True:
            try:
                return method(**arguments)
            except Unavailable as error:
                if self._aborted or not error.retryable:
                    raise
                self._messages.append(error.message)
                arguments["request_id"] = error.request_id
                time.sleep(0.01)


def check_ownership(history: list[Event]) -> None:
    """Assert that each job's claims never overlap, that its fences increase, and that only its holder finishes it."""
    holders: dict[str, str] = {}
    fences: dict[str, int] = {}
    for event in history:
        job_id = event.entity_id
        if event.event == "job.claimed":
            assert job_id not in holders, event
            assert event["fence"] > fences.get(job_id, 0), event
            holders[job_id], fences[job_id] = event["holder"], event["fence"]
        elif event.event in ("job.reclaimed", "job.requeued"):
            del holders[job_id]
        elif event.event in ("job.released", "job.deferred", "job.completed"):
            assert event.holder == holders.pop(job_id), event


def full_history(queue: Queue) -> list[Event]:
    """Return all events, oldest first."""
    events: list[Event] = []
    while page := queue.shampoo.history(after=events[-1].id if events else None, limit=1000):
        events += page
    return events


def open_queue(url: str, profile: str | None = None) -> Queue:
    """Open a fresh profile at a URL, or the named one."""
    queue = Queue(Engine("private", url, lambda: None))
    if profile is not None:
        queue.shampoo.close()
        queue.profile = profile
        queue.shampoo = queue.connect()
    return queue


def add_principals(queue: Queue) -> None:
    """Register conductor ``c`` and worker ``w`` for project ``p``."""
    queue.principal("c", "p", conductor=True)
    queue.principal("w", "p")
