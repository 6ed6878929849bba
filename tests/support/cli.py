"""Run the `shampoo` command against the profile under test."""

import gc
import io
import json
import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any
from unittest import mock

import pytest

from shampoo_queue.cli.root import run
from tests.support.queue import Queue
from tests.support.servers import wait_until

PROGRAM = [sys.executable, "-m", "shampoo_queue.cli"]
TERMINAL_ESCAPES = "\x1b]0;owned\x07\x1b[2J\x9b31m\r\n\u202eevil"


@dataclass
class CliResult:
    """The exit status, stdout and stderr of one invocation."""

    status: int
    out: bytes
    err: str

    @property
    def json(self) -> Any:
        """The JSON document on stdout."""
        return json.loads(self.out)

    @property
    def error(self) -> str:
        """The status and error code, such as "1 denied". Asserts that the error line is the only output."""
        assert self.out == b""
        match = re.fullmatch(r"(\w+): \S.*\n", self.err)
        assert match, self.err
        return f"{self.status} {match[1]}"


class _FakeStream(io.BytesIO):
    def __init__(self, tty: bool, errno: int = 0) -> None:
        super().__init__()
        self._tty = tty
        self._errno = errno

    def isatty(self) -> bool:
        return self._tty

    def write(self, data: Any) -> int:
        if self._errno:
            raise OSError(self._errno, os.strerror(self._errno))
        return super().write(data)


@contextmanager
def restore_process_state() -> Iterator[None]:
    """Undo what a service sets up for the life of its process: logging, variables and the garbage collector."""
    logger = logging.getLogger("shampoo_queue")
    handlers, last_resort = logger.handlers, logging.lastResort
    level, root_level, threshold = logger.level, logging.root.level, gc.get_threshold()
    try:
        with mock.patch.dict(os.environ):
            logger.handlers = handlers.copy()
            yield
    finally:
        if logging.lastResort:
            logging.root.removeHandler(logging.lastResort)
        logger.handlers, logging.lastResort = handlers, last_resort
        logger.setLevel(level)
        logging.root.setLevel(root_level)
        gc.set_threshold(*threshold)


class Cli:
    """Runs commands with the URL and profile of `queue` in the environment."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.env = {"SHAMPOO_URL": queue.engine.url, "SHAMPOO_PROFILE": queue.profile, "SHAMPOO_OPERATOR": "operator"}

    def run(
        self,
        *arguments: str,
        input: bytes = b"",
        env: Mapping[str, str | None] | None = None,
        tty: bool = False,
        encoding: str = "utf-8",
        stdout_errno: int = 0,
    ) -> CliResult:
        """Run a command in this process.

        None in `env` unsets a variable. `tty` makes the output a terminal. `stdout_errno` makes writes to stdout fail.
        """
        out, err = _FakeStream(tty, stdout_errno), _FakeStream(tty)
        inherited = dict.fromkeys(name for name in os.environ if name.startswith("SHAMPOO_"))
        with pytest.MonkeyPatch.context() as patch:
            for name, value in {**inherited, **self.env, **(env or {})}.items():
                if value is None:
                    patch.delenv(name, raising=False)
                else:
                    patch.setenv(name, value)
            for name, buffer in (("stdin", io.BytesIO(input)), ("stdout", out), ("stderr", err)):
                patch.setattr(sys, name, io.TextIOWrapper(buffer, encoding))
            with restore_process_state() if {"work", "pump", "serve"} & set(arguments) else nullcontext():
                status = run(list(arguments))
            return CliResult(status, out.getvalue(), err.getvalue().decode(encoding))

    def done(self, *arguments: str, input: bytes = b"", env: Mapping[str, str | None] | None = None) -> Any:
        """Run a command that must succeed, and return its parsed JSON output."""
        result = self.run(*arguments, input=input, env=env)
        assert result.status == 0, result.err
        return result.json

    def environment(self, env: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return the environment for a subprocess."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("SHAMPOO_")}
        return inherited | self.env | dict(env or {})

    def process(
        self, *arguments: str | bytes, input: bytes | None = b"", env: Mapping[str, str] | None = None, **options: Any
    ) -> CliResult:
        """Run a command in a subprocess. This is slow: use it only where real file descriptors matter."""
        options.setdefault("stdout", subprocess.PIPE)
        options.setdefault("stderr", subprocess.PIPE)
        child = subprocess.run([*PROGRAM, *arguments], input=input, env=self.environment(env), timeout=60, **options)
        return CliResult(child.returncode, child.stdout or b"", (child.stderr or b"").decode(errors="surrogateescape"))


def on_terminal(
    cli: Cli, *arguments: str, columns: int = 100, env: dict[str, str] | None = None, status: int = 0
) -> str:
    """Run a command in this process as if on a color terminal, and return its stdout."""
    terminal = {"TERM": "xterm-256color", "COLUMNS": str(columns), "LINES": "24", "NO_COLOR": None}
    result = cli.run(*arguments, env={**terminal, **(env or {})}, tty=True)
    assert result.status == status, result.err
    return result.out.decode()


def signal_until_exit(process: subprocess.Popen[Any], signum: int) -> None:
    """Repeat a signal until the process exits. The first repetitions count as duplicates."""

    def has_exited() -> bool:
        process.send_signal(signum)
        return process.poll() is not None

    wait_until(has_exited, "the process exits")


def plain(text: str) -> str:
    """Strip color codes."""
    return re.sub(r"\x1b\[[0-9;]*m", "", text)
