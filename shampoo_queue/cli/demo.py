"""`shampoo demo`: hash files with several worker processes, kill one of them, and check the results."""

from __future__ import annotations

import hashlib
import json
import os
import signal
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext, suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from shampoo_queue import Event, Shampoo, ToolError, replay
from shampoo_queue.cli import demo_worker, render, streams
from shampoo_queue.cli.history import iter_events
from shampoo_queue.cli.options import Command, current
from shampoo_queue.cli.output import ExitStatus, progress
from shampoo_queue.cli.render import pluralize
from shampoo_queue.client.environment import DEFAULT_URL
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker import Fail, Job

PROJECT = "demo"
FINAL_EVENTS = ("job.completed", "job.failed")
MAX_FILES = 5_000
BATCH_SIZE = 100
POLL_SECONDS = 0.05
STALL_SECONDS = 30.0
SHUTDOWN_SECONDS = 10.0

Record = Mapping[str, Any]


@click.command(cls=Command)
@click.option("--folder", type=click.Path(file_okay=False, path_type=Path), help="Keep the queue's data here.")
@click.option("--workers", type=click.IntRange(min=2), default=4, show_default=True, help="Number of worker processes.")
def demo(folder: Path | None, workers: int) -> ExitStatus:
    """Run a self-checking demo.

    Worker processes hash the Python standard library. One is killed while it holds jobs, the others take over, and the
    results are checked.

    It uses a temporary server, unless --url or the environment names one. There it creates a new profile, which it
    leaves for you to inspect.
    """
    url = current().resolve_url()
    if folder and (current().url or current().url_file):
        raise click.UsageError("--folder cannot be combined with --url or --url-file.")
    if not folder and url.startswith("memory:"):
        raise ConfigurationError("the demo's processes cannot share an in-memory queue: use a server")
    files = list_source_files()
    profile = f"demo-{datetime.now():%Y%m%d-%H%M%S}-{os.urandom(3).hex()}"
    with (
        _defer_signals() as check_signals,
        nullcontext(folder) if folder else tempfile.TemporaryDirectory(prefix="shampoo-demo-") as directory,
    ):
        if folder or (url == DEFAULT_URL and current().url is None):
            url = f"embedded://{quote(str(Path(directory).absolute()))}"
        _print(f"Hashing {len(files):,} files with {workers} workers", "bold")
        with Shampoo.connect(url, profile=profile, durability="memory") as queue, closing(Fleet(url, profile)) as fleet:
            _print(f"Queue {queue.url}, profile {profile}", "dim")
            checks = Demo(queue, fleet, check_signals).run(files, workers)
    _print("")
    for description, violations in checks.items():
        if violations:
            more = f" and {len(violations) - 1:,} more" if len(violations) > 1 else ""
            _print(f"FAILED  {description}: see {violations[0]}{more}", "bold red")
        else:
            _print(f"ok      {description}", "green")
    return ExitStatus.FAILED if any(checks.values()) else ExitStatus.OK


def _print(line: str, style: str = "") -> None:
    render.show(render.line(line, style))


def list_source_files() -> list[Path]:
    """Return the standard library's source files, sorted."""
    files: list[Path] = []
    for directory, subdirectories, names in os.walk(sysconfig.get_path("stdlib")):
        subdirectories[:] = [name for name in subdirectories if name not in ("site-packages", "dist-packages")]
        files += [Path(directory, name) for name in names if name.endswith(".py")]
    return sorted(files)[:MAX_FILES]


@contextmanager
def _defer_signals() -> Iterator[Callable[[], None]]:
    """Yield a function that raises `KeyboardInterrupt` once SIGINT or SIGTERM has arrived.

    Raising from the signal handler could leak a subprocess that is just being started.
    """
    received: list[int] = []

    def check() -> None:
        if received:
            streams.log("interrupted: stopping the workers and the server")
            raise KeyboardInterrupt

    signals = (signal.SIGINT, signal.SIGTERM)
    previous = {number: signal.signal(number, lambda number, _: received.append(number)) for number in signals}
    try:
        yield check
        check()
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


class Fleet:
    """The worker processes.

    Each has its own process group, so Ctrl-C reaches only the demo. They share the demo's session, so the kernel sends
    SIGHUP to a worker that is suspended when the demo dies.
    """

    def __init__(self, url: str, profile: str) -> None:
        # -P keeps files in the user's directory from shadowing modules. The URL stays out of the process list.
        self._command = [sys.executable, "-P", "-m", demo_worker.__name__, profile]
        self._env = os.environ | {"SHAMPOO_URL": url, "SHAMPOO_URL_FILE": ""}
        self._workers: dict[subprocess.Popen[bytes], threading.Thread] = {}

    def start(self, client_id: str) -> subprocess.Popen[bytes]:
        """Start a worker that runs as `client_id`."""
        process = subprocess.Popen(
            [*self._command, client_id],
            env=self._env,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            process_group=0,
        )
        self._workers[process] = threading.Thread(target=self._relay_errors, args=(client_id, process), daemon=True)
        self._workers[process].start()
        return process

    def _relay_errors(self, client_id: str, process: subprocess.Popen[bytes]) -> None:
        assert process.stderr
        with process.stderr:
            for line in process.stderr:
                streams.log(f"{client_id}: {line.decode(errors='replace').rstrip()}")
        if process.wait() not in (0, -signal.SIGKILL):
            streams.log(f"{client_id} exited with status {process.returncode}")

    def is_alive(self) -> bool:
        """Return whether any worker is still running."""
        return any(process.poll() is None for process in self._workers)

    def close(self) -> None:
        """Stop all workers and wait for them."""
        for process in self._workers:
            assert process.stdin
            process.stdin.close()
        for process, relay in self._workers.items():
            try:
                process.wait(SHUTDOWN_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
            relay.join(SHUTDOWN_SECONDS)


@contextmanager
def suspend(process: subprocess.Popen[bytes]) -> Iterator[None]:
    """Suspend a process for the duration of the block."""
    process.send_signal(signal.SIGSTOP)
    with suppress(ChildProcessError):  # already exited
        os.waitpid(process.pid, os.WUNTRACED)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


class Demo:
    """One run of the demo, in an empty profile."""

    def __init__(self, queue: Shampoo, fleet: Fleet, check_signals: Callable[[], None]) -> None:
        self._queue = queue
        self._fleet = fleet
        self._check_signals = check_signals
        self._conductor = queue.client("conductor")
        self._paths: dict[str, Path] = {}  # by job id
        self._events: list[Event] = []
        self._finished = 0

    def run(self, files: list[Path], workers: int) -> dict[str, list[str]]:
        """Hash the files and return the outcome of `check_results`."""
        names = [f"worker-{number}" for number in range(1, workers + 1)]
        lane_id = self._open_lane(names)
        self._create_jobs(lane_id, files)
        *survivors, victim = names
        orphaned = self._kill_while_busy(victim)
        for name in survivors:
            self._fleet.start(name)
        finished = self._wait_for_jobs()

        stored: dict[str, Record] = {}
        expected = {}
        with progress() as report:
            for job_id, path in self._paths.items():
                self._check_signals()
                stored[job_id] = self._queue.ops.job(job_id) or {}
                expected[job_id] = _hash_directly(path)
                report("checking results", len(stored), len(files))
        if finished:
            self._merge_lane(lane_id, names[0], stored)
        stored[lane_id] = self._queue.ops.lane(lane_id) or {}
        self._read_events()
        return check_results(expected, stored, self._events, orphaned)

    def _open_lane(self, workers: list[str]) -> str:
        registry = self._queue.registry
        registry.add_principal("conductor", conductor=True, grants=[PROJECT])
        for name in workers:
            registry.add_principal(name, grants=[PROJECT])
        quorum_id = registry.open_quorum(PROJECT, ["conductor", *workers])
        lane_id = self._conductor.lane_create(quorum_id=quorum_id, assignee_client_id=workers[0]).lane_id
        self._conductor.lane_set_state(lane_id=lane_id, state="in_progress")
        return lane_id

    def _create_jobs(self, lane_id: str, files: list[Path]) -> None:
        started_at = time.monotonic()
        for start in range(0, len(files), BATCH_SIZE):
            self._check_signals()
            batch = files[start : start + BATCH_SIZE]
            jobs = [{"kind": demo_worker.KIND, "lane_id": lane_id, "payload": _build_payload(path)} for path in batch]
            for path, result in zip(batch, self._conductor.create_many(jobs), strict=True):
                if isinstance(result, ToolError):
                    raise result
                self._paths[result.job_id] = path
        _print(f"Created {len(files):,} jobs in lane {lane_id} in {time.monotonic() - started_at:.1f} s")

    def _read_events(self) -> list[Event]:
        """Fetch and return the events since the previous call."""
        events = list(iter_events(self._queue, after=self._events[-1].id if self._events else None))
        self._events += events
        self._finished += sum(event.event in FINAL_EVENTS for event in events)
        return events

    def _kill_while_busy(self, name: str) -> list[Record]:
        """Start a worker, suspend it repeatedly until it is caught with live leases, kill it and return its jobs."""
        process = self._fleet.start(name)
        deadline = time.monotonic() + STALL_SECONDS
        while time.monotonic() < deadline and self._finished < len(self._paths) and process.poll() is None:
            self._check_signals()
            time.sleep(0.002)
            with suspend(process):
                self._read_events()  # after this round trip, the server has run everything the worker sent
                claims = self._queue.ops.held_by("principal", name).claims
                if claims and all(claim["status"] == "claimed" for claim in claims):
                    process.kill()
                    process.wait()
                    _print(f"Killed {name} (pid {process.pid}) while it held {pluralize(len(claims), 'job')}", "yellow")
                    return list(claims)
        return []

    def _wait_for_jobs(self) -> bool:
        """Follow the history until every job has finished. Return False if the workers die or stall."""
        started_at = last_event_at = time.monotonic()
        with progress() as report:
            while self._finished < len(self._paths):
                self._check_signals()
                for event in self._read_events():
                    last_event_at = time.monotonic()
                    if event.event == "job.reclaimed":
                        _print(f"  lease expired: {event.actor} took over job {event.entity_id} from {event.reason}")
                report("hashing files", self._finished, len(self._paths))
                if not self._fleet.is_alive() or time.monotonic() - last_event_at > STALL_SECONDS:
                    _print("Giving up: the workers are not making progress", "bold red")
                    return False
                time.sleep(POLL_SECONDS)
        _print(f"Finished {self._finished:,} jobs in {time.monotonic() - started_at:.1f} s")
        return True

    def _merge_lane(self, lane_id: str, assignee: str, jobs: Mapping[str, Record]) -> None:
        """Take the lane through review, and merge it with a digest of all results as the commit."""
        digest = hashlib.sha256("".join(job["result_ref"] for job in jobs.values()).encode()).hexdigest()
        self._conductor.lane_set_state(lane_id=lane_id, state="done")
        self._queue.client(assignee).lane_review(lane_id=lane_id, decision="submit")
        self._conductor.lane_review(lane_id=lane_id, decision="approve")
        self._conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit=digest)
        _print(f"Lane submitted by {assignee}, approved and merged as {digest[:12]}")


def _build_payload(path: Path) -> str:
    return json.dumps({"path": str(path)})


def _hash_directly(path: Path) -> Record:
    """Run the handler without the queue, and return the fields that the job should end up with."""
    try:
        return {"state": "completed", "result_ref": demo_worker.hash_file(Job(payload=_build_payload(path)))}
    except Fail as failure:
        return {"state": "failed", "reason": failure.reason}


def check_results(
    expected: Mapping[str, Record], stored: Mapping[str, Record], events: list[Event], orphaned: list[Record]
) -> dict[str, list[str]]:
    """Return a description of each guarantee, mapped to the ids that violate it.

    Args:
        expected: The fields that each job should have, by id.
        stored: The job and lane records in the queue, by id.
        events: The complete history.
        orphaned: The jobs that the killed worker held.
    """
    replayed = replay(events)
    completions = Counter(event.entity_id for event in events if event.event in FINAL_EVENTS)
    takeovers = {(event.entity_id, event.reason) for event in events if event.event == "job.reclaimed"}
    stranded = [job["job_id"] for job in orphaned if (job["job_id"], job["owner"]) not in takeovers]

    def differs(entity_id: str, reference: Mapping[str, Record]) -> bool:
        return entity_id not in reference or not reference[entity_id].items() <= stored.get(entity_id, {}).items()

    return {
        f"all {len(expected):,} jobs finished exactly once": [job for job in expected if completions[job] != 1],
        "the stored digests match a sequential run": [job for job in expected if differs(job, expected)],
        f"replaying {len(events):,} events reproduces the stored state": [
            entity_id for entity_id in {**stored, **replayed} if differs(entity_id, replayed)
        ],
        "the killed worker's jobs were taken over": stranded if orphaned else ["the history (no worker was killed)"],
        "no job is still claimed": [job for job, record in stored.items() if record.get("state") == "claimed"],
    }
