"""Files that must survive an interrupted command: JSON-lines exports, archives and saved scan progress."""

from __future__ import annotations

import mmap
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

import orjson

from shampoo_queue.cli import streams
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument

Lines = Iterable[Mapping[str, Any]]

_LINE_PREFIX = b'{"cursor":"'  # of every line in an export or archive
_CURSOR = re.compile(re.escape(_LINE_PREFIX) + rb'([a-z]+:[0-9]+)"')


@contextmanager
def file_errors(path: str) -> Iterator[None]:
    """Turn an `OSError` into a `ConfigurationError` that names the file."""
    try:
        yield
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be written: {error.strerror}") from None


def write_atomically(path: str, text: str) -> None:
    """Replace a file's content, so that an interruption leaves either the old or the new version."""
    with file_errors(path):
        descriptor, temporary = tempfile.mkstemp(dir=Path(path).parent, prefix=f".{Path(path).name}.")
        with os.fdopen(descriptor, "wb") as file:
            file.write(text.encode())
        os.replace(temporary, path)


def encode_lines(lines: Lines) -> bytes:
    """Encode objects as JSON lines."""
    return b"".join(orjson.dumps(line, option=orjson.OPT_APPEND_NEWLINE) for line in lines)


def print_lines(lines: Lines) -> None:
    """Print JSON lines, with control characters escaped if stdout is a terminal."""
    if sys.stdout.isatty():
        for line in lines:
            streams.write_json(line)
    elif content := encode_lines(lines):
        streams.write_text(content.decode())


@contextmanager
def open_export(path: str, *, resume: bool) -> Iterator[tuple[Callable[[Lines], None], str | None]]:
    """Yield a function that appends lines, and the cursor of the file's last complete line if it has one.

    A new file is readable only by its owner, because it contains payloads.

    Raises:
        ConfigurationError: The file cannot be written, or it exists and ``resume`` is false.
        InvalidArgument: The file is not an export. It is left unchanged.
    """
    flags = os.O_RDWR | os.O_CREAT | (0 if resume else os.O_EXCL)
    with file_errors(path), os.fdopen(os.open(path, flags, 0o600), "r+b") as file:

        def write(lines: Lines) -> None:
            file.write(encode_lines(lines))
            file.flush()

        yield write, _resume_export(file) if resume else None
        os.fsync(file.fileno())


def _resume_export(file: IO[bytes]) -> str | None:
    """Remove a partial last line, and return the cursor of the line before it."""
    last_line, partial_line = _read_tail(file)
    match = _CURSOR.match(last_line)
    if (last_line and not match) or not _starts_like_export(partial_line):
        raise InvalidArgument("cannot resume: the file is not an export")
    file.truncate(file.seek(-len(partial_line), os.SEEK_END))
    return match[1].decode() if match else None


def end_last_line(path: str) -> None:
    """Prepare an archive for appending: terminate its last line, or remove it if it is partial.

    Raises:
        InvalidArgument: The file is not an archive. It is left unchanged.
    """
    if not os.path.isfile(path):
        return
    with open(path, "r+b") as file:
        _, line = _read_tail(file)
        try:
            if line and orjson.loads(line) is not None:
                file.write(b"\n")
        except orjson.JSONDecodeError:
            if not _starts_like_export(line):
                raise InvalidArgument(f"{path} is not an archive; it was left unchanged") from None
            file.truncate(file.tell() - len(line))


def _starts_like_export(partial_line: bytes) -> bool:
    return _LINE_PREFIX.startswith(partial_line[: len(_LINE_PREFIX)])


def _read_tail(file: IO[bytes]) -> tuple[bytes, bytes]:
    """Seek to the end, and return the last complete line and whatever follows it."""
    if not file.seek(0, os.SEEK_END):
        return b"", b""
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        end = content.rfind(b"\n") + 1
        start = content.rfind(b"\n", 0, max(0, end - 1)) + 1
        return content[start:end], content[end:]
