"""Faults of a single server process. Each context manager repairs its fault on exit."""

import os
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

from redis.exceptions import ResponseError

from tests.support.programs import require
from tests.support.servers import HOST, Server, free_port, wait_until


@contextmanager
def configured(server: Server, name: str, value: str | int) -> Iterator[None]:
    """Change a server setting."""
    with server.client(decode_responses=True) as client:
        previous: Any = client.config_get(name)
    server.call("CONFIG", "SET", name, value)
    try:
        yield
    finally:
        server.call("CONFIG", "SET", name, previous[name])


def out_of_memory(server: Server) -> AbstractContextManager[None]:
    """Cause OOM errors."""
    return configured(server, "maxmemory", 1)


def too_few_replicas(server: Server) -> AbstractContextManager[None]:
    """Cause NOREPLICAS errors."""
    return configured(server, "min-replicas-to-write", 1)


@contextmanager
def demoted(server: Server) -> Iterator[None]:
    """Cause READONLY errors, by making the server a replica of an unreachable primary."""
    server.call("REPLICAOF", HOST, 1)
    try:
        yield
    finally:
        server.call("REPLICAOF", "NO", "ONE")


@contextmanager
def frozen(server: Server) -> Iterator[None]:
    """Cause timeouts: connections stay open but get no replies."""
    server.pause()
    try:
        yield
    finally:
        server.resume()


@contextmanager
def busy(server: Server) -> Iterator[None]:
    """Cause BUSY errors with another application's endless script."""

    def is_busy() -> bool:
        try:
            server.call("PING")
        except ResponseError as error:
            return "BUSY" in str(error)
        return False

    with configured(server, "lua-time-limit", 100), ThreadPoolExecutor(1) as pool:
        pool.submit(server.call, "EVAL", "while true do end", 0, timeout=60)
        wait_until(is_busy, "the server replies BUSY")
        try:
            yield
        finally:
            server.call("SCRIPT", "KILL")


@contextmanager
def failed_snapshot(server: Server) -> Iterator[None]:
    """Cause MISCONF errors, by putting a directory where the snapshot belongs."""
    (server.folder / "dump.rdb").mkdir()
    with configured(server, "save", "3600 1"):
        server.call("BGSAVE")
        wait_until(lambda: server.call("INFO", "persistence")["rdb_last_bgsave_status"] == "err", "the snapshot fails")
        yield


@contextmanager
def partitioned(server: Server) -> Iterator[str]:
    """Cut a server off from everything that knows its address. Yields a URL that still reaches it.

    The server moves to another port, and a socket that never replies takes over the old one.
    """
    port = free_port()
    with server.client(single_connection_client=True) as client:
        client.config_set("port", port)
        try:
            with socket.create_server((HOST, server.port)):
                client.client_kill_filter(laddr=f"{HOST}:{server.port}")
                yield f"redis://{HOST}:{port}/0"
        finally:
            client.config_set("port", server.port)


def slow_fsync(server: Server, seconds: float) -> AbstractContextManager[None]:
    """Delay each fsync."""
    return _inject(server, "fdatasync", f"delay_enter={seconds * 1e6:.0f}")


def failing_disk(server: Server, errno: str) -> AbstractContextManager[None]:
    """Fail each write to the append-only file with an error such as ``ENOSPC``."""
    (path,) = server.folder.glob("appendonlydir/*.incr.aof")
    return _inject(server, "write", f"error={errno}", "-P", str(path))


@contextmanager
def _inject(server: Server, syscall: str, effect: str, *options: str) -> Iterator[None]:
    def attached() -> bool:
        statuses = Path(f"/proc/{server.pid}/task").glob("*/status")
        return not server.running or all("TracerPid:\t0" not in status.read_text() for status in statuses)

    command = [require("strace"), "-f", "-qq", "-o", os.devnull, "-p", str(server.pid), *options]
    with subprocess.Popen([*command, "-e", f"trace={syscall}", "-e", f"inject={syscall}:{effect}"]) as tracer:
        try:
            wait_until(attached, "strace attaches to the server (it needs permission to use ptrace)", 20)
            yield
        finally:
            tracer.terminate()


class WallClock:
    """An adjustable wall clock for other processes, based on libfaketime."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "clock"
        self.set_offset(0)

    def set_offset(self, seconds: int) -> None:
        """Set the difference from the real time. Running processes see it immediately."""
        temporary = self._file.with_suffix(".new")
        temporary.write_text(f"{seconds:+d}\n")
        temporary.replace(self._file)

    def wrap(self, binary: str) -> str:
        """Return the path of a wrapper that runs a program on this clock."""
        require("faketime")
        (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
        # Preloading libc replaces jemalloc, which reads the time before libfaketime is initialized.
        variables = f"LD_PRELOAD='{library} libc.so.6' FAKETIME_TIMESTAMP_FILE='{self._file}'"
        variables += " FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1"
        wrapper = self._file.with_name(Path(binary).name)
        wrapper.write_text(f'#!/bin/sh\n{variables} exec "{binary}" "$@"\n')
        wrapper.chmod(0o755)
        return str(wrapper)
