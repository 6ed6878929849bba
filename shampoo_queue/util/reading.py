"""Read files and messages as UTF-8 text, up to a limit from `contract.limits`."""

import codecs
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import ConfigurationError

BYTE_ORDER_MARK = "\ufeff"
_CHUNK_BYTES = 65_536  # a read allocates all that it asks for, even from a tiny file
_UTF16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_IS_UTF16 = "it is UTF-16; save it as UTF-8"


class Unreadable(ValueError):
    """An input is too large, or is not UTF-8 text. The message says which, and never quotes the input."""


def check_size(size: int, limit_name: str) -> None:
    """Raise `Unreadable` if a number of bytes exceeds the named limit."""
    if size > limit(limit_name):
        raise Unreadable(f"it is larger than the limit of {limit(limit_name):,} bytes")


def read_bytes(file: IO[bytes], limit_name: str, *, one_line: bool = False) -> bytes:
    """Return the rest of a stream, or its next line. Raises `Unreadable` at the first byte beyond the limit."""
    read = file.readline if one_line else file.read
    content = bytearray()
    while len(content) <= limit(limit_name):
        size = min(_CHUNK_BYTES, limit(limit_name) + 1 - len(content))
        chunk = read(size)
        content += chunk
        # Stop at a short read, because a terminal reports its end only once.
        if len(chunk) < size or (one_line and chunk.endswith(b"\n")):
            break
    check_size(len(content), limit_name)
    return bytes(content)


def decode(content: bytes, encoding: str = "utf-8-sig", errors: str = "strict") -> str:
    """Decode UTF-8, by default without its byte order mark. Raises `Unreadable`."""
    if content.startswith(_UTF16_MARKS):
        raise Unreadable(_IS_UTF16)
    try:
        return content.decode(encoding, errors)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise Unreadable(f"line {line} is not valid UTF-8; save it as UTF-8") from None


def decode_document(content: bytes, errors: str = "strict") -> str:
    """Like `decode`, for text that we parse. Unlike a payload, it cannot have NUL, which UTF-16 without a mark has."""
    text = decode(content, errors=errors)
    if "\0" in text:
        raise Unreadable("it has a NUL character, as UTF-16 and binary files do; save it as UTF-8")
    return text


@contextmanager
def open_file(path: str | Path, name: str = "", *, allow_pipe: bool = True) -> Iterator[IO[bytes]]:
    """Open a file for a block, and turn the block's `OSError` or `Unreadable` into a `ConfigurationError`.

    Args:
        name: What the file is. The message then has the path only if that exists, because a mistaken path may be the
            secret that belongs in the file.
        allow_pipe: False for a file that is read again or rewritten, which only a regular file can be.
    """
    try:
        if not allow_pipe and not stat.S_ISREG(os.stat(path).st_mode):
            raise Unreadable("it is not a regular file")  # noqa: TRY301 - reported like the block's errors
        with open(path, "rb") as file:
            yield file
    except OSError as error:
        raise ConfigurationError(f"cannot read {name or path}: {error.strerror}") from None
    except Unreadable as error:
        raise ConfigurationError(f"cannot read {f'{name} {path}' if name else path}: {error}") from None


def read_file(path: str | Path, limit_name: str, *, allow_pipe: bool = True, errors: str = "strict") -> str:
    """Return the text of a file. Raises `ConfigurationError`, which names the file and the cause."""
    with open_file(path, allow_pipe=allow_pipe) as file:
        return decode_document(read_bytes(file, limit_name), errors)


def read_marker(path: Path) -> str:
    """Return the text of a small file that we wrote, or "" if it is missing or damaged."""
    with suppress(FileNotFoundError, Unreadable), open(path, "rb") as file:
        return decode_document(read_bytes(file, "setting_file"))
    return ""
