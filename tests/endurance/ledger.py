"""Append-only files in which the fleet records what it did. They outlive `kill -9` and the queue's retention."""

import os
import time
from array import array
from collections.abc import Iterable
from functools import cache
from pathlib import Path

DIRECTORY_VARIABLE = "ENDURANCE_DIRECTORY"


def record_numbers(name: str, numbers: Iterable[int]) -> None:
    """Append job numbers, four bytes each."""
    os.write(_open(name), array("I", numbers))


def record_start(name: str, number: int, attempt: int) -> None:
    """Append the time at which a probe or a schedule's job started. All processes share the monotonic clock."""
    os.write(_open("starts"), f"{name} {number} {attempt} {time.monotonic()}\n".encode())


def locate(name: str) -> Path:
    """Return the path of a file, in a process of the fleet."""
    return Path(os.environ[DIRECTORY_VARIABLE], name)


@cache
def _open(name: str) -> int:
    return os.open(locate(name), os.O_WRONLY | os.O_CREAT | os.O_APPEND)


class Reader:
    """Reads what was appended to a file since the previous call. An incomplete record waits for the next one."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self._path = path
        self._offset = 0

    def read_numbers(self) -> Iterable[int]:
        """Return the new records of `record_numbers`."""
        numbers = array("I")
        data = self._read()
        size = len(data) - len(data) % numbers.itemsize
        self._offset += size
        numbers.frombytes(data[:size])
        return numbers

    def read_starts(self) -> list[tuple[str, int, int, float]]:
        """Return the name, number, attempt and time of the new records of `record_start`."""
        data = self._read()
        size = data.rfind(b"\n") + 1
        self._offset += size
        rows = map(str.split, data[:size].decode().splitlines())
        return [(name, int(number), int(attempt), float(at)) for name, number, attempt, at in rows]

    def _read(self) -> bytes:
        with self._path.open("rb") as file:
            file.seek(self._offset)
            return file.read()
