"""What carries moves to the server and their replies back, once each, over redis-py's connections.

Two wires run operations, one blocking (`wire_blocking`) and one on asyncio (`wire_asyncio`); what they share is here,
and that is everything but the waiting. Sending again is decided there and nowhere below; only NOSCRIPT, which says that
nothing ran, is repeated at once.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from redis.exceptions import NoScriptError, RedisError, ResponseError

from shampoo_queue.contract.errors import NotDurable, Unavailable
from shampoo_queue.storage import keys
from shampoo_queue.storage.commands import BlockingPop, Command, RedisRequest, ScriptCall
from shampoo_queue.transport import scripts
from shampoo_queue.transport.durability import Assurance, DurabilityLevel, pairs
from shampoo_queue.transport.retry import TRANSIENT_ERRORS, RetryState, error_word, leaves_clean
from shampoo_queue.transport.rollback import number_in
from shampoo_queue.transport.topology import Route, check_schema, check_server

log = logging.getLogger("shampoo_queue")

AHEAD = 8  # moves of a stream that are on their way at a time
MEMORY = DurabilityLevel("memory", 1.0)


def not_run(moves: list[RedisRequest], replies: list[Any]) -> dict[int, ScriptCall]:
    """Give the moves, by place, that did not run because their script was not loaded."""
    pairs = enumerate(zip(moves, replies, strict=True))
    return {n: move for n, (move, reply) in pairs if isinstance(reply, NoScriptError) and isinstance(move, ScriptCall)}


def filled(replies: list[Any], places: Iterable[int], again: list[Any]) -> list[Any]:
    found = dict(zip(places, again, strict=True))
    return [found.get(n, reply) for n, reply in enumerate(replies)]


def not_missing(error: Exception) -> Exception | None:
    """Leave out that a script was not loaded: nothing ran, and the next try loads it."""
    return None if isinstance(error, NoScriptError) else error


def once_more(move: RedisRequest) -> RedisRequest:
    """Give what is sent again of a move that failed in company: of a sleep no more than the look for its sign."""
    return replace(move, seconds=0.0) if isinstance(move, BlockingPop) else move


def all_clean(replies: list[Any]) -> bool:
    return all(leaves_clean(reply) for reply in replies if isinstance(reply, Exception))


def has_given_up(replies: Iterable[Any]) -> bool:
    """Tell whether the queue was away for longer than a call waits."""
    return any(isinstance(reply, Unavailable) and not isinstance(reply, NotDurable) for reply in replies)


def never_sent(moves: Iterable[RedisRequest]) -> list[Any]:
    """Answer moves that were to follow others for which the queue was away too long."""
    return [Unavailable("it went away before this was sent", request_id=move.request_id) for move in moves]


def to_repeat(moves: Sequence[RedisRequest], replies: Sequence[Any]) -> dict[int, RedisRequest]:
    """Give what is sent again, by place: the reply was lost, or the server took no moves at the moment."""
    found = {}
    for n, (move, reply) in enumerate(zip(moves, replies, strict=True)):
        refused = isinstance(reply, ResponseError)
        if isinstance(reply, RedisError | OSError) and (not refused or error_word(reply) in TRANSIENT_ERRORS):
            if isinstance(move, ScriptCall) and not refused:
                move.unanswered = True
            found[n] = once_more(move)
    return found


class Streaming:
    """Moves on their way one after the other: those sent, with the patience for each, and the replies so far.

    When a connection breaks, those that were sent are settled, and the rest goes on over another one.
    """

    def __init__(self, moves: Iterator[ScriptCall], seconds: float) -> None:
        self._moves, self._seconds = moves, seconds
        self.over = False  # whether all were sent
        self.begin()

    def begin(self) -> None:
        """Begin on a connection."""
        self.sent: list[RedisRequest] = []
        self.patiences: list[RetryState] = []
        self.replies: list[Any] = []

    def __iter__(self) -> Iterator[ScriptCall]:
        for move in self._moves:
            self.sent.append(move)
            self.patiences.append(RetryState(move, self._seconds))
            yield move
        self.over = True

    @property
    def ahead(self) -> int:
        """How many are sent and have no reply yet."""
        return len(self.sent) - len(self.replies)

    def fail(self, error: Exception) -> None:
        """Let this be the reply to all that have none."""
        self.replies += [error] * self.ahead


class EitherWire:
    """What both wires share: the route, the profile, and how a move is spelled on the connection."""

    def __init__(
        self, route: Route, profile: str, retry_seconds: float, lua: Path | None = None, level: DurabilityLevel = MEMORY
    ) -> None:
        self.route, self.profile = route, profile
        self.retry_seconds = retry_seconds
        self.assurance = Assurance(profile, level)
        self.warnings: list[str] = []
        self.schema = 0  # what the profile had at the last start, be it refused
        # While a slot moves key by key, its node runs no script that names a key which is not there. In a cluster each
        # of ours names one that never is, so that none meets half a profile.
        missing = (keys.build_key(profile, "job", "-"),) if route.in_cluster else ()
        self._named = (str(1 + len(missing)), keys.build_key(profile, "profile"), *missing)
        self.rollbacks = self.assurance.watch.rollbacks
        self._outside: Any = None

    def _for_outside(self) -> Any:
        """Give the wire to what belongs to no profile, when that is another server than the profile's."""
        if self._outside is None and (route := self.route.outside()):
            self._outside = type(self)(route, keys.GLOBAL_PROFILE, self.retry_seconds)
        return self._outside

    def _script(self, move: ScriptCall) -> scripts.Script:
        script = scripts.script(move.script, scripts.folder_overrides.get(self.profile))
        return script.plain if self.route.in_memory else script

    def _spelled(self, move: RedisRequest, pool: Any) -> tuple[Any, ...]:
        # No number is left to hiredis: it crashes when a signal's handler raises while it spells one.
        if isinstance(move, Command):
            return tuple(str(part) if isinstance(part, int) else part for part in move.arguments)
        if isinstance(move, BlockingPop):
            # Shorter than the time after which a silent server counts as gone.
            silence = pool.connection_kwargs.get("socket_timeout")
            seconds = min(move.seconds, silence * 0.8) if silence else move.seconds
            return ("BLPOP", keys.build_key(self.profile, move.family, move.name), f"{max(seconds, 0.001):.3f}")
        return ("EVALSHA", self._script(move).sha, *self._named, *move.arguments)

    def _patiences(self, moves: list[RedisRequest]) -> list[RetryState]:
        """Give the patience for each of moves that travel together; those behind a sleep are not answered before it."""
        slept = sum(move.seconds for move in moves if isinstance(move, BlockingPop))
        return [
            RetryState(move, self.retry_seconds + (0 if isinstance(move, BlockingPop) else slept)) for move in moves
        ]

    def _loads(self, missing: Iterable[RedisRequest]) -> list[RedisRequest]:
        """Give what loads the scripts of these moves.

        It travels ahead of them in one packet, so that between the two the server hardly serves anybody else: one who
        flushes its scripts all the time does not starve us.
        """
        texts = {move.script: self._script(move).text for move in missing if isinstance(move, ScriptCall)}
        return [Command(("SCRIPT", "LOAD", text)) for text in texts.values()]

    def _opening(self, pool: Any) -> list[tuple[Any, ...]]:
        """Spell what is asked at the start, in one packet; `_accept` takes the replies."""
        self.assurance.wait_within(pool.connection_kwargs.get("socket_timeout"))
        return [_INFO, _CONFIG, *self.assurance.opening()]

    def _accept(self, replies: list[Any]) -> None:
        """Hold the server against what the queue and its caller need, at start-up."""
        info, config, *opening = replies
        for reply in replies:
            if isinstance(reply, Exception) and (reply is info or not isinstance(reply, ResponseError)):
                raise reply
        facts = dict(line.split(":", 1) for line in info.decode("utf-8", "replace").splitlines() if ":" in line)
        settings = pairs(config)  # none where a managed server keeps them to itself
        self.warnings = check_server(
            self.route.name, facts | {"save": settings.get("save", "?")}, settings.get("maxmemory-policy")
        )
        self.schema = number_in(opening[0], 1)
        check_schema(self.route.name, self.profile, self.schema)
        self.warnings += self.assurance.accept(self.route.name, facts, settings, opening)
        for warning in self.warnings:
            log.warning(warning)


_INFO = ("INFO",)
_CONFIG = ("CONFIG", "GET", "maxmemory-policy", "save", "appendonly", "appendfsync", "no-appendfsync-on-rewrite")
