"""Feed a running `--exec` command, collect its output and apply its limits. This runs in a handler process."""

import codecs
import os
import select
import signal
import subprocess
import time
from collections import defaultdict
from contextlib import suppress
from math import inf
from typing import NamedTuple

import psutil

from shampoo_queue.contract import AttemptError, limit
from shampoo_queue.util.clock import now
from shampoo_queue.util.masking import StreamMasker
from shampoo_queue.util.process_tree import (
    is_running,
    list_own_session,
    list_subprocesses,
    may_have_started_more,
    send_signal,
    terminating,
)
from shampoo_queue.worker.job import Job
from shampoo_queue.worker.pools.child import running_command, stop_if_cut_short
from shampoo_queue.worker.telemetry import log

POLL_SECONDS = 0.1
FIRST_PAUSE_SECONDS = 0.0002  # a command that has closed its pipes is usually about to exit
MAX_PAUSE_SECONDS = 0.02
LINGER_SECONDS = 0.5  # how long background processes may hold the pipes after the command has exited
TERMINATE_SECONDS = 10.0  # between SIGTERM and SIGKILL
QUICK_SECONDS = 0.1  # no machine uses up its process IDs in this time
CHUNK_BYTES = 65_536  # what a pipe holds
TAIL_BYTES = 4096
STREAMS = ("stdout", "stderr")


class Output:
    """Passes a command's output on to the job's log, and keeps its end. All but ``stdout`` is masked.

    Attributes:
        stdout: The end of stdout, with one byte more than a result may have if there was more.
        stderr: The end of stderr.
        written_at: When the command last wrote to either.
    """

    def __init__(self, job: Job) -> None:
        self.stdout = bytearray()
        self.stderr = ""
        self.written_at = now()
        self._job = job
        self._tail = ""
        # Each stream gets these with its first output. They keep state, as a chunk can split a character or a secret.
        self._decoders: dict[str, codecs.IncrementalDecoder] = defaultdict(_create_decoder)
        self._maskers: dict[str, StreamMasker] = defaultdict(StreamMasker)

    def add(self, stream: str, chunk: bytes) -> None:
        """Record a chunk of ``"stdout"`` or ``"stderr"``. An empty one marks the end of the stream."""
        if not chunk and stream not in self._decoders:
            return
        text = self._decoders[stream].decode(chunk, final=not chunk)
        text = self._maskers[stream].feed(text, final=not chunk)
        if stream == "stdout":
            self.stdout += chunk
            del self.stdout[: -limit("result") - 1]
        elif text:
            self.stderr = (self.stderr + text)[-TAIL_BYTES:]
            log.info("job %s: %s", self._job.job_id, text.rstrip(), extra={"job_id": self._job.job_id})
        if text:
            self._tail = (self._tail + text)[-TAIL_BYTES:]
            self._job.log(text, newline=False)
        if chunk:
            # Take the time last, so that the time spent on logging does not count toward the command's idle limit.
            self.written_at = now()

    def decode_tail(self) -> str:
        """Return the last `TAIL_BYTES` of both streams, in the order in which they were read."""
        return self._tail.encode()[-TAIL_BYTES:].decode(errors="ignore").rstrip()


def _create_decoder() -> codecs.IncrementalDecoder:
    return codecs.getincrementaldecoder("utf-8")("replace")


class Run(NamedTuple):
    """How a command ended. ``exceeded`` describes the limit that stopped it, if one did."""

    status: int
    output: Output
    exceeded: AttemptError | None


def supervise(
    process: subprocess.Popen[bytes],
    job: Job,
    stdin: str,
    time_limit: float | None,
    idle_limit: float | None,
    *,
    awaits_all: bool,
) -> Run:
    """Wait for a command whose three standard streams are pipes, then kill what it has left behind.

    The limits are in seconds. If the job is lost meanwhile, this process is killed, so the call does not return.
    With ``awaits_all``, a command that succeeds lasts until all its processes have ended.
    """
    output = Output(job)
    started_at = now()
    timeout_at = started_at + (time_limit or inf)
    exceeded = None
    try:
        with running_command():
            pipes = _Pipes(process, stdin, output)
            while not exceeded and _is_at_work(process, awaits_all=awaits_all):
                if now() >= timeout_at:
                    exceeded = AttemptError("TimeLimitExceeded", f"time limit of {time_limit:g} s exceeded")
                elif now() >= output.written_at + (idle_limit or inf):
                    exceeded = AttemptError("IdleLimitExceeded", f"no output for {idle_limit:g} s")
                else:
                    pipes.transfer()
            if exceeded:
                _terminate(pipes)
            pipes.drain(LINGER_SECONDS)
            for stream in STREAMS:  # a background process may keep a stream open, with an unfinished line held back
                output.add(stream, b"")
            if not exceeded:
                stop_if_cut_short(job, started_at)
            # If the job is lost, the watchdog thread is stopping the command, and will then kill this process. Pass on
            # the output until then, and never return: a command that exits with 0 after SIGTERM would complete its job.
            while job.lost:
                pipes.transfer()
    finally:
        # Listing every process of the machine takes almost as long as a quick command, so first look for a sign.
        if process.returncode is None or may_have_started_more(process.pid) or now() - started_at > QUICK_SECONDS:
            _kill_leftovers()
        with suppress(PermissionError):  # raised if the command has switched to another user, as with sudo
            # Kill the command directly too, because `_kill_leftovers` misses it if processes cannot be listed. In that
            # case the worker's process pool kills the rest of the process group.
            process.kill()
    return Run(process.wait(), output, exceeded)


def _is_at_work(process: subprocess.Popen[bytes], *, awaits_all: bool) -> bool:
    status = process.poll()
    return status is None or (awaits_all and status == 0 and any(map(is_running, list_own_session())))


class _Pipes:
    """Writes the payload and reads the output, a little at a time. `Popen.communicate` would buffer it all."""

    def __init__(self, process: subprocess.Popen[bytes], payload: str, output: Output) -> None:
        assert process.stdin
        assert process.stdout
        assert process.stderr
        self._process = process
        self._stdin = process.stdin
        self._payload = memoryview(payload.encode())
        self._output = output
        self._pause_seconds = FIRST_PAUSE_SECONDS
        self._open = {
            process.stdin.fileno(): "stdin",
            process.stdout.fileno(): "stdout",
            process.stderr.fileno(): "stderr",
        }
        self._poller = select.poll()
        self._poller.register(process.stdin, select.POLLOUT)
        self._poller.register(process.stdout, select.POLLIN)
        self._poller.register(process.stderr, select.POLLIN)
        self._write_some(process.stdin.fileno())  # a new pipe is ready, and most payloads need no second write

    def transfer(self) -> None:
        """Serve the pipes that are ready, waiting up to `POLL_SECONDS` for one. If all are closed, only pause."""
        if not self._open and self._process.returncode is None:
            # `Popen.wait` with a timeout would begin with a pause as long as a quick command's whole run.
            time.sleep(self._pause_seconds)
            self._pause_seconds = min(2 * self._pause_seconds, MAX_PAUSE_SECONDS)
            self._process.poll()  # reaps it, so that its background processes see it disappear
            return
        for descriptor, _ in self._poller.poll(POLL_SECONDS * 1000):
            stream = self._open[descriptor]
            if stream == "stdin":
                self._write_some(descriptor)
                continue
            chunk = os.read(descriptor, CHUNK_BYTES)
            self._output.add(stream, chunk)
            if not chunk:
                self._forget(descriptor)

    def drain(self, seconds: float) -> None:
        """Read until the command has exited and its pipes are closed, or for ``seconds`` at most."""
        deadline = now() + seconds
        while now() < deadline and (self._open or self._process.poll() is None):
            self.transfer()

    def _write_some(self, descriptor: int) -> None:
        """Write as much as a ready pipe takes without blocking."""
        try:
            written = os.write(descriptor, self._payload[: select.PIPE_BUF])
        except BrokenPipeError:  # the command has closed its stdin, which is allowed, so drop the rest of the payload
            written = len(self._payload)
        self._payload = self._payload[written:]
        if not self._payload:
            self._forget(descriptor)
            self._stdin.close()

    def _forget(self, descriptor: int) -> None:
        self._poller.unregister(descriptor)
        del self._open[descriptor]


def _terminate(pipes: _Pipes) -> None:
    """Send SIGTERM to the command's processes, and SIGKILL to those that remain after `TERMINATE_SECONDS`."""
    processes = list_subprocesses()
    if not processes:  # listing the processes has failed, so wait for the pipes instead
        os.killpg(os.getpid(), signal.SIGTERM)  # this process is in the group too, but ignores SIGTERM
        pipes.drain(TERMINATE_SECONDS)
        return
    kill_at = now() + TERMINATE_SECONDS
    with terminating(processes):
        while now() < kill_at and any(map(is_running, processes)):
            pipes.transfer()


def _kill_leftovers() -> None:
    """Kill the rest of this process's session, including whatever is forked meanwhile."""
    killed: set[psutil.Process] = set()
    remaining = set(list_own_session())
    while remaining:
        send_signal(remaining, signal.SIGKILL)
        killed |= remaining
        remaining = set(list_own_session()) - killed
