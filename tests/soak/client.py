"""Be one client process of the soak: round after round in one role, until the end of standard input or a kill.

An order is a line of JSON: where the queue is, where the journal goes, a seed. Another line ends the round, and is
answered. What a role does at random comes from the seed; what comes of it also depends on everybody else.
"""

from __future__ import annotations

import asyncio
import gc
import heapq
import json
import logging
import os
import random
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from shampoo_queue.contract import LANE_STATES, JobClaimResult
from shampoo_queue.contract.errors import EngineError, ToolError
from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT, JobOutcome
from shampoo_queue.worker import Fail, Job, Release, Worker
from tests.soak.journal import Recorded

PROJECTS = ("p", "q")
KINDS = ("many", "one", "run")
STRANGER = "stranger"  # who is live, and covers none of the projects
BATCHES_AHEAD = 10  # that are created before a job of the first has to be over
LEASE = 1  # seconds, so that whoever is stopped or slow loses some
STUCK = 2.2  # seconds that a slow worker takes: longer than a lease


class Round:
    """One round of one process."""

    def __init__(self, order: dict[str, Any]) -> None:
        self.order = order
        self.dice = random.Random(order["seed"])
        self.stopped = threading.Event()
        self.shampoo = self._open()

    def _open(self) -> Recorded:
        """Open the queue; one that a fault keeps away for the moment is tried again.

        Some give a call up at once when its answer is lost, and never hear what became of it.
        """
        url, profile, journal = self.order["url"], self.order["profile"], Path(self.order["journal"])
        patience = self.dice.choice((0.0, 0.2, 20.0))
        while True:
            try:
                return Recorded.open(url, profile, journal, retry_seconds=patience)
            except EngineError:
                time.sleep(0.1)

    def goes_on(self, pause: float = 0.0) -> Iterator[None]:
        """Take turns until the round is over."""
        while not self.stopped.is_set():
            yield
            if pause:
                self.stopped.wait(self.dice.random() * 2 * pause)

    @contextmanager
    def bearing(self) -> Iterator[None]:
        """Let refusals pass, and wait a moment when the queue is away."""
        try:
            yield
        except ToolError as refusal:
            if refusal.code == "unavailable":
                self.stopped.wait(0.05)


# Conductors -----------------------------------------------------------------------------------------------------


def create(this: Round, who: str) -> None:
    """Create jobs, mostly many at a time; look at some of them, and interfere with their workers."""
    client, dice, recent = this.shampoo.client(who), this.dice, [""]
    awaited: deque[str] = deque()
    for _ in this.goes_on():
        with this.bearing():
            made = client.create_many([_job(this, dice) for _ in range(dice.randrange(20, 300))])
            fresh = [one.job_id for one in made if not isinstance(one, ToolError)]
            recent = [*recent[-200:], *dice.sample(fresh, min(20, len(fresh)))]
            awaited.extend(fresh[:1])
        for _ in range(dice.randrange(12)):
            with this.bearing():
                _interfere(client, dice, dice.choice(recent), this)
        if len(awaited) > BATCHES_AHEAD:
            with this.bearing(), suppress(TimeoutError):
                client.wait(awaited.popleft(), timeout=1)


def _job(this: Round, dice: random.Random) -> dict[str, Any]:
    job: dict[str, Any] = {"kind": dice.choice(KINDS), "project": dice.choice(PROJECTS), "payload": "x" * 20}
    if dice.random() < 0.05:
        job["delay_seconds"] = round(dice.random(), 3)
    if this.order["uri"] and dice.random() < 0.01:
        job |= {"kind": "delivery", "payload": json.dumps({"uri": this.order["uri"]})}
    return job


def _interfere(client: Any, dice: random.Random, job_id: str, this: Round) -> None:
    match dice.randrange(6):
        case 0:
            client.job_create(**{k: v for k, v in _job(this, dice).items() if k != "delay_seconds"})
        case 1:
            client.job_complete(job_id=job_id, outcome=dice.choice(("completed", "failed")))
        case 2:
            client.job_release(job_id=job_id)
        case _:
            client.job(job_id)


def review(this: Round, who: str) -> None:
    """Open lanes and move them, as one of several who see the same ones and do not ask each other."""
    client, dice = this.shampoo.client(who), this.dice
    quorum_id, assignee = this.order["quorum_id"], this.order["assignee"]
    for _ in this.goes_on(0.002):
        with this.bearing():
            lanes = client.lane_list(quorum_id=quorum_id, limit=6).lanes
            if len(lanes) < 6 or dice.random() < 0.1:
                client.lane_create(quorum_id=quorum_id, assignee_client_id=assignee)
                continue
            lane_id = dice.choice(lanes).lane_id
            match dice.randrange(5):
                case 0:
                    client.lane_set_state(lane_id=lane_id, state=dice.choice(LANE_STATES[1:4]))
                case 1 | 2:
                    decision = dice.choice(("submit", "approve", "request-changes"))
                    client.lane_review(lane_id=lane_id, decision=decision)
                case 3:
                    outcome = dice.choice(("merged", "conflicted", "skipped"))
                    client.lane_merge(lane_id=lane_id, outcome=outcome, result_commit="abc123")
                case _:
                    this.shampoo.client(assignee).lane_review(lane_id=lane_id, decision="submit")


# Workers --------------------------------------------------------------------------------------------------------


def turn(this: Round, who: str) -> None:
    """Work in batches; now and then end the same claims from two threads at once, each in its own way."""
    client, dice = this.shampoo.client(who), this.dice
    held: Sequence[JobClaimResult] = ()
    with ThreadPoolExecutor(2) as both:
        for _ in this.goes_on():
            endings = [_ending(dice, claim) for claim in held if dice.random() > 0.002]
            if held and dice.random() < 0.3:
                others = [_ending(dice, claim) for claim in held]
                acts: list[Callable[[], Any]] = [lambda: client.finish_many(endings)]  # noqa: B023 - awaited below
                acts.append(dice.choice((lambda: client.finish_many(others), lambda: client.renew_many(held[:10]))))  # noqa: B023
                for done in [both.submit(act) for act in acts]:
                    with this.bearing():
                        done.result()
                endings = []
            held = ()
            with this.bearing():
                _, held = client.finish_and_claim(
                    endings, MAX_JOBS_PER_SCRIPT, kind=dice.choice((None, "many", "many")), lease_seconds=LEASE
                )
            if not held:
                this.stopped.wait(0.02)


def _ending(dice: random.Random, claim: JobClaimResult) -> JobOutcome:
    if dice.random() < 0.9:
        return JobOutcome(claim, "completed")
    if dice.random() < 0.3:
        return JobOutcome(claim, "failed", reason="as it happens")
    return JobOutcome(claim, "released", delay_seconds=round(dice.random() * 0.5, 3))


def single(this: Round, who: str) -> None:
    """Work job by job, with what a fence is for: some are ended late, some twice, some by who holds them no more."""
    client, stranger, dice = this.shampoo.client(who), this.shampoo.client(STRANGER), this.dice
    late: list[tuple[float, int, JobClaimResult]] = []
    for number, _ in enumerate(this.goes_on()):
        with this.bearing():
            if late and late[0][0] < time.monotonic():
                _end(client, dice, heapq.heappop(late)[2])
            if dice.random() < 0.01:
                stranger.job_claim()
            claim = client.claim_wait(dice.choice((None, "one", "one")), lease_seconds=LEASE, timeout=0.5)
            if claim.claimed and dice.random() < 0.02:
                heapq.heappush(late, (time.monotonic() + dice.random() * STUCK, number, claim))
            elif claim.claimed:
                if dice.random() < 0.1:
                    client.renew(claim)
                _end(client, dice, claim)
                if dice.random() < 0.1:
                    _end(dice.choice((client, stranger)), dice, claim)


def _end(client: Any, dice: random.Random, claim: JobClaimResult) -> None:
    fence = claim.fence if dice.random() < 0.8 else None
    if dice.random() < 0.1:
        client.job_release(job_id=claim.job_id, fence=fence)
    else:
        client.job_complete(job_id=claim.job_id, outcome="completed", fence=fence)


def run(this: Round, who: str) -> None:
    """Be a worker as users write it."""
    worker, dice = Worker(grace_seconds=1), this.dice

    @worker.handles("run", lease_seconds=LEASE, concurrency=32, backoff=(0.1,))
    async def handle(job: Job) -> str:
        await asyncio.sleep(dice.random() * 0.01)
        if dice.random() < 0.02:
            raise dice.choice((Fail("as it happens"), Release(delay=0.1), ValueError()))
        return "done"

    _until_stopped(this, worker, lambda: worker.run(this.shampoo, who, signals=False))


def pump(this: Round, who: str) -> None:
    """Deliver to the soak's own receiver."""
    from shampoo_queue.pump import Pump, parse_networks

    made = Pump(allowed=parse_networks(["127.0.0.0/8"]), lease_seconds=2, backoff_seconds=(0.1,))
    _until_stopped(this, made.worker, lambda: made.run(this.shampoo, who, signals=False, grace_seconds=1))


def _until_stopped(this: Round, worker: Worker, work: Callable[[], object]) -> None:
    """Run a worker until the round is over; begin again when the queue was away at its start."""
    for _ in this.goes_on(0.1):
        threading.Thread(target=_stop_after, args=(this, worker), daemon=True).start()
        with this.bearing():
            work()


def _stop_after(this: Round, worker: Worker) -> None:
    this.stopped.wait()
    worker.stop()


ROLES: dict[str, Callable[[Round, str], None]] = {
    "create": create,
    "review": review,
    "turn": turn,
    "single": single,
    "run": run,
    "pump": pump,
}


def main(role: str, who: str) -> None:
    """Say that it is there, and take orders until there are no more."""
    print("null", flush=True)
    while line := sys.stdin.readline():
        this = Round(json.loads(line))
        ended: list[str] = []
        acting = threading.Thread(target=_act, args=(role, this, who, ended))
        acting.start()
        if not sys.stdin.readline():
            os._exit(0)  # whoever gave the orders is gone
        this.stopped.set()
        acting.join()
        this.shampoo.close()
        del this, acting
        gc.collect()  # a round makes all anew, and its memory is to tell of what is kept for ever alone
        print(json.dumps(ended), flush=True)


def _act(role: str, this: Round, who: str, ended: list[str]) -> None:
    """Play the role; whatever the library raises that is no refusal is a finding."""
    try:
        ROLES[role](this, who)
    except Exception as error:
        logging.getLogger(__name__).exception("%s ended early", role)
        ended.append(f"{role} ended with {type(error).__name__}: {error}")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
