"""How checks read Redis, and how they parse data that may be corrupt.

A check is a generator. It yields a list of reads, receives their values, and returns findings. The reads
of one yield run in one script, so they are a consistent snapshot even on a live queue. A check that proposes a fix must
base it on its last snapshot, because the repair script writes only if that snapshot is still current.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Any, NamedTuple, TypeVar

from shampoo_queue.admin.findings import Finding
from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT
from shampoo_queue.operations.replay import StoredEvent, family_of, read_entry
from shampoo_queue.storage import keys

T = TypeVar("T")

# A command from lua/_inspect.lua, a key without the profile's prefix, and the command's arguments.
Read = tuple[str, ...]
Reading = Generator[list[Read], list[Any], T]
Check = Reading[list[Finding]]

WRONG_TYPE = -1  # returned in place of a value; unlike a string, it cannot be mistaken for a payload
FINISHED_STATES = ("completed", "failed")
_SNAPSHOT_ATTEMPTS = 8


class KeyBusy(Exception):
    """A key changed too often to take a snapshot of it. The check is skipped."""


class Entity(NamedTuple):
    """Anything that has a record and events, such as a job, a lane or the profile itself."""

    family: str
    id: str

    @classmethod
    def of(cls, event: StoredEvent) -> Entity:
        """Return the entity that an event belongs to."""
        return cls(family_of(event), event["entity_id"])

    @property
    def key(self) -> str:
        """The key of its record."""
        return "profile" if self.family == "profile" else key(self.family, self.id)

    @property
    def checkpoint_read(self) -> Read:
        """The read that returns the summary of its trimmed events."""
        return ("HGET", "checkpoint", f"{self.family}:{self.id}")

    def parse_event(self, entries: list[Any]) -> StoredEvent | None:
        """Parse the value of an ``EVENT`` read. Return None unless it is a valid event of this entity."""
        event = parse_event(entries[0]) if entries else None
        return event if event and Entity.of(event) == self else None


def read_related(anchor: Read, related: Callable[[Any], list[Read]]) -> Reading[tuple[Any, list[Any]]]:
    """Take one snapshot of ``anchor`` and of the reads that depend on its value, and return both.

    Raises:
        KeyBusy: The related reads changed on every attempt.
    """
    (value,) = yield [anchor]
    for _ in range(_SNAPSHOT_ATTEMPTS):
        reads = related(value)
        value, *values = yield [anchor, *reads]
        if related(value) == reads:
            return value, values
    raise KeyBusy


def key(family: str, *parts: str) -> str:
    """Build a key without the profile's prefix."""
    return keys.build_key("", family, *parts).removeprefix(keys.prefix(""))


def split_key(name: str) -> tuple[str, list[str]]:
    """Invert `key`. The family is "" if the key is not part of the storage layout."""
    family = keys.BY_NAME.get(name.partition(":")[0])
    if family is None:
        return "", []
    first, *parts = name.split(":", len(family.parts))
    if first != family.name or len(parts) != len(family.parts):
        return "", []
    return first, [part.replace("%3A", ":").replace("%25", "%") for part in parts[:-1]] + parts[-1:]


def encode_commands(commands: Iterable[tuple[str, ...]]) -> list[str]:
    """Flatten reads or writes into script arguments, each preceded by its number of arguments after the key."""
    return [part for command in commands for part in (str(len(command) - 2), *command)]


def decode(reply: Any) -> Any:
    """Decode the strings of a reply losslessly, so that `encode` restores even invalid UTF-8."""
    if isinstance(reply, bytes):
        return reply.decode("utf-8", "surrogateescape")
    return [decode(part) for part in reply] if isinstance(reply, list) else reply


def encode(text: str) -> bytes:
    """Return the bytes that `decode` read a string from."""
    return text.encode("utf-8", "surrogateescape")


def is_number(value: str | None) -> bool:
    """Return whether a value is a non-negative integer in the form that the scripts write."""
    return value is not None and value.isascii() and value.isdigit() and len(value) < 19


def to_int(value: str | None) -> int:
    """Parse a stored integer. An unset or corrupt one counts as 0, as it does in the scripts."""
    return int(value) if value and is_number(value) else 0


def parse_hash(value: Any) -> dict[str, str]:
    """Parse the value of an ``HGETALL`` read. A hash that is too large to read counts as empty."""
    return dict(zip(value[::2], value[1::2], strict=True)) if isinstance(value, list) else {}


def parse_event(entry: Any) -> StoredEvent | None:
    """Parse a stream entry. Return None unless it has the fields of an event and a known name."""
    event = read_entry(entry)
    return event if tuple(event)[:-1] == EVENT_FIELDS and event["event"] in FIELDS_BY_EVENT else None


def entry_number(entry: Any) -> int:
    """Return the event number in a stream entry's ID."""
    return int(decode(entry[0]).partition("-")[0])
