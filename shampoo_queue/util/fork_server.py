"""A start method for `multiprocessing` that imports a module once, and forks each process from that state.

The standard "forkserver" method listens on a socket in the temporary directory, which may be read-only, or be emptied
by a job. This server gets its requests over a pipe.

It is spawned, and not forked from the worker. It therefore has none of the worker's threads and connections, nor its
command line: `pkill -f 'shampoo work'` must spare the processes that stop the worker's commands.

For each process, the worker sends a channel and the descriptors of the process's arguments. On that channel, the server
replies with the process's ID and later its exit code, and the process reads what it is to run.
"""

import multiprocessing
import os
import select
import signal
import socket
import threading
from contextlib import suppress
from multiprocessing import popen_fork, resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.context import set_spawning_popen
from multiprocessing.process import BaseProcess
from multiprocessing.reduction import ForkingPickler
from typing import Any, NamedTuple

from shampoo_queue.util.imports import import_and_freeze
from shampoo_queue.util.signals import STOP_SIGNALS

MAX_DESCRIPTORS = 8
UNKNOWN_EXIT_CODE = 255  # of a process that has outlived the server

_lock = threading.Lock()
_server: _Server | None = None
_inherited: list[int] = []  # in a forked process, the descriptors of its arguments


class _Server(NamedTuple):
    process: BaseProcess
    requests: socket.socket


class ForkedProcess(BaseProcess):
    """A process that the server forks. It gets the caller's current variables and working directory."""

    _start_method = None

    @staticmethod
    def _Popen(process: BaseProcess) -> _Launch:
        return _Launch(process)


def spawn_shielded(process: BaseProcess) -> None:
    """Start a process with the stop signals blocked, so that none kills it before it has installed its handlers."""
    resource_tracker.ensure_running()  # first, because starting the tracker unblocks signals
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        process.start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def ensure_running(module: str) -> None:
    """Start the server unless it is running, and do not wait for it to import the module."""
    global _server
    with _lock:
        if _server and _server.process.is_alive():
            return
        stop()
        ours, theirs = socket.socketpair()
        process = multiprocessing.get_context("spawn").Process(target=_serve, args=(theirs, module), name="fork server")
        with theirs:
            spawn_shielded(process)
        _server = _Server(process, ours)


def stop() -> None:
    """Kill the server, if there is one."""
    global _server
    if _server:
        _server.process.kill()
        _server.requests.close()
        _server = None


class _Inherited(NamedTuple):
    """Stands for a descriptor in pickled arguments."""

    position: int

    def detach(self) -> int:
        return _inherited[self.position]


class _Launch(popen_fork.Popen):
    """The worker's handle on a forked process."""

    DupFd = _Inherited

    def __init__(self, process: BaseProcess) -> None:
        self._descriptors: list[int] = []
        self._poll_lock = threading.Lock()
        super().__init__(process)

    def duplicate_for_child(self, fd: int) -> int:
        self._descriptors.append(fd)
        return len(self._descriptors) - 1

    def _launch(self, process: BaseProcess) -> None:
        assert _server
        # Make the pickling of a pipe or of shared memory call `duplicate_for_child`.
        set_spawning_popen(self)  # type: ignore[arg-type]
        try:
            request = ForkingPickler.dumps((process, dict(os.environ), os.getcwd()))
        finally:
            set_spawning_popen(None)
        self._channel, theirs = multiprocessing.Pipe()
        self.sentinel = self._channel.fileno()
        with theirs:
            socket.send_fds(_server.requests, [b"+"], [theirs.fileno(), *self._descriptors])
        reply = self._channel.recv()
        if isinstance(reply, OSError):
            raise reply
        self.pid = reply
        self._channel.send_bytes(request)

    def poll(self, flag: int = os.WNOHANG) -> int | None:
        poller = select.poll()  # cheaper than `wait`, and the pool calls this before each job
        poller.register(self._channel, select.POLLIN)
        if self.returncode is None and poller.poll(0 if flag == os.WNOHANG else None):
            with self._poll_lock:
                if self.returncode is None:
                    try:
                        self.returncode = self._channel.recv()
                    except EOFError, OSError:
                        self.returncode = UNKNOWN_EXIT_CODE
        return self.returncode


class _Fork(NamedTuple):
    pid: int
    channel: Connection[Any, Any]


def _serve(requests: socket.socket, module: str) -> None:
    """Fork processes and report their exits, until the worker is gone. The stop signals stay blocked."""
    import_and_freeze(module)  # a collection in a fork would copy the memory that it shares with the others
    forks: dict[Connection[Any, Any], _Fork] = {}  # by a pipe that closes when the process exits
    while True:
        for ready in wait([requests, *forks]):
            if isinstance(ready, Connection):
                pid, channel = forks.pop(ready)
                with ready, channel, suppress(ConnectionError):
                    channel.send(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                continue
            _, descriptors, _, _ = socket.recv_fds(requests, 1, MAX_DESCRIPTORS)
            if not descriptors:
                return
            _fork(requests, forks, Connection(descriptors[0]), descriptors[1:])


def _fork(
    requests: socket.socket,
    forks: dict[Connection[Any, Any], _Fork],
    channel: Connection[Any, Any],
    descriptors: list[int],
) -> None:
    reply: int | OSError
    try:
        exited, alive = multiprocessing.Pipe(duplex=False)
        with alive:
            reply = os.fork()
            if reply == 0:
                requests.close()
                for each in (exited, *forks, *(fork.channel for fork in forks.values())):
                    each.close()
                _run(channel, descriptors)
        forks[exited] = _Fork(reply, channel)
    except OSError as error:
        reply = error
    for descriptor in descriptors:
        os.close(descriptor)
    with suppress(ConnectionError):
        channel.send(reply)


def _run(channel: Connection[Any, Any], descriptors: list[int]) -> None:
    """Be the forked process, and never return."""
    exit_code = 1
    try:
        _inherited[:] = descriptors
        process, environment, directory = channel.recv()
        os.environ.clear()
        os.environ.update(environment)
        os.chdir(directory)
        exit_code = process._bootstrap(parent_sentinel=channel.fileno())  # noqa: SLF001 - as every start method does
    finally:
        os._exit(exit_code)
