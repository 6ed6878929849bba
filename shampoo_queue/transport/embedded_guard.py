"""Run an embedded server in the current folder for exactly as long as the process that started it.

Usage: ``embedded_guard.py LOCK_FILE COMMAND...``. Standard input is a pipe whose only write end belongs to the starting
process. The kernel closes that end however the process dies, so end-of-file reliably signals its exit.
"""

import errno
import fcntl
import os
import signal
import subprocess
import sys
from select import select

LOCK_POLL_SECONDS = 0.05
SHUTDOWN_SECONDS = 10.0


def lock(path: str, flags: int) -> int:
    """Return a locked descriptor once no other server holds the lock. Exit if the starting process exits first."""
    descriptor = os.open(path, flags, 0o600)
    while True:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if select([sys.stdin], [], [], LOCK_POLL_SECONDS)[0]:
                sys.exit()
            continue
        except OSError as error:
            # Continue without the lock after EBADF, which NFS returns because it cannot lock directories.
            if error.errno != errno.EBADF:
                raise
        return descriptor


def main(lock_file: str, *command: str) -> None:
    """Start the server, then wait until it or the starting process exits."""
    os.umask(0o077)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])  # the server must not inherit a blocked or ignored SIGTERM
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    file = lock(lock_file, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)
    # Lock the folder too, so that deleting the lock file cannot let a second server start.
    folder = lock(".", os.O_RDONLY)
    server_exited, server_end = os.pipe()
    supervisor = os.getpid()

    def prepare_server() -> None:
        if sys.platform == "linux":
            import ctypes

            ctypes.CDLL(None).prctl(1, signal.SIGTERM)  # PR_SET_PDEATHSIG: stop if the supervisor is killed
        # Exit if the supervisor is already dead. PR_SET_PDEATHSIG sends no signal for an earlier death.
        if os.getppid() != supervisor:
            os._exit(1)
        os.ftruncate(file, 0)
        os.write(file, b"%d\n" % os.getpid())

    server = subprocess.Popen(command, pass_fds=(file, folder, server_end), preexec_fn=prepare_server)
    for descriptor in (file, folder, server_end):
        os.close(descriptor)  # from here on only the server holds them
    signal.signal(signal.SIGTERM, lambda *_: server.terminate())
    select([sys.stdin, server_exited], [], [])
    server.terminate()
    select([server_exited], [], [], SHUTDOWN_SECONDS)
    server.kill()
    server.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
