"""Start and watch the processes of two source trees."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.support.servers import HOST

CLI = ("-m", "shampoo_queue.cli")
TIMEOUT_SECONDS = 180.0
LOG_LINES = 15


class UpgradeFailed(Exception):
    """The upgrade went wrong."""


class Fleet:
    """Python processes of the versions in ``trees``, with their logs in ``folder``."""

    def __init__(self, trees: dict[str, Path], folder: Path) -> None:
        self._trees = trees
        self._folder = folder
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, version: str, url: str, *arguments: str, token: str = "") -> None:
        env = {key: value for key, value in os.environ.items() if not key.startswith("SHAMPOO_")}
        env |= {"PYTHONPATH": str(self._trees[version]), "SHAMPOO_URL": url}
        if token:
            env["SHAMPOO_TOKEN"] = token
        with (self._folder / f"{name}.log").open("wb") as log:
            self._running[name] = subprocess.Popen(
                [sys.executable, *arguments], cwd=self._folder, env=env, stdout=log, stderr=log
            )

    def finish(self, name: str) -> str:
        """Wait for a process to succeed, and return its output."""
        status = self.wait(name)
        if status:
            raise UpgradeFailed(f"{name} exited with status {status}\n{self._tail(name)}")
        return self.read_log(name)

    def wait(self, name: str) -> int:
        """Wait for a process to exit, and return its status."""
        try:
            status = self._running[name].wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise UpgradeFailed(f"{name} did not exit within {TIMEOUT_SECONDS:g} s\n{self._tail(name)}") from None
        del self._running[name]
        return status

    def send_signal(self, names: Iterable[str], signum: int) -> None:
        for name in names:
            self._running[name].send_signal(signum)

    def read_log(self, name: str) -> str:
        return (self._folder / f"{name}.log").read_text()

    def stop(self, names: list[str]) -> None:
        """Shut processes down gracefully."""
        for name in names:
            self._running[name].terminate()
        for name in names:
            self.finish(name)

    def wait_until(self, done: Callable[[], bool], what: str) -> None:
        """Poll until ``done`` returns true. Fail as soon as any process exits."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not done():
            for name, process in self._running.items():
                if process.poll() is not None:
                    raise UpgradeFailed(f"{name} exited early\n{self._tail(name)}")
            if time.monotonic() > deadline:
                logs = "\n".join(map(self._tail, self._running))
                raise UpgradeFailed(f"not within {TIMEOUT_SECONDS:g} s: {what}\n{logs}")
            time.sleep(0.1)

    def close(self) -> None:
        for process in self._running.values():
            process.kill()
            process.wait()

    def _tail(self, name: str) -> str:
        lines = self.read_log(name).splitlines()
        return "\n".join(f"{name}: {line}" for line in lines[-LOG_LINES:])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
