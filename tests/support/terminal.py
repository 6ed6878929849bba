"""An emulated terminal. It shows what a person would see, which the bytes that a program writes do not."""

import os
import pty
import select
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import pyte

from tests.support.servers import wait_until

COLUMNS = 80
LINES = 24
TIMEOUT_SECONDS = 60
# Makes stdin the controlling terminal, as a shell would have it, and then becomes the command.
LOGIN = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"


class Screen:
    """The lines that remain after some output."""

    def __init__(self, output: bytes = b"", lines: int = LINES) -> None:
        self._screen = pyte.HistoryScreen(COLUMNS, lines, history=10_000)
        self._screen.set_mode(pyte.modes.LNM)  # a line feed also returns the cursor
        self.feed = pyte.ByteStream(self._screen).feed
        self.feed(output)

    @property
    def visible(self) -> list[str]:
        return [line.rstrip() for line in self._screen.display]

    @property
    def scrollback(self) -> list[str]:
        return ["".join(line[column].data for column in range(COLUMNS)).rstrip() for line in self._screen.history.top]

    @property
    def text(self) -> str:
        """The scrollback and the visible lines. A full line is joined to the next one."""
        return "".join(line if len(line) == COLUMNS else f"{line}\n" for line in self.scrollback + self.visible)


class Terminal:
    """A command that runs in the foreground of a pseudo-terminal."""

    def __init__(self, process: subprocess.Popen[bytes], descriptor: int, first_modes: list[Any]) -> None:
        self.process = process
        self._descriptor = descriptor
        self._first_modes = first_modes
        self._screen = Screen()

    def read(self) -> str:
        """Return all that the screen and its scrollback show now."""
        while select.select([self._descriptor], [], [], 0)[0] and (output := os.read(self._descriptor, 65_536)):
            self._screen.feed(output)
        return self._screen.text

    def type(self, keys: str) -> None:
        os.write(self._descriptor, keys.encode())

    def has_changed_modes(self) -> bool:
        return termios.tcgetattr(self._descriptor) != self._first_modes

    def wait_for(self, text: str) -> None:
        wait_until(lambda: text in self.read(), f"the screen shows {text!r}", TIMEOUT_SECONDS)

    def wait_for_exit(self, repeat_signal: int | None = None) -> int:
        def has_exited() -> bool:
            self.read()  # or the command would block when the terminal's buffer is full
            if repeat_signal:
                self.process.send_signal(repeat_signal)
            return self.process.poll() is not None

        wait_until(has_exited, "the command exits", TIMEOUT_SECONDS)
        return self.process.returncode


@contextmanager
def run_in_terminal(command: Sequence[str], env: Mapping[str, str]) -> Iterator[Terminal]:
    """Start a command, and kill its process group at the end of the block."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (LINES, COLUMNS))
    modes = termios.tcgetattr(ours)
    env = {**env, "TERM": "xterm", "COLUMNS": str(COLUMNS), "LINES": str(LINES)}
    with subprocess.Popen([sys.executable, "-Sc", LOGIN, *command], stdin=theirs, env=env) as process:
        terminal = Terminal(process, ours, modes)
        try:
            yield terminal
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            print(terminal.read())  # for the report of a failed test
            os.close(ours)
            os.close(theirs)
