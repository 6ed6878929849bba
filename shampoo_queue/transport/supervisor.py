"""Run an embedded server for exactly as long as the process that started it.

Usage: ``supervisor.py PIPE LOCKS COMMAND...``. LOCKS are comma-separated file descriptors for the server to inherit.
PIPE is the read end of a pipe whose only write end belongs to the starting process. The kernel closes that end however
the process dies, so end-of-file reliably signals its exit.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time

SHUTDOWN_SECONDS = 10.0


def launch(command: list[str], locks: list[int], die_with_parent: bool) -> int:
    """Start the server, passing it the locks, and return its process ID."""
    libc = None
    if die_with_parent:
        import ctypes

        libc = ctypes.CDLL(None)
    supervisor = os.getpid()
    pid = os.fork()
    if pid:
        return pid
    try:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a Python handler would swallow it between here and exec
        if libc is not None:
            libc.prctl(1, signal.SIGTERM)  # PR_SET_PDEATHSIG: stop the server if the supervisor is killed
        if os.getppid() == supervisor:  # it may have died before the line above
            for lock in locks:
                os.set_inheritable(lock, True)
            os.execv(command[0], command)
    except BaseException as error:
        os.write(2, f"{command[0]}: {error}\n".encode(errors="replace"))
    os._exit(127)


def has_exited(server: int) -> bool:
    """Return whether the server has exited, reaping it if so."""
    return os.waitpid(server, os.WNOHANG)[0] == server


def stop(server: int, signal_reader: int) -> None:
    """Stop the server with SIGTERM, or with SIGKILL after `SHUTDOWN_SECONDS`."""
    os.kill(server, signal.SIGTERM)
    deadline = time.monotonic() + SHUTDOWN_SECONDS
    while not has_exited(server):
        remaining = deadline - time.monotonic()
        if remaining <= 0:
            os.kill(server, signal.SIGKILL)
            os.waitpid(server, 0)
            return
        if select.select([signal_reader], [], [], remaining)[0]:
            os.read(signal_reader, 64)


def main(pipe: int, locks: list[int], command: list[str]) -> None:
    """Start the server, then wait until it or the starting process exits."""
    signal.pthread_sigmask(signal.SIG_SETMASK, [])  # the server must not inherit a blocked SIGTERM
    signal_reader, signal_writer = os.pipe()
    os.set_blocking(signal_writer, False)
    signal.set_wakeup_fd(signal_writer, warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, signal.SIGTERM):
        signal.signal(number, lambda *_: None)  # signals are read from the wake-up descriptor
    server = launch(command, locks, sys.platform == "linux")
    os.ftruncate(locks[0], 0)
    os.pwrite(locks[0], f"{server}\n".encode(), 0)
    for lock in locks:
        os.close(lock)  # from here on only the server holds them
    while not has_exited(server):
        ready = select.select([pipe, signal_reader], [], [])[0]
        if pipe in ready or (signal_reader in ready and signal.SIGTERM in os.read(signal_reader, 64)):
            stop(server, signal_reader)
            return


if __name__ == "__main__":
    os.umask(0o077)
    main(int(sys.argv[1]), [int(lock) for lock in sys.argv[2].split(",")], sys.argv[3:])
