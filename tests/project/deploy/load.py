"""Threads that create, claim and complete jobs for as long as a test does something to their server."""

from __future__ import annotations

import threading
from collections import Counter
from typing import Any, Self

from shampoo_queue import Client, Shampoo
from shampoo_queue.contract.errors import Unavailable
from tests.support.queue import Engine, Queue
from tests.support.servers import wait_until


class Load:
    """So many threads, each with connections of its own, and what each call of theirs gave.

    ``created`` has every job, ``won`` every claim, ``ended`` every outcome; ``failed`` holds what a call raised, which
    ends its thread. A call rides ``patience`` seconds of a pause out; further options are those of `Shampoo.connect`.
    """

    def __init__(self, url: str, profile: str, threads: int = 3, patience: float = 30, **options: Any) -> None:
        self._options: dict[str, Any] = {"profile": profile, "retry_seconds": patience, **options}
        self.created: list[str] = []
        self.won: list[tuple[str, int]] = []
        self.ended: list[str] = []
        self.failed: list[BaseException] = []
        self._rounds: Counter[int] = Counter()
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(n, url)) for n in range(threads)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        self.go_on()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def go_on(self, rounds: int = 5, timeout: float = 30) -> None:
        """Wait until every thread has made some rounds more."""
        before = dict(self._rounds)
        wanted = [before.get(n, 0) + rounds for n in range(len(self._threads))]
        wait_until(
            lambda: bool(self.failed) or all(self._rounds[n] >= many for n, many in enumerate(wanted)),
            "every thread goes on",
            timeout,
        )
        assert not self.failed, self.failed

    def _run(self, number: int, url: str) -> None:
        try:
            with Shampoo.connect(url, **self._options) as shampoo:
                conductor, worker = shampoo.client("c"), shampoo.client("w", holder=f"thread-{number}")
                while not self._stopping.is_set():
                    self._round(f"{number}/{self._rounds[number]}", conductor, worker)
                    self._rounds[number] += 1
        except BaseException as error:
            self.failed.append(error)

    def _round(self, payload: str, conductor: Client, worker: Client) -> None:
        self.created.append(conductor.job_create(kind="load", project="p", payload=payload).job_id)
        claim = worker.job_claim(kind="load", lease_seconds=60)
        if claim.claimed and claim.fence:
            self.won.append((claim.job_id, claim.fence))
            worker.job_complete(job_id=claim.job_id, outcome="completed", fence=claim.fence)
            self.ended.append(claim.job_id)

    def refused(self) -> None:
        """Wait until every thread was refused for good, because the profile is paused."""
        for thread in self._threads:
            thread.join(30)
        assert len(self.failed) == len(self._threads)
        assert all(isinstance(error, Unavailable) and "paused" in str(error) for error in self.failed), self.failed
        self.failed.clear()

    def check(self, queue: Queue) -> None:
        """Hold what the calls gave against the history: nothing is lost, no job had two owners or two outcomes."""
        assert not self.failed, self.failed
        count = Counter((event["event"], event["entity_id"]) for event in every_event(queue))
        assert all(count["job.created", job_id] == 1 for job_id in self.created)
        assert len(self.won) == len({job_id for job_id, _ in self.won})
        assert all(count["job.claimed", job_id] == 1 for job_id, _ in self.won)
        assert all(count["job.completed", job_id] == 1 for job_id in self.ended)
        assert queue.problems() == []


def every_event(queue: Queue) -> list[dict[str, object]]:
    """Read the whole history."""
    events: list[dict[str, object]] = []
    while page := queue.shampoo.history(after=events[-1]["id"] if events else None, limit=1000):  # type: ignore[arg-type]
        events += [dict(event) for event in page]
    return events


def opened(url: str, profile: str | None = None) -> Queue:
    """Open a fresh profile behind a URL, or one that is there."""
    queue = Queue(Engine("own", url, lambda: None))
    if profile is not None:
        queue.shampoo.close()
        queue.profile = profile
        queue.shampoo = Shampoo.connect(url, profile=profile, operator="operator")
    return queue


def peopled(queue: Queue) -> None:
    """Register the conductor and the worker of a load."""
    queue.principal("c", "p", conductor=True)
    queue.principal("w", "p")
