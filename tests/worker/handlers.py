"""Scripted handlers that child processes and ``shampoo work`` can import.

A payload is a JSON list: the name of an action, followed by its arguments.
"""

import asyncio
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

from shampoo_queue import AttemptError
from shampoo_queue.worker import Fail, Job, Release, Worker
from tests.support.servers import wait_until


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


class _NamelessType(type):
    @property
    def __name__(cls) -> str:  # type: ignore[override]
        raise RuntimeError


class Nameless(Exception, metaclass=_NamelessType):
    pass


def _chained_error() -> Exception:
    error = ValueError("outer")
    error.__cause__ = KeyError("inner")
    return error


ERRORS: dict[str, Callable[[], BaseException]] = {
    "chained": _chained_error,
    "empty": ValueError,
    "nul": lambda: ValueError("a\0b"),
    "megabyte": lambda: ValueError("x" * 2**20),
    "surrogate": lambda: ValueError("a\udcffb"),
    "ansi": lambda: ValueError("\x1b[31mred\r\n\x07"),
    "bytes": lambda: ValueError(b"\xff\xfe"),
    "unprintable": Unprintable,
    "nameless": Nameless,
    "exit": lambda: SystemExit(3),
    "interrupt": KeyboardInterrupt,
}


class Gate:
    """Holds handlers until the test opens it. It uses files, so it works across processes."""

    def __init__(self, path: str) -> None:
        self.path = path

    def arrive(self, pid: int | None = None) -> None:
        with Path(self.path).open("a") as file:
            file.write(f"{pid or os.getpid()}\n")

    def await_arrival(self, count: int = 1) -> list[int]:
        """Wait for handlers to reach the gate, and return their process IDs."""
        path = Path(self.path)
        wait_until(lambda: path.read_text().count("\n") >= count, "the handlers have started", 60)
        return [int(pid) for pid in path.read_text().split()]

    def open(self) -> None:
        Path(f"{self.path}.open").touch()

    def is_open(self) -> bool:
        return Path(f"{self.path}.open").exists()


def _raise(error: BaseException) -> None:
    raise error


def _reject(form: str, detail: str) -> None:
    """Keep a detail with the job, and name an exception as the cause."""
    decision = Release if form == "release" else Fail
    stored: Any = ValueError(detail) if form == "exception" else AttemptError("Rejected", "status 400", detail)
    try:
        _raise(ConnectionError("refused"))
    except ConnectionError as error:
        raise decision("rejected", error=stored) from error


def _block(path: str, job: Job | None = None) -> None:
    """Wait at a gate. Given a job, raise `Lost` when asked to stop."""
    gate = Gate(path)
    gate.arrive()
    while not gate.is_open():
        if job and job.lost:
            job.check()
        time.sleep(0.01)


def _compute(seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        sum(range(1000))


def _run_subprocess(path: str) -> None:
    command = [sys.executable, "-c", "import time; time.sleep(100)"]
    with subprocess.Popen(command) as attached, subprocess.Popen(command, start_new_session=True) as detached:
        Gate(path).arrive(attached.pid)
        Gate(path).arrive(detached.pid)


def _hold_gil(path: str) -> None:
    """Arrive at a gate, and keep every other thread of this process from running."""
    Gate(path).arrive()
    ctypes.PyDLL(None).sleep(30)


def _fork(job: Job, child_action: str) -> str:
    """Fork, and return the child's exit code."""
    if pid := os.fork():
        return str(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    if child_action == "query":
        os._exit(0 if job.client.job(job.job_id).state == "claimed" else 1)
    if child_action == "sigterm":
        signal.raise_signal(signal.SIGTERM)
    return "returned in the fork"


def handle(job: Job) -> Any:
    script: list[Any] = job.json() or ["return", None]
    action, *args = script
    actions: dict[str, Callable[[], Any]] = {
        "return": lambda: args[0],
        "raise": lambda: _raise(ERRORS[args[0]]()),
        "fail": lambda: _raise(Fail(args[0])),
        "release": lambda: _raise(Release(*args[1:], delay_seconds=args[0])),
        "reject": lambda: _reject(*args),
        "exit": lambda: os._exit(*args),
        "kill": lambda: signal.raise_signal(*args),
        "sleep": lambda: time.sleep(*args),
        "compute": lambda: _compute(*args),
        "wait": lambda: _block(args[0], job),
        "block": lambda: _block(*args),
        "check": job.check,
        "pid": lambda: str(os.getpid()),
        "subprocess": lambda: _run_subprocess(*args),
        "hold GIL": lambda: _hold_gil(*args),
        "fork": lambda: _fork(job, *args),
    }
    return actions[action]()


async def handle_async(job: Job) -> Any:
    match job.json():
        case ["wait" | "ignore cancellation" as action, path]:
            gate = Gate(path)
            gate.arrive()
            while not gate.is_open():
                with nullcontext() if action == "wait" else suppress(asyncio.CancelledError):
                    await asyncio.sleep(0.01)
            return None
        case ["acheck"]:
            return await job.acheck()
    return handle(job)


# For `shampoo work`: one kind per pool.
LEASE_SECONDS = int(os.environ.get("TEST_LEASE_SECONDS", "300"))
worker = Worker()
worker.handles("thread", lease_seconds=LEASE_SECONDS)(handle)
worker.handles("async", lease_seconds=LEASE_SECONDS)(handle_async)
worker.handles("process", lease_seconds=LEASE_SECONDS, concurrency=1, runs_in="process")(handle)

empty_worker = Worker()
