"""The job handler and producer loop shared by the Python adapters; with_bullmq.js mirrors them.

Adapters run in each queue's own environment, so this module uses only the standard library. Results are JSON files in
BENCH_OUTPUT: a producer writes ``seconds``; a worker writes ``first-job`` and, after BENCH_JOBS jobs, ``samples``.
"""

import asyncio
import itertools
import json
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

URL = os.environ["BENCH_URL"]
OUTPUT = Path(os.environ["BENCH_OUTPUT"])
KEEP_FINISHED = bool(os.environ["BENCH_KEEP_FINISHED"])
EXPECTED_JOBS = int(os.environ.get("BENCH_JOBS", "0"))
JOB_SECONDS = float(os.environ.get("BENCH_JOB_SECONDS", "0"))
PAYLOAD_BYTES = 100
BULK_SIZE = 500

_samples = []
_counter = itertools.count(1)


def handle(payload: str) -> None:
    """Record when a job was created and started, and wait as if for a database. Thread-safe."""
    _record(payload)
    if JOB_SECONDS:
        time.sleep(JOB_SECONDS)


async def handle_async(payload: str) -> None:
    """Like `handle`, on an event loop."""
    _record(payload)
    if JOB_SECONDS:
        await asyncio.sleep(JOB_SECONDS)


def _record(payload: str) -> None:
    _samples.append((float(payload), time.monotonic()))
    count = next(_counter)
    if count == 1:
        _report("first-job", True)
    if count == EXPECTED_JOBS:
        _report("samples", _samples)


def produce(create: Callable[[str], object], create_many: Callable[[list[str]], object] | None = None) -> None:
    """Create jobs as the command line specifies: ``single|bulk|spaced COUNT``."""
    for function, argument in _plan_calls(create, create_many):
        function(argument)


async def produce_async(create: Callable, create_many: Callable) -> None:
    """Like `produce`, awaiting one call at a time."""
    for function, argument in _plan_calls(create, create_many):
        await function(argument)


def _plan_calls(create: Callable, create_many: Callable | None) -> Iterator[tuple[Callable, object]]:
    mode, jobs = sys.argv[1], int(sys.argv[2])
    started_at = time.monotonic()
    if mode == "bulk":
        for created in range(0, jobs, BULK_SIZE):
            yield create_many, [_build_payload()] * min(BULK_SIZE, jobs - created)
    else:
        for _ in range(jobs):
            if mode == "spaced":
                time.sleep(random.uniform(0.02, 0.06))
            yield create, _build_payload()
    _report("seconds", time.monotonic() - started_at)


def _build_payload() -> str:
    return str(time.monotonic()).ljust(PAYLOAD_BYTES)


def _report(name: str, value: object) -> None:
    partial = OUTPUT / f"{name}.tmp"
    partial.write_text(json.dumps(value))
    partial.replace(OUTPUT / name)
