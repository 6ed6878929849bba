"""Start and kill the processes of a long run."""

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Protocol
from urllib.request import ProxyHandler, Request, build_opener

from tests.support.servers import HOST, free_port, spawn, wait_until

ROOT = Path(__file__).parents[3]
_OPENER = build_opener(ProxyHandler({}))


def fetch(url: str, headers: dict[str, str] | None = None) -> str:
    """Return a page's text, without using a proxy. Raises `OSError`."""
    with _OPENER.open(Request(url, headers=headers or {}), timeout=5) as response:
        return str(response.read().decode())


class Member(Protocol):
    """A process of a fleet. A `Server` is one too."""

    @property
    def pid(self) -> int: ...

    @property
    def running(self) -> bool: ...

    def start(self) -> None: ...

    def kill(self) -> None: ...


class Program:
    """A Python module that runs as a process. It is ready once `port`, if it has one, says so."""

    def __init__(self, arguments: Sequence[str], env: Mapping[str, str], log: Path, port: int | None) -> None:
        self._command = [sys.executable, "-m", *arguments]
        self._env = env
        self._log = log
        self._port = port
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process ID, while it is started."""
        process = self._process
        if process is None:
            raise RuntimeError("the program is not running")
        return process.pid

    @property
    def running(self) -> bool:
        """Whether the process is alive."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        """Start the process and wait until it is ready."""
        self._process = spawn(self._command, self._log, self._env)
        wait_until(self._is_ready, f"the process is ready; see {self._log}")

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _is_ready(self) -> bool:
        if not self.running:
            raise RuntimeError(f"a process exited as it started; see {self._log}")
        if self._port:
            fetch(f"http://{HOST}:{self._port}/readyz")
        return True


class Fleet:
    """The processes of a run, by name. Their logs are in `directory`, and closing `stack` kills them."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack = stack
        self.directory = directory
        self.members: dict[str, Member] = {}
        self._receiver_port = free_port()
        self.receiver_url = f"http://{HOST}:{self._receiver_port}"

    def start[M: Member](self, name: str, member: M) -> M:
        """Start a process as a member."""
        self.members[name] = member
        self._stack.callback(member.kill)
        member.start()
        return member

    def start_program(self, name: str, arguments: Sequence[str], port: int | None = None) -> None:
        """Start a `Program` as a member. The first argument is its module."""
        self.start(name, Program(arguments, self.build_environment(name), self.directory / f"{name}.log", port))

    def start_receiver(self, module: str = "tests.support.long_run.receiver") -> None:
        """Start the webhook receiver at `receiver_url`."""
        self.start_program("receiver", [module, str(self._receiver_port)], self._receiver_port)

    def build_environment(self, name: str) -> dict[str, str]:
        """Return the environment of a program, without the settings of whoever started the run."""
        environment = {key: value for key, value in os.environ.items() if not key.startswith("SHAMPOO_")}
        return environment | {"PYTHONPATH": str(ROOT), "SHAMPOO_HOLDER": name}
