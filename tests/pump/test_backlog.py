"""Three `shampoo pump` processes work through a large backlog while they are restarted and killed."""

import asyncio
import json
import selectors
import signal
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

import psutil
import pytest
import redis

from shampoo_queue import Shampoo
from tests.pump.helpers import Producer
from tests.pump.sink import Request, Sink, status
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue
from tests.support.servers import wait_until

PER_HOST = 4  # the default
SIGNALS = [signal.SIGKILL, signal.SIGTERM, signal.SIGTERM] * 5
MAX_GROWTH_MIB = 10


def is_connected(writer: asyncio.StreamWriter) -> bool:
    """Ask the kernel whether the client still waits. A busy event loop may see the next request before a disconnect."""
    if writer.is_closing():
        return False
    with selectors.DefaultSelector() as selector:
        selector.register(writer.get_extra_info("socket"), selectors.EVENT_READ)
        return not selector.select(0)  # the request has been read, so only a disconnect makes the socket readable


class Host:
    """A receiver that counts simultaneous requests. Without ``seconds`` it accepts them and never responds."""

    def __init__(self, stack: ExitStack, jobs: int, seconds: float | None) -> None:
        self.jobs, self._seconds = jobs, seconds
        self.sink = stack.enter_context(Sink(keep_alive=seconds is not None))
        self.uri = self.sink.on("/", self._respond)
        self.peak = 0
        self._waiting: set[asyncio.StreamWriter] = set()

    async def _respond(self, request: Request, writer: asyncio.StreamWriter) -> None:
        self._waiting.add(writer)
        if len(self._waiting) > self.peak:
            self.peak = max(self.peak, sum(map(is_connected, self._waiting)))
        try:
            await asyncio.sleep(self._seconds or 3600)
        finally:
            self._waiting.remove(writer)
        await status(200)(request, writer)


class PumpProcess:
    """A pump with default limits, and a short lease and timeout so that the test ends soon."""

    def __init__(self, stack: ExitStack, queue: Queue, log: Path) -> None:
        self._log = log
        options = [
            "--as",
            "w",
            "--allow-network",
            "127.0.0.0/8",
            "--lease-seconds",
            "10",
            "--timeout",
            "5",
            "--grace-seconds",
            "1",
        ]
        with log.open("w") as stderr:
            self.process = subprocess.Popen([*PROGRAM, "pump", *options], env=Cli(queue).environment(), stderr=stderr)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def stop(self, number: signal.Signals) -> None:
        wait_until(lambda: "concurrency" in self._log.read_text(), "the startup line")
        self.process.send_signal(number)
        assert self.process.wait(60) == (0 if number == signal.SIGTERM else -number), self._log.read_text()[-2000:]

    def memory_mib(self) -> float:
        return float(psutil.Process(self.process.pid).memory_info().rss) / 2**20


@pytest.fixture
def queue(queue: Queue) -> Queue:
    """The audit after the test reads 20,000 jobs in one script, which can outlast the default timeout of 5 seconds."""
    route = queue.shampoo.transport.route
    pool = route.create_pool(route.node)
    pool.connection_kwargs["socket_timeout"] = 120
    queue.shampoo.close()
    queue.shampoo = Shampoo.connect(redis.Redis(connection_pool=pool), profile=queue.profile, operator="operator")
    return queue


@pytest.fixture
def stack(queue: Queue) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def create_jobs(producer: Producer, hosts: list[Host]) -> dict[str, Host]:
    targets = [host for host in hosts for _ in range(host.jobs)]
    Random(1).shuffle(targets)
    results = producer.client.create_many(
        {"kind": "delivery", "project": "p", "payload": json.dumps({"uri": host.uri, "body": "x" * 1000})}
        for host in targets
    )
    return {job.job_id: host for job, host in zip(results, targets, strict=True)}


def count_events(queue: Queue) -> dict[str, Counter[str]]:
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    after = None
    while page := queue.shampoo.history(after=after, limit=1000):
        for event in page:
            counts[event["entity_id"]][event["event"]] += 1
        after = page[-1]["id"]
    return counts


@pytest.mark.slow
def test_backlog_survives_restarts_kills_and_bad_hosts(
    queue: Queue, producer: Producer, stack: ExitStack, tmp_path: Path
) -> None:
    live = [*(Host(stack, 5000, 0.01) for _ in range(3)), Host(stack, 1000, 0.1)]
    hosts = [*live, Host(stack, 4000, None)]
    jobs = create_jobs(producer, hosts)
    assert len(jobs) == 20_000
    expected = {job_id for job_id, host in jobs.items() if host in live}

    def arrived() -> int:
        return sum(len(host.sink.requests) for host in live)

    def wait_for(count: int) -> None:
        while arrived() < count:
            assert survivor.process.poll() is None
            time.sleep(0.05)

    started = time.monotonic()
    # One pump is never restarted, or restarts would hide a leak.
    survivor, *others = (PumpProcess(stack, queue, tmp_path / f"{name}.log") for name in "abc")
    memory, progress = [], []
    for n, number in enumerate(SIGNALS):
        wait_for(1 + n * 800)
        progress.append(arrived())
        others[n % 2].stop(number)
        others[n % 2] = PumpProcess(stack, queue, tmp_path / f"{n}.log")
        memory.append(survivor.memory_mib())
    wait_for(len(expected))
    assert {producer.wait(job_id).state for job_id in expected} == {"completed"}
    memory.append(survivor.memory_mib())
    seconds = time.monotonic() - started
    for pump in (survivor, *others):
        pump.stop(signal.SIGTERM)

    received = Counter(request.job_id for host in hosts for request in host.sink.requests)
    events = count_events(queue)
    states = {job_id: producer.client.job(job_id) for job_id in jobs}
    unsent = Counter({job_id: job.attempts - received[job_id] for job_id, job in states.items()})
    sizes = Counter(events[job_id].total() for job_id in jobs)
    print(
        f"\n{len(expected & received.keys())} of {len(expected)} arrived in {seconds:.0f} s,"
        f" with {arrived() - len(expected)} duplicates; {len(hosts[-1].sink.requests)} requests to the dead host"
        f"\narrivals before each signal: {progress}"
        f"\npeak requests per host: {[host.peak for host in hosts]}"
        f"\nattempts without a request: {(+unsent).total()}, at most {max(unsent.values())} per job"
        f"\njobs by number of events: {dict(sorted(sizes.items()))}"
        f"\nMiB of the surviving pump: {[round(mib) for mib in memory]}"
    )
    assert expected <= received.keys()
    assert max(host.peak for host in hosts) == PER_HOST
    assert max(memory) - memory[2] < MAX_GROWTH_MIB
    for job_id, job in states.items():
        counts = events[job_id]
        assert received[job_id] or job.status not in ("exhausted", "failed")
        # Only a claim that died with its pump may cost an attempt without a request.
        claims = counts["job.claimed"] + counts["job.reclaimed"]
        orphaned = claims - sum(counts[f"job.{end}"] for end in ("completed", "failed", "released", "deferred"))
        assert unsent[job_id] <= orphaned <= SIGNALS.count(signal.SIGKILL), counts
    # Three events to create and group a job and two per request. Only the jobs held at a signal may have more.
    extra = [events[job_id].total() - 3 - 2 * received[job_id] for job_id in jobs]
    assert max(extra) <= 2 * len(SIGNALS)
    assert sum(extra) < len(jobs) / 2
