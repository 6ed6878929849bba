"""Run lines of a shell as a person would see them: on a terminal of a hundred columns."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

COLUMNS, ROWS = 100, 40
SECONDS = 60
_PARTS = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]|\r|\n|[^\x1b\r\n]+|\x1b")
_COLOURS = re.compile(r"\x1b\[[0-9;]*m")
_UP, _ERASE = "\x1b[1A", "\x1b[2K"


def environment(**given: str) -> dict[str, str]:
    """Give the environment of a person who has just installed the program, in a home of its own."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("SHAMPOO_", "XDG_"))}
    kept["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{kept['PATH']}"
    kept.pop("NO_COLOR", None)
    return {**kept, "COLUMNS": str(COLUMNS), "LINES": str(ROWS), "TERM": "xterm-256color", **given}


def run(line: str, env: Mapping[str, str], folder: Path) -> tuple[int, str]:
    """Run one line to its end; give its exit status and what then stands on the terminal, with its colours."""
    reader, writer = pty.openpty()
    try:
        with subprocess.Popen(
            ["bash", "-c", line], env=env, cwd=folder, stdin=subprocess.DEVNULL, stdout=writer, stderr=writer
        ) as process:
            os.close(writer)
            received = b"".join(iter(lambda: _read(reader), b""))
            return process.wait(SECONDS), _standing(received.decode())
    finally:
        os.close(reader)


def _read(reader: int) -> bytes:
    try:
        return os.read(reader, 65_536)
    except OSError:  # the last writer has left
        return b""


def plain(text: str) -> str:
    """Take the colours out of a text."""
    return _COLOURS.sub("", text)


def _standing(received: str) -> str:
    """Give what a terminal shows in the end: lines that were erased are gone, and only colours are left of commands."""
    lines, row = [""], 0
    for part in _PARTS.findall(received):
        if part == "\n":
            row += 1
            lines += [""] * (row == len(lines))
        elif part == _UP:
            row = max(0, row - 1)
        elif part == _ERASE:
            lines[row] = ""
        elif _COLOURS.fullmatch(part) or not part.startswith(("\x1b", "\r")):
            lines[row] += part
    return "\n".join(lines)
