"""A load that outlasts whatever is done to its server, and what must hold of its jobs afterwards."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any, TypeVar

from shampoo_queue import Client
from shampoo_queue.contract.errors import JobAlreadyTerminal, JobNotClaimed, LeaseExpired, Unavailable
from shampoo_queue.operations.history import Event
from tests.project.deploy.load import Load
from tests.support.queue import Queue
from tests.support.servers import wait_until
from tests.system.faults.test_killed_workers import whole_history

T = TypeVar("T")
LOST = (LeaseExpired, JobNotClaimed, JobAlreadyTerminal)


class Stubborn(Load):
    """Make each call again, under the request id of its first try, until it is answered.

    ``unavailable`` counts the tries that were refused, by their words; ``lost`` the claims whose lease was over early.
    """

    def __init__(self, url: str, profile: str, threads: int = 3, patience: float = 0.2, **options: Any) -> None:
        super().__init__(url, profile, threads, patience, **options)
        self.unavailable: Counter[str] = Counter()
        self.lost = 0
        self._given_up = False

    def __exit__(self, error: object = None, *rest: object) -> None:
        self._given_up = error is not None
        super().__exit__(error, *rest)

    def meet(self, words: str) -> None:
        """Wait until one more call is refused in these words."""

        def met() -> int:
            return sum(count for message, count in list(self.unavailable.items()) if words in message)

        before = met()
        wait_until(lambda: bool(self.failed) or met() > before, f"a call hears {words!r}")
        assert not self.failed, self.failed

    def _round(self, payload: str, conductor: Client, worker: Client) -> None:
        job: dict[str, Any] = {"kind": "load", "project": "p", "payload": payload}
        self.created.append(self._answer(lambda id_: conductor.job_create(**job, request_id=id_)).job_id)
        claim = self._answer(lambda id_: worker.job_claim(kind="load", lease_seconds=60, request_id=id_))
        if not claim.claimed or not claim.fence:
            return
        self.won.append((claim.job_id, claim.fence))
        done = {"job_id": claim.job_id, "outcome": "completed"}
        try:
            self._answer(lambda id_: worker.job_complete(**done, fence=claim.fence, request_id=id_))
            self.ended.append(claim.job_id)
        except LOST:
            self.lost += 1

    def _answer(self, call: Callable[[str | None], T]) -> T:
        request_id = None
        while True:
            try:
                return call(request_id)
            except Unavailable as refusal:
                if self._given_up or not refusal.retryable:
                    raise
                self.unavailable[refusal.message] += 1
                request_id = refusal.request_id
                time.sleep(0.01)

    def check(self, queue: Queue) -> None:
        """Hold every job to one owner at a time, rising fences and one end; and each answer to what is stored."""
        assert not self.failed, self.failed
        stories: defaultdict[str, list[Event]] = defaultdict(list)
        for event in whole_history(queue):
            stories[event.entity_id].append(event)
        for job_id in self.created:
            check_ownership(stories[job_id])
        assert len(set(self.created)) == len(self.created)
        claims = [
            (event.entity_id, event.fence) for story in stories.values() for event in story if event.to == "claimed"
        ]
        assert len(set(self.won)) == len(self.won)
        assert set(self.won) <= set(claims)
        assert len(set(self.ended)) == len(self.ended)
        assert queue.problems() == []


def check_ownership(story: list[Event]) -> None:
    """A job has one owner at a time, each acquisition a higher fence, and one end, under the fence of its owner."""
    owner: str | None = None
    fence = 0
    for event in story:
        if event.event == "job.claimed":
            assert owner is None
            assert event.fence > fence
            owner, fence = event.holder, event.fence
        elif event.event == "job.reclaimed":
            assert owner is not None
            owner = None
        elif event.event in ("job.released", "job.completed"):
            assert event.holder == owner
            owner = None
    assert [event.event for event in story].count("job.completed") == 1
    assert story[-1].event == "job.completed"
