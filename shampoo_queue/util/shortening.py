"""Format and shorten the text of an error, so that a traceback keeps the job's own frames and the final error.

A path does not tell which code is the job's, because that can be installed like any library. So every package keeps its
outermost and innermost frames first: of 3 frames in `shop` and 40 in `sqlalchemy`, only the middle of the 40 is lost.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import groupby
from traceback import TracebackException
from types import TracebackType
from typing import NamedTuple

import orjson

# The most that is kept of an exception's message or notes. It is more than is ever logged or stored, so that a later
# cut drops this one, where half of a credential may be left.
MAX_TEXT_LENGTH = 100_000
_MAX_TRACEBACK_LENGTH = 1_000_000
_GAP = "  [truncated]\n"
# A long message in a traceback can be cut down to this fraction of the size limit, to leave room for the frames.
_LONG_PART_SHARE = 1 / 8

# The lines of an exception group have a margin of "|" and "+".
_HEADING = r"(?P<heading>[ |+]*(?:Exception Group )?Traceback \(most recent call last\):\n)"
_FRAME = r'(?P<margin>[ |]+)File "(?P<path>[^"\n]*)", line .*\n(?:(?P=margin) .*\n)*'
_HEADING_OR_FRAME = re.compile(f"^(?:{_HEADING}|{_FRAME})", re.MULTILINE)
_OUTER_HEADINGS = ("Traceback (", "  + Exception Group Traceback (")
_INSTALLED_PACKAGE = re.compile(r".*/(?:site-packages|dist-packages|python3\.\w+)/[^/]+")


class _Part(NamedTuple):
    """A frame with its source lines, a heading, or the text between those, which is usually a message."""

    text: str
    exception: int  # which exception the part belongs to: the number of "Traceback" headings up to here
    package: str = ""  # a frame's installed package, or else its file; empty for other parts


def summarize_error(error: BaseException, frames: TracebackType | None) -> TracebackException:
    """Return the summary of an exception, with its long texts cut, and those of its causes and members.

    They are cut before they are formatted, which makes several copies of each.
    """
    summary = TracebackException(type(error), error, frames, compact=True)
    pending = [summary]
    while pending:
        part = pending.pop()
        pending += filter(None, [part.__cause__, part.__context__, *(part.exceptions or ())])
        fields = vars(part)
        notes = fields["__notes__"]
        if notes and isinstance(notes, list) and all(isinstance(note, str) for note in notes):
            fields["__notes__"] = [_join_ends(notes, "\n", MAX_TEXT_LENGTH)]
        # These are the message and, for a `SyntaxError`, its line of source.
        fields |= {name: keep_ends(value) for name, value in fields.items() if isinstance(value, str)}
    return summary


def format_traceback(summary: TracebackException) -> str:
    """Return a traceback without its final newline. A very long chain of exceptions loses its middle."""
    return _join_ends(summary.format(), "", _MAX_TRACEBACK_LENGTH).rstrip()


def keep_ends(text: str, length: int = MAX_TEXT_LENGTH) -> str:
    """Return a text with no more than `length` of its characters, from both ends."""
    if len(text) <= length:
        return text
    return f"{text[: length // 2]} [truncated] {text[len(text) - length // 2 :]}"


def _join_ends(pieces: Iterable[str], separator: str, length: int) -> str:
    """Return `keep_ends` of the joined pieces, without holding them all."""
    kept: list[str] = []
    size = 0
    for piece in pieces:
        kept.append(keep_ends(piece, length))
        size += len(piece)
        if size > 2 * length:
            kept, size = [keep_ends(separator.join(kept), length)], length
    return keep_ends(separator.join(kept), length)


def shorten_traceback(text: str, max_bytes: int) -> str:
    """Return text that takes at most `max_bytes` in JSON. Text without a traceback keeps both of its ends."""
    text = keep_ends(text, _MAX_TRACEBACK_LENGTH)
    if _measure(text) <= max_bytes:
        return text
    parts = [part for part in _split(text) if part.text]
    if not any(part.package for part in parts):
        return cut_middle(text, max_bytes)
    gap_bytes = _measure(_GAP)
    room = max_bytes - gap_bytes
    part_bytes = _choose_part_limit([_measure(part.text) + gap_bytes for part in parts], room) - gap_bytes
    kept: dict[int, str] = {}
    for index in _order_by_importance(parts):
        shortened = cut_middle(parts[index].text, part_bytes)
        room -= _measure(shortened) + gap_bytes  # also reserve room for a "[truncated]" line after the part
        if room < 0:
            break
        kept[index] = shortened
    pieces = []
    for is_kept, indexes in groupby(range(len(parts)), key=lambda index: index in kept):
        if is_kept:
            pieces += [kept[index] for index in indexes]
        else:
            pieces.append(_GAP)
    return "".join(pieces)


def drop_frames(text: str, path_prefixes: tuple[str, ...]) -> str:
    """Return a traceback without the frames of some files, in its causes too."""
    return re.sub(f"(?m)^{_FRAME}", lambda frame: "" if frame["path"].startswith(path_prefixes) else frame[0], text)


def find_installed_package(path: str) -> str:
    """Return the path of the installed or standard package that a file belongs to, or "" for any other file."""
    match = _INSTALLED_PACKAGE.match(path)
    return match[0] if match else ""


def _split(text: str) -> Iterator[_Part]:
    exception = 0
    position = 0
    for match in _HEADING_OR_FRAME.finditer(text):
        yield _Part(text[position : match.start()], exception)
        position = match.end()
        if match["heading"]:
            exception += 1
            yield _Part(match[0], exception)
        else:
            yield _Part(match[0], exception, find_installed_package(match["path"]) or match["path"])
    yield _Part(text[position:], exception)


def _choose_part_limit(sizes: list[int], room: int) -> int:
    """Return the most that one part may take. Long parts share the room that the short ones leave."""
    minimum = int(room * _LONG_PART_SHARE)
    short = [size for size in sizes if size <= minimum]
    long_count = max(1, len(sizes) - len(short))
    return max(minimum, (room - sum(short)) // long_count)


def _order_by_importance(parts: list[_Part]) -> list[int]:
    """Return the indexes of the parts.

    The main exceptions are the one that was raised, its first cause and, in a group, the last member. A part matters
    less the further it is from those, and the deeper it lies among the frames of its package.
    """
    raised = max((part.exception for part in parts if part.text.startswith(_OUTER_HEADINGS)), default=0)
    main_exceptions = (raised, parts[0].exception, parts[-1].exception)
    groups = defaultdict(list)
    for index, part in enumerate(parts):
        groups[part.exception, part.package].append(index)
    ranks = {}
    for (exception, package), indexes in groups.items():
        distance = min(abs(exception - main) for main in main_exceptions)
        for position, index in enumerate(indexes):
            depth = min(position, len(indexes) - 1 - position)
            # Lower ranks are kept first. On a tie, prefer messages to frames, then the raised exception to other
            # exceptions, and then earlier parts to later ones.
            ranks[index] = (distance + depth, bool(package), exception != raised, index)
    return sorted(ranks, key=lambda index: ranks[index])


def cut_middle(text: str, max_bytes: int) -> str:
    """Return both ends of a text, in at most `max_bytes` of JSON."""
    shortened = keep_ends(text, max_bytes)  # before `_measure`, for which orjson reserves many times a text's size
    keep = min(len(text), max_bytes) // 2
    while _measure(shortened) > max_bytes:
        keep = keep * max_bytes // _measure(shortened)
        shortened = keep_ends(text, 2 * keep)
    return shortened


def _measure(text: str) -> int:
    return len(orjson.dumps(text)) - len('""')
