"""How checks read Redis, and how they parse data that may be corrupt.

A check is a generator. It yields a list of reads, receives their values, and reports findings. The reads
of one yield run in one script, so they are a consistent snapshot even on a live queue.
"""

from collections.abc import Generator
from typing import Any, NamedTuple

from shampoo_queue.admin.checks.replay import StoredEvent, family_of, parse_event
from shampoo_queue.operations.queries.history import event_id
from shampoo_queue.storage import keys

# A command from lua/manage/inspect.lua, a key without the profile's prefix, and the command's arguments.
Read = tuple[str, ...]
type Reading[T] = Generator[list[Read], list[Any], T]
Check = Reading[None]

# A read returns this instead of a value if its key has the wrong Redis type.
WRONG_TYPE = -1
NEWEST_EVENT: Read = ("XREVRANGE", "history", "+", "-", "COUNT", "1")
OLDEST_EVENT: Read = ("XRANGE", "history", "-", "+", "COUNT", "1")
OLDEST_IN_JOURNAL: Read = ("XRANGE", "journal", "-", "+", "COUNT", "1")
# The fields of the profile that say how far the deletion of jobs has come.
PRUNED_FIELDS = tuple(f"{index}_pruned" for index in keys.FINISHED_INDEXES)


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
        if self.family == "profile":
            return "profile"
        return key(self.family, self.id)

    def parse_event(self, entries: list[Any]) -> StoredEvent | None:
        """Parse the value of an `event_read`. Return None unless it is a valid event of this entity."""
        event = first_event(entries)
        if event and Entity.of(event) == self:
            return event
        return None


def event_read(number: int, stream: str = "history") -> Read:
    """Return the read for one event."""
    return ("XRANGE", stream, f"0-{number}", f"0-{number}")


def first_number(entries: list[Any]) -> int:
    """Return the event number of the first stream entry, or 0 if there is none."""
    if not entries:
        return 0
    return event_id(entries[0])


def first_event(entries: list[Any]) -> StoredEvent | None:
    """Return the event of the first stream entry, or None if there is none or it is malformed."""
    if not entries:
        return None
    return parse_event(entries[0])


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
    return first, [keys.unescape(part) for part in parts[:-1]] + parts[-1:]


def decode(reply: Any) -> Any:
    """Decode the strings of a reply losslessly, so that even a name with invalid UTF-8 can be sent back."""
    if isinstance(reply, bytes):
        return reply.decode("utf-8", "surrogateescape")
    if isinstance(reply, list):
        return [decode(part) for part in reply]
    return reply
