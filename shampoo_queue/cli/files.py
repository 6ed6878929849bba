"""Files that must survive an interrupted command: JSON-lines exports, archives and saved scan progress."""

from __future__ import annotations

import mmap
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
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
        raise ConfigurationError(f"{path} cannot be written: {error.strerror or error}") from None


def write_atomically(path: str, text: str) -> None:
    """Replace a file's content, so that an interruption leaves either the old or the new version."""
    with file_errors(path):
        descriptor, temporary = tempfile.mkstemp(dir=Path(path).parent, prefix=f".{Path(path).name}.")
        with os.fdopen(descriptor, "wb") as file:
            file.write(text.encode())
        os.replace(temporary, path)


def _encode_lines(lines: Lines) -> bytes:
    return b"".join(orjson.dumps(line, option=orjson.OPT_APPEND_NEWLINE) for line in lines)


def print_lines(lines: Lines) -> None:
    """Print JSON lines, with control characters escaped if stdout is a terminal."""
    if sys.stdout.isatty():
        for line in lines:
            streams.write_json(line)
    elif content := _encode_lines(lines):
        streams.write_text(content.decode())


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)  # it will contain payloads


def _append(file: IO[bytes], lines: Lines, *, sync: bool = False) -> None:
    file.write(_encode_lines(lines))
    file.flush()
    if sync:
        os.fsync(file.fileno())


@contextmanager
def open_export(path: str, *, resume: bool) -> Iterator[tuple[Callable[[Lines], None], str | None]]:
    """Yield a function that appends lines, and the cursor of the last complete line. A partial line is removed.

    Raises:
        ConfigurationError: The file cannot be written, or it exists and ``resume`` is false.
        InvalidArgument: The file is not an export. It is left unchanged.
    """
    with file_errors(path), open(path, "a+b" if resume else "xb", opener=_open_private) as file:
        last_line, partial_line = _read_tail(file)
        cursor = _CURSOR.match(last_line)
        if (last_line and not cursor) or not _starts_like_export(partial_line):
            raise InvalidArgument("cannot resume: the file is not an export")
        file.truncate(file.tell() - len(partial_line))
        yield partial(_append, file), cursor[1].decode() if cursor else None
        os.fsync(file.fileno())


@contextmanager
def open_archive(path: str) -> Iterator[Callable[[Lines], None]]:
    """Yield a function that appends lines and syncs them. "-" means stdout. A partial last line is removed.

    Raises:
        InvalidArgument: The file is not an archive. It is left unchanged.
    """
    if path == "-":
        yield _archive_to_stdout
        return
    with file_errors(path), open(path, "a+b", opener=_open_private) as file:
        _, line = _read_tail(file)
        try:
            if line and orjson.loads(line) is not None:  # only the newline is missing
                file.write(b"\n")
        except orjson.JSONDecodeError:
            if not _starts_like_export(line):
                raise InvalidArgument(f"{path} is not an archive; it was left unchanged") from None
            file.truncate(file.tell() - len(line))
        yield partial(_append, file, sync=True)


def _archive_to_stdout(lines: Lines) -> None:
    print_lines(lines)
    with suppress(OSError):  # a pipe cannot be synced
        os.fsync(sys.stdout.fileno())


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
