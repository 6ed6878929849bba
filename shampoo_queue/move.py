"""Move a paused profile to another server: copy its keys in bounded steps, prove the copy, and let it run there.

Keys are copied by what they hold, not as dumps: servers of any two versions can be source and target, and a history of
millions of events never travels in one piece. What idle callers left for a moment stays behind; they come anew.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any

from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import ConfigurationError, ShampooError
from shampoo_queue.elements import PAGE, TYPES, Part, Words, family, held, looking, page, reading, sizing, writing
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation, RedisRequest
from shampoo_queue.storage.keys import GLOBAL_PROFILE, build_key, prefix

# Of what is left behind nothing outlives a minute.
LEFT_BEHIND = ("waiting", "waiter", "wake", "watched", "maintenance")
MARK = "moving"  # a field of the target's `profile` until its copy is proved
MOVED = "moved"  # a field of the source's from then on: where to
CAME = "came"  # a field of the target's from then on: the state in which it came

_SCANNED = 500  # keys in one look
_TOGETHER = 32  # keys in one sending; each may hold a payload


class CopyDiffers(ShampooError):
    """The copy is not what the source holds; the message names keys. The target stays paused."""


class Transfer:
    """A move of one profile from one opened queue to another, in steps that can be made again after a failure."""

    def __init__(self, source: Shampoo, target: Shampoo) -> None:
        if source.profile != target.profile:
            raise ConfigurationError("a profile keeps its name")
        self._source, self._target = source, target
        self.profile = source.profile
        self._hash = build_key(source.profile, "profile")

    def most_keys(self) -> int:
        """Give how many keys the source's server holds in all, at least as many as the profile has."""
        return int(_ask(self._source, "DBSIZE"))

    def begin(self) -> None:
        """Check both sides and mark the target as a copy in the making, paused. Raises `ConfigurationError`."""
        here = self._facts(self._source)
        if b"paused" not in here:
            raise ConfigurationError(f"profile {self.profile} is not paused: shampoo pause --whole-profile")
        mark = _mark(here)
        there = self._facts(self._target)
        if MOVED.encode() in here and there and MARK.encode() not in there and b"paused" not in there:
            raise ConfigurationError(f"profile {self.profile} was moved already: --forget deletes it here")
        fresh = not there and not any(chain.from_iterable(_scanned(self._target)))
        begun = there.get(MARK.encode()) == mark
        proved = MARK.encode() not in there and b"paused" in there and _mark(there) == mark
        if not (fresh or begun or proved):
            raise ConfigurationError(
                f"the target holds a half-made copy of another profile {self.profile}: remove it with --discard"
                if MARK.encode() in there
                else f"the target holds a profile {self.profile} already"
            )
        for _ in _scanned(self._source):
            pass  # names what is no key of a profile before anything is written
        here.pop(MOVED.encode(), None)
        flat = chain.from_iterable(here.items()) if fresh else ()
        _ask(self._target, "HSET", self._hash, *flat, MARK, mark)
        if self._facts(self._source).get(MARK.encode()) is not None:
            _ask(self._source, "HDEL", self._hash, MARK)
            raise ConfigurationError("source and target are the same server")

    def copy(self) -> Iterator[int]:
        """Copy every key; give how many are done, now and then."""
        done = 0
        for found in _scanned(self._source):
            for some in _sendings(found):
                parts = _first_pages(self._source, some, self._begun(some))
                self._write(parts)
                for more in chain.from_iterable(_further(self._source, part) for part in parts):
                    self._write([more])
                done += len(some)
                yield done

    def compare(self) -> Iterator[int]:
        """Hold each side against the other; raise `CopyDiffers`, or give how many keys agree, now and then."""
        done = 0
        for found in _scanned(self._source):
            for some in _sendings(found):
                parts = _first_pages(self._source, some, {})
                self._hold(parts)
                for more in chain.from_iterable(_further(self._source, part) for part in parts):
                    self._hold([more])
                done += len(some)
                yield done
        for found in _scanned(self._target):
            stands = _ask_all(self._source, [("EXISTS", key) for key in found])
            extra = [key for key, one in zip(found, stands, strict=True) if not one and not _passes(key)]
            if extra:
                raise CopyDiffers(f"only the target holds {_shown(extra)}")
            yield done
        here, there = self._facts(self._source), self._facts(self._target)
        here.pop(MOVED.encode(), None)
        there.pop(MARK.encode(), None)
        if there != here:
            raise CopyDiffers(f"the copy differs in {self._hash}")

    def tokens(self) -> int:
        """Let the tokens of the profile lead to it at the target too; give how many there are."""
        count = 0
        for token_id in self._token_ids():
            way = build_key(GLOBAL_PROFILE, "token", token_id)
            leads = _ask(self._source, "GET", way, outside=True)
            if leads is not None:
                _ask(self._target, "SET", way, leads, outside=True)
                _ask(self._target, "SADD", build_key(GLOBAL_PROFILE, "profiles"), self.profile, outside=True)
                count += 1
        return count

    def finish(self) -> None:
        """Let the target run, which is an event there. The source stays paused, and says where the profile is now."""
        _ask(self._source, "HSET", self._hash, MOVED, self._target.url)
        _ask(self._target, "HSET", self._hash, CAME, _mark(self._facts(self._source)))
        _ask(self._target, "HDEL", self._hash, MARK, MOVED)
        self._target.ops.resume_profile()

    def forget(self) -> Iterator[int]:
        """Delete the profile at the source, once it goes on at the target; give how many keys are gone."""
        here, there = self._facts(self._source), self._facts(self._target)
        number, came = here.get(b"seq", b"0"), there.get(CAME.encode()) == _mark(here)
        if not came:  # versions before 0.5.0 left no such field, only the history
            events = _ask(self._target, "XRANGE", build_key(self.profile, "history"), number, number)
            came = bool(events) and here.get(b"head") in events[0][1]
        goes_on = int(there.get(b"seq", b"0")) > int(number) and MARK.encode() not in there
        if b"paused" not in here or not came or not goes_on:
            raise ConfigurationError(f"profile {self.profile} does not go on at the target: nothing was deleted")
        for token_id in self._token_ids():
            _ask(self._source, "DEL", build_key(GLOBAL_PROFILE, "token", token_id), outside=True)
        _ask(self._source, "SREM", build_key(GLOBAL_PROFILE, "profiles"), self.profile, outside=True)
        yield from self._delete(self._source)

    def discard(self) -> Iterator[int]:
        """Delete a half-made copy at the target; give how many keys are gone, now and then."""
        if MARK.encode() not in self._facts(self._target):
            raise ConfigurationError(f"the target holds no half-made copy of profile {self.profile}")
        yield from self._delete(self._target)

    def _delete(self, queue: Shampoo) -> Iterator[int]:
        """Delete every key of the profile, last the one that says that it is paused."""
        done = 0
        for found in _scanned(queue, all_of_them=True):
            done += sum(_ask_all(queue, [("UNLINK", key) for key in found if key != self._hash.encode()]))
            yield done
        yield done + _ask(queue, "UNLINK", self._hash)

    def _facts(self, queue: Shampoo) -> dict[bytes, bytes]:
        reply = _ask(queue, "HGETALL", self._hash)
        flat = list(reply) if isinstance(reply, list) else list(chain.from_iterable(reply.items()))
        return dict(zip(flat[::2], flat[1::2], strict=True))

    def _begun(self, found: list[bytes]) -> dict[bytes, Any]:
        """Give where streams go on whose beginning the target holds already: entries cannot be added twice."""
        begun = {}
        for key in found:
            if TYPES[family(key)] == "stream":
                newest = _ask(self._target, "XREVRANGE", key, "+", "-", "COUNT", 1)
                begun[key] = b"(" + newest[0][0] if newest else b"-"
        return begun

    def _write(self, parts: list[Part]) -> None:
        """Write pages at the target; what expires at the source does there too."""
        passing = [part.key for part in parts if _passes(part.key)]
        left = dict(zip(passing, _ask_all(self._source, [("PTTL", key) for key in passing]), strict=True))
        _ask_all(self._target, [words for part in parts for words in writing(part, left.get(part.key, 0))])

    def _hold(self, parts: list[Part]) -> None:
        """Hold pages against what the target has of them. The profile's own hash is held to the other apart."""
        parts = [part for part in parts if part.elements and part.key != self._hash.encode()]
        replies = iter(_ask_all(self._target, [words for part in parts for words in (looking(part), sizing(part.key))]))
        differing = []
        for part in parts:
            shown, size = next(replies), next(replies)
            expired = _passes(part.key) and not size
            if not expired and (held(part, shown), size) != (part.elements, part.size):
                differing.append(part.key)
        if differing:
            raise CopyDiffers(f"the copy differs in {_shown(differing)}")

    def _token_ids(self) -> Iterator[str]:
        first = 0
        while some := _ask(self._source, "ZRANGE", build_key(self.profile, "tokens"), first, first + PAGE - 1):
            yield from map(decode_text, some)
            first += len(some)


def _mark(facts: dict[bytes, bytes]) -> bytes:
    """Name the state of a paused profile: its newest event and the link of that."""
    return facts.get(b"seq", b"") + b" " + facts.get(b"head", b"")


def _passes(key: bytes) -> bool:
    """Tell whether a key expires by itself."""
    return family(key) == "replay"


def _shown(found: list[bytes]) -> str:
    more = f" and {len(found) - 3} more" if len(found) > 3 else ""
    return ", ".join(map(decode_text, found[:3])) + more


# Commands -------------------------------------------------------------------------------------------------------


def _sent(step: RedisRequest | list[RedisRequest]) -> Operation[Any]:
    return (yield step)


def _ask(queue: Shampoo, *words: str | bytes | int, outside: bool = False) -> Any:
    return queue.execute(_sent(Command(words, outside=outside)))


def _ask_all(queue: Shampoo, commands: list[Words]) -> list[Any]:
    if not commands:
        return []
    replies: list[Any] = queue.execute(_sent([Command(words) for words in commands]))
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return replies


def _scanned(queue: Shampoo, all_of_them: bool = False) -> Iterator[list[bytes]]:
    """Walk the keys of a profile that are moved, or all of them; a key may come twice. Names what is no key of ours."""
    start = prefix(queue.profile)
    cursor: Any = b"0"
    while True:
        cursor, found = _ask(queue, "SCAN", cursor, "MATCH", f"{start}*", "COUNT", _SCANNED)
        strange = [key for key in found if family(key) not in TYPES]
        if strange and not all_of_them:
            raise ConfigurationError(f"{_shown(strange)}: no key of a profile, see shampoo doctor")
        moved = [key for key in found if all_of_them or family(key) not in LEFT_BEHIND]
        if moved:
            yield moved
        if decode_text(cursor) == "0":
            return


def _sendings(found: list[bytes]) -> Iterator[list[bytes]]:
    for n in range(0, len(found), _TOGETHER):
        yield found[n : n + _TOGETHER]


def _first_pages(queue: Shampoo, found: list[bytes], begun: dict[bytes, Any]) -> list[Part]:
    replies = iter(_ask_all(queue, [w for key in found for w in (reading(key, begun.get(key)), sizing(key))]))
    return [page(key, begun.get(key), next(replies), next(replies)) for key in found]


def _further(queue: Shampoo, part: Part) -> Iterator[Part]:
    while part.following is not None:
        reply = _ask(queue, *reading(part.key, part.following))
        part = page(part.key, part.following, reply, part.size)
        yield part
