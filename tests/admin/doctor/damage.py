"""Damage one key of a profile as a slip of the hand, a crash or another program would, chosen by a seed."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from shampoo_queue.storage.keys import prefix
from tests.admin.doctor.scene import Scene

# What an event or a second copy tells nothing of: the value that a caller gave and that stands in one field only.
# An edit of these that is itself a proper value leaves no trace; one that no move could have written is found.
UNTOLD = {"job": {"result_ref", "due_at"}, "lane": {"result_commit"}, "token": {"scope", "digest", "expires_at"}}


@dataclass(frozen=True)
class Damage:
    """What was done to which key."""

    what: str
    family: str
    key: str
    detail: str = ""


class Damager:
    """One seeded choice at a time, of a key of the profile and of what to do to it."""

    def __init__(self, scene: Scene, seed: int) -> None:
        self.scene, self.random = scene, random.Random(seed)
        self.start = prefix(scene.queue.profile)

    def families(self, found: Iterable[str]) -> dict[str, list[str]]:
        """Sort keys by family."""
        families: dict[str, list[str]] = {}
        for key in sorted(found):
            families.setdefault(key.removeprefix(self.start).partition(":")[0], []).append(key)
        return families

    def damage(self) -> Damage:
        """Damage one key; families have the same chance each, then their keys."""
        found = self.scene.queue.snapshot()
        families = self.families(found)
        family = self.random.choice(sorted(families))
        key = self.random.choice(families[family])
        kind, content, _ = found[key]
        ways: list[Callable[[str, str, Any], str]] = [self.delete, self.replace, self.expire, self.stray_key]
        of_kind: dict[str, list[Callable[[str, str, Any], str]]] = {
            "hash": [self.delete_field, self.edit_field, self.garble_field, self.stray_field] * 2,
            "zset": [self.delete_member, self.edit_score, self.stray_member, self.garble_member] * 2,
            "string": [self.append],
            "stream": [self.delete_event, self.stray_event],
        }
        ways += of_kind.get(kind, [])
        way = self.random.choice(ways)
        detail = way(key, family, content)
        return Damage(way.__name__, family, key, detail)

    def delete(self, key: str, family: str, content: Any) -> str:
        self.scene.command("DEL", key)
        return ""

    def replace(self, key: str, family: str, content: Any) -> str:
        self.scene.command("DEL", key)
        if isinstance(content, str):
            self.scene.command("HSET", key, "a", "b")
        else:
            self.scene.command("SET", key, "no such thing")
        return ""

    def expire(self, key: str, family: str, content: Any) -> str:
        self.scene.command("PEXPIRE", key, 3_600_000)
        return ""

    def stray_key(self, key: str, family: str, content: Any) -> str:
        name = self.random.choice([f"{self.start}notes", f"{key}:copy", f"{self.start}{family}x"])
        self.scene.command("SET", name, "mine")
        return name

    def delete_field(self, key: str, family: str, content: dict[str, str]) -> str:
        field = self.random.choice(sorted(content))
        self.scene.command("HDEL", key, field)
        return f"{field} {content[field]!r}"

    def edit_field(self, key: str, family: str, content: dict[str, str]) -> str:
        field = self.random.choice(sorted(content))
        value = content[field]
        new = str(int(value) + self.random.choice((-1, 1, 1000))) if value.isdigit() else f"{value}x"
        self.scene.command("HSET", key, field, new)
        return f"{field} {value!r} to {new!r}"

    def garble_field(self, key: str, family: str, content: dict[str, str]) -> str:
        field = self.random.choice(sorted(content))
        new = self.random.choice(["", "garbage", content[field] + "\n", "-1", "1e9"])
        self.scene.command("HSET", key, field, new)
        return f"{field} {content[field]!r} to {new!r}"

    def stray_field(self, key: str, family: str, content: dict[str, str]) -> str:
        self.scene.command("HSET", key, "stray", "1")
        return "stray"

    def delete_member(self, key: str, family: str, content: list[tuple[str, float]]) -> str:
        member = self.random.choice(content)[0]
        self.scene.command("ZREM", key, member)
        return member

    def edit_score(self, key: str, family: str, content: list[tuple[str, float]]) -> str:
        member, score = self.random.choice(content)
        new = self.random.choice([score - 1, score + 100_000, 0])
        self.scene.command("ZADD", key, new, member)
        return f"{member} {score} to {new}"

    def stray_member(self, key: str, family: str, content: list[tuple[str, float]]) -> str:
        self.scene.command("ZADD", key, 7, "stray")
        return "stray"

    def garble_member(self, key: str, family: str, content: list[tuple[str, float]]) -> str:
        member, score = self.random.choice(content)
        self.scene.command("ZREM", key, member)
        self.scene.command("ZADD", key, score, f"{member}x")
        return member

    def append(self, key: str, family: str, content: str) -> str:
        self.scene.command("APPEND", key, "garbage")
        return ""

    def delete_event(self, key: str, family: str, content: list[tuple[str, list[str]]]) -> str:
        number = self.random.choice(content)[0]
        self.scene.command("XDEL", key, number)
        return number

    def stray_event(self, key: str, family: str, content: list[tuple[str, list[str]]]) -> str:
        number = f"{int(content[-1][0].partition('-')[0]) + 1}-0"
        self.scene.command("XADD", key, number, "event", "job.created", "entity_id", "stray")
        return number
