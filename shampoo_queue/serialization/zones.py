"""Carry the `ZoneInfo` of each datetime beside its JSON, in which RFC 3339 has room only for an offset.

The zones follow the JSON as white space: a compressed table, with a space or a tab for each bit. JSON parsers skip it,
so programs that know nothing of zones read the same data as without it. An extra key would not do, because workers
reject an unknown argument and a result need not be an object. Nor would the job's context, which is limited to 512
bytes and does not reach the reader of a result.

The zones take about 300 bytes of the size limit, and about 20 more for each further value.
"""

import json
import zlib
from datetime import datetime, time, timedelta
from typing import Any
from zoneinfo import ZoneInfo

from pydantic import TypeAdapter
from pydantic_core import TzInfo

from shampoo_queue.serialization.nesting import Path, map_leaves

MAX_TABLE_BYTES = 8 * 2**20  # after decompression

_BLANKS = " \t"
_TO_BLANKS = str.maketrans("01", _BLANKS)
_TO_BITS = str.maketrans(_BLANKS, "01")

_Table = dict[str, tuple[str, bool]]  # maps a value's place to its zone's name and its `fold`
_TABLE = TypeAdapter(_Table, config={"defer_build": True})


class UnknownZone(ValueError):
    """This machine's time zone database lacks the zone of a value."""


def append_zones(value: object, text: str) -> str:
    """Return a value's JSON text, followed by the zones of its datetimes and times if they have any."""
    table: _Table = {}

    def record(leaf: Any, path: Path) -> Any:
        if isinstance(leaf, datetime | time) and isinstance(leaf.tzinfo, ZoneInfo) and leaf.tzinfo.key:
            table[_name_place(leaf, path)] = (leaf.tzinfo.key, bool(leaf.fold))
        return leaf

    map_leaves(value, record)
    if not table:
        return text
    bits = "".join(f"{byte:08b}" for byte in zlib.compress(_TABLE.dump_json(table)))
    return text + bits.translate(_TO_BLANKS)


def restore_zones(value: Any, text: str) -> Any:
    """Return the value that was read from a JSON text, with the zones that follow the text. Raises `UnknownZone`."""
    table = _read_table(text)
    if not table:
        return value

    def restore(leaf: Any, path: Path) -> Any:
        # Leave a value alone if a validator has given it a zone. One that pydantic has parsed has a `TzInfo` or none.
        if isinstance(leaf, datetime | time) and isinstance(leaf.tzinfo, TzInfo | None):
            entry = table.get(_name_place(leaf, path))
            if entry:
                return _move_to_zone(leaf, *entry)
        return leaf

    return map_leaves(value, restore)


def _name_place(leaf: datetime | time, path: Path) -> str:
    if None in path:  # the members of a set share a path
        path = (*path, leaf.replace(tzinfo=None).isoformat(), leaf.strftime("%z"))
    return json.dumps(path, separators=(",", ":"))


def _read_table(text: str) -> _Table:
    bits = text[len(text.rstrip(_BLANKS)) :].translate(_TO_BITS)
    if not bits or len(bits) % 8:
        return {}
    try:
        packed = int(bits, 2).to_bytes(len(bits) // 8)
        return _TABLE.validate_json(zlib.decompressobj().decompress(packed, MAX_TABLE_BYTES))
    except zlib.error, ValueError:  # ordinary white space, from another producer
        return {}


def _move_to_zone(leaf: datetime | time, name: str, fold: bool) -> datetime | time:
    try:
        zone = ZoneInfo(name)
    except KeyError, ValueError, OSError:
        raise UnknownZone("a time zone is missing from this machine's database: update tzdata") from None
    if isinstance(leaf, time):
        return leaf.replace(tzinfo=zone, fold=int(fold))
    sent_offset = leaf.utcoffset()
    if sent_offset is None:  # a validator or serializer has removed the offset on purpose
        return leaf
    # Keep the wall time, even one that a clock change skips, if the offsets agree. RFC 3339 gives them to the minute.
    # They differ if the sender has other rules for the zone, and then the instant counts.
    local = leaf.replace(tzinfo=zone, fold=int(fold))
    if abs(zone.utcoffset(local) - sent_offset) < timedelta(minutes=1):  # type: ignore[operator]  # never None here
        return local
    return leaf.astimezone(zone)
