"""`shampoo work --exec`: a process handler that runs a shell command for each job.

The command stays in the handler's process group, which the pool kills when the job is lost, even if the worker itself
is dead or frozen.
"""

from __future__ import annotations

import os
import re
import select
import selectors
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from math import inf
from typing import Any

import orjson
import psutil

from shampoo_queue.client import Client, Shampoo
from shampoo_queue.clock import now
from shampoo_queue.contract import AttemptError, limit
from shampoo_queue.contract.errors import ConfigurationError, ShampooError
from shampoo_queue.worker.handlers import DEFAULT_BACKOFF, backoff_seconds
from shampoo_queue.worker.job import Defer, Job, Release, Result
from shampoo_queue.worker.pools.processes import describe_exit
from shampoo_queue.worker.telemetry import log
from shampoo_queue.worker.worker import Worker

SHELL = "/bin/sh"
COMMAND_VARIABLE = "_SHAMPOO_EXEC"  # passes the command to the handler processes
PRIVATE_PREFIXES = ("SHAMPOO_", "_SHAMPOO_", "REDISCLI_AUTH", "CREDENTIALS_DIRECTORY", "NOTIFY_SOCKET")
# The first word after any simple assignments, unless it needs expansion or defines a function.
PROGRAM = re.compile(r"\s*(?:(?!PATH=)\w+=[\w./:-]*\s+)*([\w./~+-]+)(?:$|;|\s+(?![\s(]))")
NOT_RUNNABLE_STATUSES = (126, 127)
DEFER_SECONDS = 10.0
LINGER_SECONDS = 0.5  # how long background processes may hold the pipes after the command has exited
TRUNCATED_RESULT_CHARS = 100_000  # fits in a result even if JSON escapes every character


def build_worker(command: str, kinds: Sequence[str], **options: Any) -> Worker:
    """Return a worker that runs a command. ``options`` are those of `Worker.handles`."""
    _check_command(command)
    os.environ[COMMAND_VARIABLE] = command
    worker = Worker(concurrency=options["concurrency"])
    for kind in dict.fromkeys(kinds):
        worker.handles(kind, runs_in="process", **options)(handle)
    return worker


def handle(job: Job) -> Result:
    """Run the command for one job."""
    command = os.environ[COMMAND_VARIABLE]
    try:
        status, stdout, stderr = _run(command, job)
        if status in NOT_RUNNABLE_STATUSES:
            _check_command(command)
    except (ShampooError, OSError) as error:
        log.error("could not start job %s: %s", job.job_id, error)
        raise Defer("not started", delay_seconds=DEFER_SECONDS) from None
    if status == 0:
        return _encode_result(stdout)
    detail = stderr.decode(errors="replace").rstrip()
    reason = ": ".join([f"the command {describe_exit(status)}", *detail.splitlines()[-1:]])
    cause = AttemptError("CommandFailed", reason, detail, status)
    raise Release(reason, delay_seconds=backoff_seconds(DEFAULT_BACKOFF, job.attempts), error=cause)


def _check_command(command: str) -> None:
    """Raise `ConfigurationError` for a command that would fail every job, without running it."""
    syntax = subprocess.run([SHELL, "-nc", command], capture_output=True, errors="replace", check=False)
    if syntax.returncode or not command.strip():
        raise ConfigurationError(f"--exec needs a valid shell command: {syntax.stderr.strip() or 'it is empty'}")
    match = PROGRAM.match(command)
    if not match:
        return
    program = match[1]
    if "/" in program:
        probe = f"test -f {program} && test -x {program}"
    else:
        probe = f"command -v {program}"
    if subprocess.call([SHELL, "-c", probe], stdout=subprocess.DEVNULL):
        raise ConfigurationError(f"--exec: {program} was not found or is not executable")


@cache
def _connect(profile: str) -> Client:
    return Shampoo.connect(profile=profile).client()


def _build_environment(job: Job) -> dict[str, str]:
    """Return the worker's environment without its settings and credentials, plus the fields of the job and lane."""
    secrets = _find_secrets()
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(PRIVATE_PREFIXES) and not any(secret in value for secret in secrets)
    }
    fields = {"id": job.job_id, "kind": job.kind, "project": job.project, "attempt": job.attempts, "fence": job.fence}
    environment["SHAMPOO_PROFILE"] = job.profile
    lane = _connect(job.profile).job(job.job_id).lane
    return environment | _to_variables("job", fields) | _to_variables("lane", dict(lane or {}))


def _find_secrets() -> list[str]:
    """Return the worker's credentials. Other variables may contain them, as with --url "$REDIS_URL"."""
    secrets = []
    token = os.environ.get("SHAMPOO_TOKEN", "").strip()
    if token:
        secrets.append(token)
    url = os.environ.get("SHAMPOO_URL", "")
    if "@" in url or "password=" in url:
        secrets.append(url)
    return secrets


def _to_variables(entity: str, fields: dict[str, Any]) -> dict[str, str]:
    variables = {}
    for name, value in fields.items():
        text = "" if value is None else str(value)  # never with a NUL: the queue rejects control characters
        variables[f"SHAMPOO_{entity}_{name.removeprefix('lane_')}".upper()] = os.fsdecode(text.encode())
    return variables


def _run(command: str, job: Job) -> tuple[int, bytes, bytes]:
    """Run the command, logging its stderr. Return its exit status and the ends of its stdout and stderr."""
    stdout = bytearray()
    stderr = b""
    pipe = subprocess.PIPE
    environment = _build_environment(job)
    with subprocess.Popen([SHELL, "-c", command], env=environment, stdin=pipe, stdout=pipe, stderr=pipe) as process:
        try:
            for stream, chunk in _communicate(process, memoryview(job.payload.encode())):
                if stream is process.stdout:
                    stdout += chunk
                    del stdout[: -limit("result") - 1]  # one byte too many marks it as truncated
                else:
                    stderr = (stderr + chunk)[-limit("error_detail") // 2 :]  # leaves room for JSON escapes
                    text = chunk.decode(errors="replace").rstrip()
                    log.info("job %s: %s", job.job_id, text, extra={"job_id": job.job_id})
            return process.wait(), bytes(stdout), stderr
        finally:
            _kill_leftovers()


def _communicate(process: subprocess.Popen[bytes], payload: memoryview) -> Iterator[tuple[object, bytes]]:
    """Write the payload, and yield each chunk of output with its stream. `Popen.communicate` would buffer it all."""
    stdin: Any = process.stdin
    deadline = inf
    with selectors.DefaultSelector() as selector:
        selector.register(stdin, selectors.EVENT_WRITE)
        for stream in filter(None, (process.stdout, process.stderr)):
            selector.register(stream, selectors.EVENT_READ)
        while selector.get_map() and now() < deadline:
            if process.poll() is not None:
                deadline = min(deadline, now() + LINGER_SECONDS)
            for key, _ in selector.select(LINGER_SECONDS):
                if key.events == selectors.EVENT_WRITE:
                    payload = _write_some(key.fd, payload)
                    if not payload:
                        selector.unregister(stdin)
                        stdin.close()
                    continue
                chunk = os.read(key.fd, limit("result"))
                if chunk:
                    yield key.fileobj, chunk
                else:
                    selector.unregister(key.fileobj)


def _write_some(descriptor: int, payload: memoryview) -> memoryview:
    """Write as much as a ready pipe takes without blocking, and return the rest."""
    try:
        written = os.write(descriptor, payload[: select.PIPE_BUF])
    except BrokenPipeError:  # the command need not read its input
        return memoryview(b"")
    return payload[written:]


def _kill_leftovers() -> None:
    """Kill the rest of this process's session, including whatever is forked meanwhile."""
    seen = {os.getpid()}
    killed = True
    while killed:
        killed = False
        for pid in set(psutil.pids()) - seen - {0}:  # macOS lists 0, which would mean this process
            seen.add(pid)
            with suppress(ProcessLookupError, PermissionError):
                if os.getsid(pid) == os.getpid():
                    os.kill(pid, signal.SIGKILL)
                    killed = True


def _encode_result(stdout: bytes) -> Result:
    """Keep a JSON object or array as it is. Anything else is text, so that a hash like 12e3456 is never a number."""
    text = stdout.decode(errors="replace").rstrip("\n")
    encoded = orjson.dumps(text)
    with suppress(ValueError):
        if isinstance(orjson.loads(stdout), dict | list):
            encoded = stdout.strip()
    if max(len(stdout), len(encoded)) > limit("result"):
        encoded = orjson.dumps(f"[truncated] {text[-TRUNCATED_RESULT_CHARS:]}")
    return Result(encoded.decode())
