"""Run a server of the soak's own, which may be killed: the embedded Valkey, or another program such as redis-server."""

from __future__ import annotations

import importlib.util
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from redis import Redis
from redis.exceptions import RedisError, ResponseError

from shampoo_queue.contract.errors import EngineError
from shampoo_queue.transport import supervisor
from shampoo_queue.transport.embedded import find_binary

SOCKET = "soak.sock"
# Each answer is on disk before it is given: whatever is killed, nothing that was answered may be missing.
OPTIONS = (
    *("--port", "0", "--unixsocket", SOCKET, "--unixsocketperm", "700", "--daemonize", "no", "--save", ""),
    *("--appendonly", "yes", "--appendfsync", "always", "--maxmemory-policy", "noeviction"),
)
START_SECONDS = 60.0


class Server:
    """One server on a socket in a folder, which must have a short path. It goes down with this process."""

    def __init__(self, folder: Path, program: str | None = None) -> None:
        self._folder = folder
        self._program = find_binary() if program is None else shutil.which(program)
        if self._program is None:
            raise EngineError(f"there is no program {program}")
        self.url = f"unix://{folder / SOCKET}"
        self.pid = 0
        self._pipe = -1
        self._keeper: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start and wait until it serves; raise `EngineError` when it does not."""
        self._spawn()
        until = time.monotonic() + START_SECONDS
        while not self.pid:
            with suppress(RedisError, OSError):
                found = self.call("INFO")
                self.pid = 0 if found["loading"] else found["process_id"]
            if not self._lives() or time.monotonic() > until:
                raise EngineError(f"{self._program} did not start:\n{self._last_words()}")
            time.sleep(0.02)

    def _spawn(self) -> None:
        read_end, self._pipe = os.pipe()
        with open(self._folder / "server.log", "ab") as log, open(self._folder / "server.lock", "wb") as lock:
            beside = (str(read_end), str(lock.fileno()))
            self._keeper = subprocess.Popen(
                [sys.executable, "-I", "-S", supervisor.__file__, *beside, str(self._program), *OPTIONS],
                cwd=self._folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=(read_end, lock.fileno()),
                start_new_session=True,  # an interrupt at the terminal is not meant for it
            )
        os.close(read_end)

    def _lives(self) -> bool:
        return self._keeper is not None and self._keeper.poll() is None

    def _last_words(self) -> str:
        return "\n".join((self._folder / "server.log").read_text("utf-8", "replace").splitlines()[-5:])

    def kill(self) -> None:
        """Kill it where it stands."""
        if self.pid:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)
        if self._keeper is not None:
            os.close(self._pipe)
            self._keeper.wait()
        self._keeper, self.pid = None, 0

    def revive(self) -> None:
        """Start again after a kill; Redis writes its file anew, for half a move may stand at the end of it."""
        self.start()
        if "valkey_version" not in self.call("INFO", "server"):
            self.rewrite()

    def rewrite(self) -> None:
        """Have the append-only file written anew; a writing that is under way, for it has grown, will do."""
        with suppress(ResponseError):
            self.call("BGREWRITEAOF")
        while self._rewrites():
            time.sleep(0.02)

    def _rewrites(self) -> bool:
        found = self.call("INFO", "persistence")
        return bool(found["aof_rewrite_in_progress"] or found["aof_rewrite_scheduled"])

    def call(self, *command: str | int) -> Any:
        """Run one command on a connection of its own."""
        with Redis(unix_socket_path=str(self._folder / SOCKET), socket_timeout=30) as client:
            return client.execute_command(*command)

    def version(self) -> str:
        """Name the program and its version."""
        found = self.call("INFO", "server")
        return f"Valkey {found['valkey_version']}" if "valkey_version" in found else f"Redis {found['redis_version']}"

    def stored(self) -> int:
        """Give the bytes that it holds for its data."""
        found: int = self.call("INFO", "memory")["used_memory_dataset"]
        return found


def memory_of(pid: int) -> int:
    """Give the resident memory of a process in bytes; 0 where the system does not tell, or it is gone."""
    try:
        with open(f"/proc/{pid}/statm", encoding="ascii") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except (OSError, ValueError, IndexError):
        return 0


def has_pump() -> bool:
    """Tell whether the pump's packages are installed."""
    return all(importlib.util.find_spec(name) for name in ("anyio", "httpcore2", "standardwebhooks"))
