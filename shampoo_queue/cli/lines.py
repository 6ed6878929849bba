"""Read an input with one payload on each line, in constant memory."""

import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from io import TextIOWrapper
from typing import IO, Any, TextIO

import click

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.util.reading import BYTE_ORDER_MARK


class InputFile(click.File):
    """The type of an argument that names a file, or stdin as `-`."""

    def __init__(self) -> None:
        super().__init__("rb")

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> IO[Any]:
        if value == "-" and sys.stdin is None:
            self.fail("stdin is closed", param, ctx)
        return super().convert(value, param, ctx)


@contextmanager
def as_text(source: IO[bytes]) -> Iterator[TextIO]:
    """Decode UTF-8 with any line ending. Invalid bytes become lone surrogates, so that their line can be named."""
    text = TextIOWrapper(source, "utf-8", "surrogateescape")
    try:
        yield text
    finally:
        text.detach()  # leaves `source` open, because it may be stdin


def read_payloads(text: TextIO) -> Iterator[tuple[int, str]]:
    """Yield the number and content of each line that is not blank.

    Raises:
        InvalidArgument: A line has a NUL character, or cannot be read.
    """
    for number, payload in _read_lines(text):
        if "\0" in payload:
            raise InvalidArgument(
                f"line {number}: it has a NUL character, as UTF-16 does; save the input as UTF-8 text"
            )
        yield number, payload


def mark_stalls(text: TextIO, payloads: Iterator[tuple[int, str]]) -> Iterator[tuple[int, str] | None]:
    """Yield the payloads of `text`, and None whenever it is a pipe or terminal that has nothing more to read yet."""
    can_stall = not text.seekable()
    for payload in payloads:
        yield payload
        if can_stall and not select.select([text], [], [], 0)[0]:
            yield None


def count_payloads(text: TextIO) -> int:
    """Return how many lines are not blank, without consuming them. Return 0 for a pipe, which can be read only once."""
    if not text.seekable():
        return 0
    start = text.tell()
    count = sum(1 for _line in _read_lines(text))
    text.seek(start)
    return count


def _read_lines(text: TextIO) -> Iterator[tuple[int, str]]:
    """Yield the lines that are not blank. Stop at one that no payload can hold, of which only the start is read."""
    max_length = limit("payload")
    read_line = partial(text.readline, max_length + len(BYTE_ORDER_MARK + "\n"))
    number = 0
    try:
        for number, line in enumerate(iter(read_line, ""), 1):
            # Any line can start with a byte order mark, because `cat` joins files that each have one.
            payload = line.removeprefix(BYTE_ORDER_MARK).removesuffix("\n")
            if len(payload) > max_length:
                yield number, payload
                return
            if payload.strip():
                yield number, payload
    except OSError as error:
        raise InvalidArgument(f"line {number + 1}: cannot read it: {error.strerror}") from None
