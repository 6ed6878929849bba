"""Be a process under measurement: ``drain PLACES``, ``hold FORM``, ``turns`` or ``live``.

It says that it is ready, takes orders as lines of JSON on standard input, and answers in lines of JSON.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from asyncio import sleep
from collections import defaultdict
from contextlib import ExitStack
from importlib import import_module
from typing import Any

from benchmarks.contestants import KIND, PRODUCER, PROFILE, PROJECT, WORKER
from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.worker import Ended, Job, Worker

URL = os.environ.get("BENCH_URL", "redis://127.0.0.1:6379/0")
HOLD_SECONDS, HOLD_LEASE = 2.5, 3  # longer than a third of the lease, so that it is renewed
PLACES = 4  # of the workers that are no fleet's usual ones
BATCH = 20  # jobs of one turn
PACE = 0.02  # seconds between two jobs of a live profile
PATIENCE = 60.0  # seconds until the last live job must have ended
JOB: dict[str, Any] = {"kind": KIND, "project": PROJECT}


def answer(what: Any) -> None:
    print(json.dumps(what), flush=True)


def order() -> Any:
    return json.loads(sys.stdin.readline())


# One profile ----------------------------------------------------------------------------------------------------


def drain(places: int) -> None:
    """Work off a backlog with a handler that does nothing; tell when that was done and what it took of this process."""
    worker = Worker()

    @worker.handles(KIND, lease_seconds=60, concurrency=places)
    async def nothing(_: Job) -> None:
        pass

    with Shampoo.connect(URL, profile=PROFILE) as shampoo:
        answer("ready")
        order()
        began = time.process_time()
        stats = worker.run(shampoo, WORKER, burst=True, signals=False)
        answer({"jobs": stats.completed, "ended_at": time.monotonic(), "cpu_us": (time.process_time() - began) * 1e6})


async def hold_async(_: Job) -> None:
    await sleep(HOLD_SECONDS)


def hold(_: Job) -> None:
    time.sleep(HOLD_SECONDS)


def be_held(form: str) -> None:
    """Work with handlers that take longer than their first renewal, until this process is killed."""
    named = import_module("benchmarks.scale_side")  # where a process of a handler can find it
    worker = Worker()
    decorate = worker.handles(KIND, runs_in=form, lease_seconds=HOLD_LEASE, concurrency=PLACES)  # type: ignore[arg-type]
    decorate(named.hold_async if form == "async" else named.hold)
    with Shampoo.connect(URL, profile=PROFILE) as shampoo:
        answer("ready")
        worker.run(shampoo, WORKER)


# Many profiles --------------------------------------------------------------------------------------------------


def turns() -> None:
    """Create, claim and complete jobs by batches in the profiles of the first order, until the second."""
    answer("ready")
    profiles, stopping = order(), threading.Event()
    with ExitStack() as stack:
        opened = [stack.enter_context(Shampoo.connect(URL, profile=profile)) for profile in profiles]
        threads = [threading.Thread(target=_turn, args=(opened[n::PLACES], stopping)) for n in range(PLACES)]
        for thread in threads:
            thread.start()
        answer("begun")
        order()
        stopping.set()
        for thread in threads:
            thread.join()
    answer("done")


def _turn(opened: list[Shampoo], stopping: threading.Event) -> None:
    pairs = [(shampoo.client(PRODUCER), shampoo.client(WORKER)) for shampoo in opened]
    while pairs:
        for producer, worker in pairs:
            if stopping.is_set():
                return
            producer.create_many([JOB] * BATCH)
            worker.complete_many((claim, None) for claim in worker.claim_many(BATCH, kind=KIND, lease_seconds=600))


class Live:
    """A profile with a worker and a creator of their own, and what they were told: ``created`` and ``completed`` ids.

    ``refused`` counts by name what calls met that was no answer; whether such a job was created nobody here knows.
    """

    def __init__(self, shampoo: Shampoo) -> None:
        self.created: list[str] = []
        self.completed: list[str] = []
        self.refused: dict[str, int] = defaultdict(int)
        self.longest_ms = 0.0
        self._shampoo, self._worker = shampoo, Worker()
        self._worker.handles(KIND, runs_in="thread", lease_seconds=10, concurrency=2, backoff=(0.1,))(lambda _: None)
        self._worker.on_done(self._done)
        self._creating = True
        self._threads = [threading.Thread(target=run) for run in (self._work, self._create)]
        for thread in self._threads:
            thread.start()

    def stop_creating(self) -> None:
        self._creating = False
        self._threads[1].join()

    def stop(self) -> None:
        self._worker.stop()
        self._threads[0].join()

    def told(self) -> dict[str, Any]:
        return {
            "created": self.created,
            "completed": self.completed,
            "refused": self.refused,
            "longest_ms": round(self.longest_ms, 1),
        }

    def _done(self, job: Job, ended: Ended) -> None:
        if ended.outcome == "completed":
            self.completed.append(job.job_id)

    def _work(self) -> None:
        try:
            self._worker.run(self._shampoo, WORKER, signals=False)
        except ToolError as error:
            self.refused[f"worker: {error.code}"] += 1

    def _create(self) -> None:
        client = self._shampoo.client(PRODUCER)
        while self._creating:
            began = time.monotonic()
            try:
                self.created.append(client.job_create(**JOB).job_id)
            except ToolError as error:
                self.refused[error.code] += 1
            self.longest_ms = max(self.longest_ms, (time.monotonic() - began) * 1000)
            time.sleep(PACE)


def live() -> None:
    """Create and work off jobs in the profiles of the first order; after the second, end what there is and tell all."""
    answer("ready")
    profiles = order()
    with ExitStack() as stack:
        opened = [stack.enter_context(Shampoo.connect(URL, profile=profile)) for profile in profiles]
        alive = {profile: Live(shampoo) for profile, shampoo in zip(profiles, opened, strict=True)}
        answer("begun")
        order()
        for one in alive.values():
            one.stop_creating()
        until = time.monotonic() + PATIENCE
        while time.monotonic() < until and any(len(one.completed) < len(one.created) for one in alive.values()):
            time.sleep(0.05)
        for one in alive.values():
            one.stop()
        answer({profile: one.told() for profile, one in alive.items()})


def main() -> None:
    match sys.argv[1:]:
        case ["drain", places]:
            drain(int(places))
        case ["hold", form]:
            be_held(form)
        case ["turns"]:
            turns()
        case ["live"]:
            live()
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
