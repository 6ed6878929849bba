"""`shampoo demo`: hash files with several worker processes, kill one of them, and check the results."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sysconfig
import tempfile
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click
from click.core import ParameterSource

from shampoo_queue import Event, Shampoo
from shampoo_queue.admin.checks.replay import replay
from shampoo_queue.cli.hosting.supervisor import Child
from shampoo_queue.cli.invocation import Command, ExitStatus, current
from shampoo_queue.cli.output import progress
from shampoo_queue.cli.render import pluralize, show_line
from shampoo_queue.cli.subcommands.demo.fleet import run_fleet
from shampoo_queue.cli.subcommands.demo.hashers import KIND, hash_file, run_worker
from shampoo_queue.cli.subcommands.reports.history import iter_events
from shampoo_queue.client.environment import DEFAULT_URL
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.util.signals import stop_on_signals
from shampoo_queue.worker import Fail, Job

PROJECT = "demo"
FINAL_EVENTS = ("job.completed", "job.failed")
MAX_FILES = 5_000
POLL_SECONDS = 0.05
# How long the demo waits for a worker to make progress. This leaves time to start Python on an overloaded machine.
STALL_SECONDS = 120.0

Record = Mapping[str, Any]


@click.command(cls=Command)
@click.option("--workers", type=click.IntRange(min=2), default=4, show_default=True, help="Number of worker processes.")
@click.option("--fleet", is_flag=True, help="Instead, let scripted agents work through a plan. Needs Git.")
def demo(workers: int, fleet: bool) -> ExitStatus:
    """Run a self-checking demo.

    Worker processes hash the Python standard library. One is killed while it holds jobs, the others take over, and the
    results are checked.

    With --fleet, `shampoo conduct` merges four tasks in a temporary repository, despite a rejected review, a conflict,
    a hung agent and its own crash.

    It uses a temporary server, unless --url or the environment names one. There it creates a new profile, which it
    leaves for you to inspect.
    """
    url = current().resolve_url()
    if url.startswith("memory:"):
        raise ConfigurationError("the demo's processes cannot share an in-memory queue: use a server")
    if fleet and click.get_current_context().get_parameter_source("workers") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--fleet always runs one worker with three slots: omit --workers")
    if fleet and not shutil.which("git"):
        raise ConfigurationError("--fleet needs Git: install it, or add it to PATH")
    profile = f"demo-{datetime.now():%Y%m%d-%H%M%S}-{os.urandom(3).hex()}"
    with stop_on_signals(_interrupt, exiting=True), _make_temporary_folder() as directory:
        if url == DEFAULT_URL and current().url is None:
            url = f"embedded://{quote(directory)}"
        with Shampoo.connect(url, profile=profile, durability="memory") as queue:
            show_line(f"Queue {queue.url}, profile {profile}", "dim")
            if fleet:
                checks = run_fleet(queue, url, Path(directory))
            else:
                checks = _run(queue, url, list_source_files(), workers)
    show_line("")
    for description, violations in checks.items():
        if violations:
            line = f"FAILED  {description}: see {violations[0]}"
            if len(violations) > 1:
                line += f" and {len(violations) - 1:,} more"
            show_line(line, "bold red")
        else:
            show_line(f"ok      {description}", "green")
    if any(checks.values()):
        return ExitStatus.FAILED
    return ExitStatus.OK


def _make_temporary_folder() -> tempfile.TemporaryDirectory[str]:
    try:
        return tempfile.TemporaryDirectory(prefix="shampoo-demo-")
    except OSError:
        raise ConfigurationError(
            "the demo needs a writable temporary folder: set TMPDIR to one, or add --tmpfs /tmp to docker run"
        ) from None


def list_source_files() -> list[Path]:
    """Return the standard library's source files, sorted."""
    files: list[Path] = []
    for directory, subdirectories, names in os.walk(sysconfig.get_path("stdlib")):
        subdirectories[:] = [name for name in subdirectories if name not in ("site-packages", "dist-packages")]
        files += [Path(directory, name) for name in names if name.endswith(".py")]
    return sorted(files)[:MAX_FILES]


def _interrupt(_force: bool) -> None:
    raise KeyboardInterrupt


def _run(queue: Shampoo, url: str, files: list[Path], workers: int) -> dict[str, list[str]]:
    """Hash the files in an empty profile, and return the outcome of `check_results`."""
    show_line(f"Hashing {len(files):,} files with {workers} workers", "bold")
    names = [f"worker-{number}" for number in range(1, workers + 1)]
    lane_id = _open_lane(queue, names)
    payloads = _create_jobs(queue, lane_id, [json.dumps({"path": str(path)}) for path in files])
    *survivors, victim = names
    orphaned = _crash_worker(queue, url, victim)
    with ExitStack() as stack:
        children = [stack.enter_context(run_worker(url, queue.profile, name)) for name in survivors]
        finished = _wait_for_jobs(queue, children, len(files))

    stored: dict[str, Record] = {}
    expected = {}
    with progress() as report:
        for job_id, payload in payloads.items():
            stored[job_id] = dict(queue.ops.job(job_id))
            expected[job_id] = _hash_directly(payload)
            report("checking results", len(stored), len(files))
    if finished:
        _merge_lane(queue, lane_id, names[0], stored)
    stored[lane_id] = dict(queue.ops.lane(lane_id))
    return check_results(expected, stored, list(iter_events(queue)), orphaned)


def _open_lane(queue: Shampoo, workers: list[str]) -> str:
    for name in ("conductor", *workers):
        queue.registry.add_principal(name, conductor=name == "conductor", grants=[PROJECT])
    quorum_id = queue.registry.quorum_open(PROJECT, ["conductor", *workers])
    conductor = queue.client("conductor")
    lane_id = conductor.lane_create(quorum_id=quorum_id, assignee_client_id=workers[0]).lane_id
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    return lane_id


def _create_jobs(queue: Shampoo, lane_id: str, payloads: list[str]) -> dict[str, str]:
    """Create a job for each payload, and return the payloads by job id."""
    started_at = time.monotonic()
    jobs = [{"kind": KIND, "lane_id": lane_id, "payload": payload} for payload in payloads]
    results = queue.client("conductor").create_many(jobs)
    created = {result.job_id: payload for result, payload in zip(results, payloads, strict=True)}
    show_line(f"Created {len(jobs):,} jobs in lane {lane_id} in {time.monotonic() - started_at:.1f} s")
    return created


def _crash_worker(queue: Shampoo, url: str, name: str) -> list[Record]:
    """Run a worker that is killed in the middle of a job, and return the jobs that it held."""
    with run_worker(url, queue.profile, name, "crashing_worker") as child, suppress(subprocess.TimeoutExpired):
        child.process.wait(STALL_SECONDS)
    if child.poll() != -signal.SIGKILL:
        return []
    queue.ops.profile_exists()  # after this round trip, the server has run everything the worker sent
    claims = queue.ops.held_by("principal", name)
    show_line(f"Killed {name} (pid {child.process.pid}) while it held {pluralize(len(claims), 'job')}", "yellow")
    return [dict(claim) for claim in claims]


def _wait_for_jobs(queue: Shampoo, children: list[Child], total: int) -> bool:
    """Follow the history until every job has finished. Return False if the workers die or stall."""
    started_at = last_event_at = time.monotonic()
    finished = 0
    cursor = None
    with progress() as report:
        while finished < total:
            for event in iter_events(queue, after=cursor):
                cursor = event.id
                last_event_at = time.monotonic()
                finished += event.event in FINAL_EVENTS
                if event.event == "job.reclaimed":
                    show_line(f"  lease expired: {event.actor} took over job {event.entity_id} from {event.reason}")
            report("hashing files", finished, total)
            alive = any(child.poll() is None for child in children)
            if not alive or time.monotonic() - last_event_at > STALL_SECONDS:
                show_line("Giving up: the workers are not making progress", "bold red")
                return False
            time.sleep(POLL_SECONDS)
    show_line(f"Finished {finished:,} jobs in {time.monotonic() - started_at:.1f} s")
    return True


def _merge_lane(queue: Shampoo, lane_id: str, assignee: str, jobs: Mapping[str, Record]) -> None:
    """Take the lane through review, and merge it with a digest of all results as the commit."""
    digest = hashlib.sha256("".join(job["result_ref"] or "" for job in jobs.values()).encode()).hexdigest()
    conductor = queue.client("conductor")
    conductor.lane_set_state(lane_id=lane_id, state="done")
    queue.client(assignee).lane_review(lane_id=lane_id, decision="submit")
    conductor.lane_review(lane_id=lane_id, decision="approve")
    conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit=digest)
    show_line(f"Lane submitted by {assignee}, approved and merged as {digest[:12]}")


def _hash_directly(payload: str) -> Record:
    """Run the handler without the queue, and return the fields that the job should end up with."""
    try:
        return {"state": "completed", "result_ref": hash_file(Job(payload=payload))}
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
    if not orphaned:
        stranded = ["the history (no worker was killed)"]

    def differs(entity_id: str, reference: Mapping[str, Record]) -> bool:
        if entity_id not in reference:
            return True
        record = stored.get(entity_id, {})
        # Count all empty values as equal. A waiting job's owner and fence are read as None, but replayed as "" and 0.
        return any((record.get(name) or None) != (value or None) for name, value in reference[entity_id].items())

    # Compare the digests of finished jobs only. The first check reports the others.
    finished = [job for job in expected if completions[job]]
    return {
        f"all {len(expected):,} jobs finished exactly once": [job for job in expected if completions[job] != 1],
        "the stored digests match a sequential run": [job for job in finished if differs(job, expected)],
        f"replaying {len(events):,} events reproduces the stored state": [
            entity_id for entity_id in {**stored, **replayed} if differs(entity_id, replayed)
        ],
        "the killed worker's jobs were taken over": stranded,
        "no job is still claimed": [job for job, record in stored.items() if record.get("state") == "claimed"],
    }
