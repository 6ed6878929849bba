"""Names built to leave their place: whatever has which name, no key of another profile or another name is touched."""

from __future__ import annotations

import random
from unicodedata import category

import pytest

from shampoo_queue.storage.keys import GLOBAL_PROFILE, prefix
from tests.support.audit import TEMPORARY_FAMILIES
from tests.support.queue import Engine, Queue
from tests.system.security.living import live

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

# What separates, quotes, matches or ends something, in keys, in hash tags, in patterns and in Lua.
NAMES = (
    "a", "a:b", "a:", ":a", "a%3Ab", "a%", "%", "*", "a*", "?", "[a]", "\\", "{a}", "}", "a}:b", "{", "..", " ", "a ",
    "A", "grant:a", "project:a", "kind:a", "jobs:a", "000000000001:a", "%s", "%1", "-", "0", "'", '"', "é", "e\u0301",
)  # fmt: skip


def of_plane(chance: random.Random, plane: int) -> str:
    """Draw a name of 128 bytes, or just below, out of one plane of Unicode."""
    name = ""
    while len(name.encode()) <= 124:
        drawn = chr(plane * 0x10000 + chance.randrange(0x800 if plane == 0 else 0, 0xFFFE))
        name += "" if category(drawn) in ("Cc", "Cs") else drawn
    return name


EVERY = [*NAMES, *(of_plane(random.Random(plane), plane) for plane in range(17))]


def facts(queue: Queue) -> set[str]:
    """Give what stands in the profile, a fact an entry; not what expires, and not what is counted of the whole."""
    found = set()
    for key, (kind, content) in queue.contents().items():
        family = key.split(":")[2]
        if family not in (*TEMPORARY_FAMILIES, "profile"):
            parts = content.items() if kind == "hash" else [content] if kind == "string" else content
            found |= {repr((key, part)) for part in parts if part[0]}
    return found


def elsewhere(queue: Queue) -> dict[bytes, bytes]:
    """Dump every key of the server that is not the profile's and does not expire."""
    ours = prefix(queue.profile).encode()
    keys = [key for key in queue.command("KEYS", "*") if not key.startswith(ours)]
    return {key: queue.command("DUMP", key) for key in keys if queue.command("PTTL", key) < 0}


@pytest.mark.parametrize("names", [EVERY[n::8] for n in range(8)], ids=range(8))
def test_what_happens_under_one_name_touches_no_other(engine: Engine, queue: Queue, names: list[str]) -> None:
    neighbour = Queue(engine)
    for each in (neighbour, queue):
        live(each, "neighbour")
    before, others = facts(queue), elsewhere(queue)
    for name in names:
        live(queue, name)
        now, others_now = facts(queue), elsewhere(queue)
        assert before <= now, (name, before - now)
        assert others.items() <= others_now.items(), name
        added = others_now.keys() - others.keys()
        assert all(key.startswith(f"{prefix(GLOBAL_PROFILE)}token:".encode()) for key in added), name
        before = now
    neighbour.close()
