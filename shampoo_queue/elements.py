"""Spell what reads, writes and looks up the content of a key, a page at a time, whatever its type. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any

from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.keys import KEYS

TYPES = {key.name: key.type for key in KEYS}
PAGE = 500  # elements of one key in one sending

Words = tuple[str | bytes | int, ...]


@dataclass(frozen=True, slots=True)
class Part:
    """A page of one key: its elements, where the next page begins (None at the end), and how large the whole key is.

    An element is a tuple: of a string the string, of a hash a field and its value, of a sorted set a member and its
    score, of a stream an id and what stands under it.
    """

    key: bytes
    elements: list[tuple[bytes, ...]]
    following: Any
    size: int

    @property
    def type(self) -> str:
        return TYPES[family(self.key)]


def family(key: bytes) -> str:
    """Give the family of a key of a profile, as the table of keys names it."""
    return decode_text(key).partition("}:")[2].partition(":")[0]


def sizing(key: bytes) -> Words:
    """Ask how many elements a key has; of a string, how many bytes."""
    return {"string": "STRLEN", "hash": "HLEN", "zset": "ZCARD", "stream": "XLEN"}[TYPES[family(key)]], key


def reading(key: bytes, place: Any) -> Words:
    """Ask for one page of a key, from a place on."""
    match TYPES[family(key)]:
        case "string":
            return ("GET", key)
        case "hash":
            return ("HSCAN", key, place or 0, "COUNT", PAGE)
        case "zset":
            return ("ZRANGE", key, place or 0, (place or 0) + PAGE - 1, "WITHSCORES")
        case _:
            return ("XRANGE", key, place or "-", "+", "COUNT", PAGE)


def page(key: bytes, place: Any, reply: Any, size: int) -> Part:
    """Read the answer to `reading`."""
    elements: list[tuple[bytes, ...]]
    match TYPES[family(key)]:
        case "string":
            return Part(key, [] if reply is None else [(reply,)], None, size)
        case "hash":
            following, flat = reply
            return Part(key, _pairs(flat), None if decode_text(following) == "0" else following, size)
        case "zset":
            elements = [(member, _score(score)) for member, score in _pairs(reply)]
            return Part(key, elements, (place or 0) + PAGE if len(elements) == PAGE else None, size)
        case _:
            elements = [(entry_id, *fields) for entry_id, fields in reply]
            return Part(key, elements, b"(" + elements[-1][0] if len(elements) == PAGE else None, size)


def writing(part: Part, left: int) -> Iterator[Words]:
    """Spell what writes a page; ``left`` are the milliseconds that a key has to live, 0 for ever."""
    if not part.elements or left < 0:  # empty, or gone by now
        return
    match part.type:
        case "string":
            yield ("SET", part.key, *part.elements[0], *(("PX", left) if left else ()))
        case "hash":
            yield ("HSET", part.key, *chain.from_iterable(part.elements))
        case "zset":
            yield ("ZADD", part.key, *chain.from_iterable((score, member) for member, score in part.elements))
        case _:
            for entry in part.elements:
                yield ("XADD", part.key, *entry)


def looking(part: Part) -> Words:
    """Ask for the elements of a page, by name."""
    names = [element[0] for element in part.elements]
    match part.type:
        case "string":
            return ("GET", part.key)
        case "hash":
            return ("HMGET", part.key, *names)
        case "zset":
            return ("ZMSCORE", part.key, *names)
        case _:
            return ("XRANGE", part.key, names[0], names[-1])


def held(part: Part, shown: Any) -> list[tuple[Any, ...]]:
    """Read the answer to `looking` as elements."""
    names = [element[0] for element in part.elements]
    match part.type:
        case "string":
            return [(shown,)]
        case "hash":
            return list(zip(names, shown, strict=True))
        case "zset":
            return [(name, score if score is None else _score(score)) for name, score in zip(names, shown, strict=True)]
        case _:
            return [(entry_id, *fields) for entry_id, fields in shown]


def _pairs(flat: Any) -> list[tuple[bytes, ...]]:
    """Pair up a flat list; RESP3 gives scores in pairs already."""
    if flat and isinstance(flat[0], list | tuple):
        return [tuple(pair) for pair in flat]
    return list(zip(flat[::2], flat[1::2], strict=True))


def _score(score: Any) -> bytes:
    """Spell a score alike whatever protocol it came by."""
    return f"{float(score):.17g}".encode()
