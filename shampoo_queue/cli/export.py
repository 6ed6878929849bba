"""``shampoo export``: everything there is as JSON lines, in a copy that can go on where it broke off."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click
import orjson

from shampoo_queue.admin.export import PARTS, parse_cursor
from shampoo_queue.cli import streams
from shampoo_queue.cli.options import Command, current
from shampoo_queue.cli.output import ProgressCallback, is_interactive, progress
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument

if TYPE_CHECKING:
    from shampoo_queue.client import Shampoo

_TAIL = 65_536
_BEGINNING = b'{"cursor":"'  # of every line that an export or an archive holds
Write = Callable[[Iterable[Mapping[str, Any]]], None]


@click.command(cls=Command)
@click.argument("part", metavar="[jobs|history|all]", type=click.Choice((*PARTS, "all")), default="all")
@click.option("--out", metavar="FILE", help="Write a new file instead of standard output.")
@click.option("--resume", metavar="FILE", help="Go on with a file that an export began; begin it where there is none.")
@click.option("--after", metavar="CURSOR", help="Begin after this cursor, which each line carries.")
def export(part: str, out: str | None, resume: str | None, after: str | None) -> None:
    """Print all jobs, with their payloads, and all events as JSON lines.

    A line is complete in itself. Jobs come in the order of their last events; one that moves during the export comes
    once more, and its last line counts. Events that were trimmed are told of no more.
    """
    if resume and (out or after):
        raise click.UsageError("--resume takes the place of --out and --after: the file tells where it broke off")
    # The queue first: a copy that cannot begin leaves no file in the way of the next one.
    with current().connect() as queue, _lines(out, resume) as (write, broke_off), progress() as show:
        cursor = broke_off or after
        for name in _parts(part, cursor):
            begin = cursor if cursor and cursor.startswith(name) else f"{name}:0"
            _copy(queue, begin, write, show)


def _parts(part: str, cursor: str | None) -> tuple[str, ...]:
    """Give the parts that are still to come after a cursor."""
    wanted = PARTS if part == "all" else (part,)
    if cursor is None:
        return wanted
    at, _ = parse_cursor(cursor)
    if at not in wanted:
        raise InvalidArgument(f"the cursor is in {at}, which is not exported")
    return wanted[wanted.index(at) :]


def _copy(queue: Shampoo, cursor: str, write: Write, show: ProgressCallback) -> None:
    """Copy one part from a cursor to its end."""
    part, begin = parse_cursor(cursor)
    end, more = queue.ops.export_end(), True
    while more:
        page = queue.ops.export_page(cursor)
        write(page.lines)
        cursor, more = page.cursor, page.more
        show(part, parse_cursor(cursor)[1] - begin, end - begin)


# Lines ------------------------------------------------------------------------------------------------------------


def encoded(lines: Iterable[Mapping[str, Any]]) -> bytes:
    """Write objects as JSON lines."""
    return b"".join(orjson.dumps(line, option=orjson.OPT_APPEND_NEWLINE) for line in lines)


def to_stdout(lines: Iterable[Mapping[str, Any]]) -> None:
    """Write objects as JSON lines to standard output, where a terminal must not obey them."""
    if is_interactive():
        for line in lines:
            streams.write_json(line)
    elif content := encoded(lines):
        streams.write_text(content.decode())


@contextmanager
def _lines(out: str | None, resume: str | None) -> Iterator[tuple[Write, str | None]]:
    """Give what writes lines, and the cursor after which a file that is gone on with broke off."""
    name = resume or out
    if name is None:
        yield to_stdout, None
        return
    with named(name):
        file = _opened(name, new=resume is None)
    with named(name), file:
        cursor = _end_of(file) if resume else None

        def write(lines: Iterable[Mapping[str, Any]]) -> None:
            file.write(encoded(lines))
            file.flush()

        yield write, cursor
        os.fsync(file.fileno())


@contextmanager
def named(name: str) -> Iterator[None]:
    """Name the file in whatever the system says of it."""
    try:
        yield
    except OSError as error:
        raise ConfigurationError(f"{name} cannot be written: {error.strerror}") from None


def _opened(name: str, *, new: bool) -> IO[bytes]:
    """Open a file that only its owner reads, for it holds payloads."""
    flags = os.O_RDWR | os.O_CREAT | (os.O_EXCL if new else 0)
    return os.fdopen(os.open(Path(name), flags, 0o600), "r+b")


def end_last_line(name: str) -> None:
    """Let a file that is written on end with a whole line. One that broke off is cut away: nothing relied on it.

    Raises `InvalidArgument` where it was none of an archive's.
    """
    if not os.path.isfile(name):
        return
    with open(name, "r+b") as file:
        end = file.seek(0, os.SEEK_END)
        begin = _after_newline(file, end)
        file.seek(begin)
        rest = file.read()
        try:
            if rest and orjson.loads(rest) is not None:
                file.write(b"\n")
        except orjson.JSONDecodeError:
            if not _is_ours(rest):
                raise InvalidArgument(f"{name} is no archive: nothing was written to it") from None
            file.truncate(begin)


def _end_of(file: IO[bytes]) -> str | None:
    """Cut off a line that was not finished, and give the cursor of the last one before; None where there is none.

    Raises `InvalidArgument` for a file that no export began, and leaves it as it is.
    """
    end = _after_newline(file, file.seek(0, os.SEEK_END))
    begin = _after_newline(file, max(0, end - 1))
    file.seek(begin)
    last, rest = file.read(end - begin), file.read()
    cursor: Any = None
    try:
        if last:
            cursor = orjson.loads(last)["cursor"]
            parse_cursor(cursor)
    except (orjson.JSONDecodeError, KeyError, TypeError, InvalidArgument):
        cursor = False
    if cursor is False or not _is_ours(rest):
        raise InvalidArgument("the file to go on with is none that an export began")
    file.truncate(end)
    file.seek(end)
    return cursor  # type: ignore[no-any-return]


def _is_ours(line: bytes) -> bool:
    """Tell whether a line, of which the end may be missing, begins like an export's."""
    return _BEGINNING.startswith(line[: len(_BEGINNING)])


def _after_newline(file: IO[bytes], before: int) -> int:
    """Find the place behind the last newline that stands before a place; 0 when there is none."""
    while before:
        begin = max(0, before - _TAIL)
        file.seek(begin)
        found = file.read(before - begin).rfind(b"\n")
        if found >= 0:
            return begin + found + 1
        before = begin
    return 0
