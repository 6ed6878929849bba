"""Wait after a write until it is as safe as was asked: on disk, or on replicas.

================ ==================================================================================================
``memory``       the answer comes when the server has made the write; costs nothing
``fsynced``      when the server's disk has it: under ``appendfsync always``, which is looked at after each write
``replicated:N`` when the memory of N replicas has it: by WAIT
================ ==================================================================================================

With ``appendfsync always`` a server gives no reply before the write is on disk. WAITAOF is not relied on: under
``everysec`` some versions answer it before the fsync (redis/redis#13793).

What is asked behind a write goes after its reply, and only when that tells of a change: refusals and empty claims wait
for nothing. A server waits for what the connection itself wrote; an answer that was remembered from an earlier call may
have been written by another, so a write that changes nothing goes before the wait then.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from redis.exceptions import ConnectionError as RedisConnectionError
from redis.exceptions import RedisError, ResponseError

from shampoo_queue.contract.errors import ConfigurationError, EngineError, NotDurable
from shampoo_queue.storage import keys
from shampoo_queue.storage.commands import DurableReply, Effect, Operation, RedisRequest, ScriptCall, T
from shampoo_queue.transport import scripts
from shampoo_queue.transport.retry import TRANSIENT_ERRORS, error_word
from shampoo_queue.transport.rollback import Spelled, Watch

Then = Callable[[list[Any]], list[Spelled]]

_ON_DISK = {"appendonly": "yes", "appendfsync": "always", "no-appendfsync-on-rewrite": "no"}
_SETTINGS = ("CONFIG", "GET", *_ON_DISK)
_MOST_REPLICAS = 100


def defer_not_durable(operation: Operation[T]) -> Operation[T]:
    """Let an operation go on where a write stands; raise `NotDurable` at its end, with what it gives, if one was."""
    short: NotDurable | None = None
    go_on: Callable[[], Any] = partial(next, operation)
    while True:
        try:
            step = go_on()
        except StopIteration as ended:
            if short is None:
                return ended.value  # type: ignore[no-any-return]
            short.result = ended.value
            raise short from None
        try:
            reply = yield step
            if isinstance(reply, list) and isinstance(step, list):
                short = next((one for one in reply if isinstance(one, NotDurable)), short)
                reply = [one.result if isinstance(one, NotDurable) else one for one in reply]
            go_on = partial(operation.send, reply)
        except NotDurable as missed:
            short = missed
            go_on = partial(operation.send, missed.result)
        except BaseException as error:
            go_on = partial(operation.throw, error)


@dataclass(frozen=True, slots=True)
class DurabilityLevel:
    """How safe a write is to be before its answer comes, and for how long that is waited for."""

    name: str
    seconds: float
    replicas: int = 0

    @classmethod
    def read(cls, text: Any, seconds: Any) -> DurabilityLevel:
        """Read what a program asks for; raise `ConfigurationError`."""
        if not isinstance(seconds, int | float) or isinstance(seconds, bool) or not 0.001 <= seconds <= 60:
            raise ConfigurationError("durability_seconds must be from 0.001 to 60")
        if text in ("memory", "fsynced"):
            return cls(text, seconds)
        replicas = re.fullmatch(r"replicated:([1-9][0-9]{0,2})", text) if isinstance(text, str) else None
        if replicas and int(replicas[1]) <= _MOST_REPLICAS:
            return cls(text, seconds, int(replicas[1]))
        raise ConfigurationError(
            f"durability must be 'memory', 'fsynced' or 'replicated:N', N from 1 to {_MOST_REPLICAS}"
        )

    def shortfall(self, reply: Any) -> str:
        """Say what is missing by the reply to the waiting command; nothing when the level is reached."""
        if self.replicas:
            late = f"{reply} of {self.replicas} replicas have it after {float(self.seconds):g} seconds"
            return "" if reply >= self.replicas else late
        return "" if pairs(reply).items() >= _ON_DISK.items() else "the server no longer fsyncs always"


class Assurance:
    """What a wire sends behind writes: the wait for their level, and a look whether the queue went back."""

    def __init__(
        self,
        profile: str,
        level: DurabilityLevel,
    ) -> None:
        self.level, self.watch = level, Watch(profile)
        self._place = self.watch.place
        self.nudge: Spelled = ("HINCRBY", keys.build_key(profile, "profile"), "history_bytes", "0")
        self.waiting: Spelled | None = None
        self._on = False

    # At the start ---------------------------------------------------------------------------------------------

    def opening(self) -> list[Spelled]:
        """Spell what is asked at the start: the first look, and whether the user may wait."""
        self._place = self.watch.place
        return [*self.watch.look(self._place), *([("WAIT", "0", "1")] if self.level.replicas else [])]

    def accept(
        self, name: str, facts: Mapping[str, str], settings: Mapping[str, str], replies: Sequence[Any]
    ) -> list[str]:
        """Hold the server against the level, from the replies to `opening`; raise `EngineError`, or give warnings.

        ``facts`` are the server's INFO, ``settings`` what it tells of its configuration.
        """
        self.watch.looked(self._place, replies)
        self.watch.rest()
        self._on = True
        if self.level.replicas:
            return self._accept_replicas(name, facts, replies[-1])
        if self.level.name == "fsynced":
            _accept_disk(name, facts, settings)
        return []

    def refuse_in_memory(self, name: str) -> None:
        """Raise for an engine that lives inside the process, unless no more than its memory was asked for."""
        if self.level.name != "memory":
            raise EngineError(f"{name} has neither disk nor replicas: durability can only be 'memory' there")

    def wait_within(self, socket_timeout: float | None) -> None:
        """Spell the waiting command so that the server answers before it counts as silent."""
        seconds = min(self.level.seconds, socket_timeout * 0.8) if socket_timeout else self.level.seconds
        milliseconds = str(max(1, round(seconds * 1000)))
        if self.level.replicas:
            self.waiting = ("WAIT", str(self.level.replicas), milliseconds)
        elif self.level.name == "fsynced":
            self.waiting = _SETTINGS

    def _accept_replicas(self, name: str, facts: Mapping[str, str], probed: Any) -> list[str]:
        if isinstance(probed, ResponseError) and error_word(probed) == "NOPERM":
            raise EngineError(f"{name}: durability {self.level.name!r} needs WAIT, which this Redis user may not run")
        connected = facts.get("connected_slaves", "0")
        if not connected.isdigit() or int(connected) >= self.level.replicas:
            return []
        return [
            f"{name} has {connected} of the {self.level.replicas} replicas that each write waits for: "
            "until they are there, every write ends in an error, although it stands"
        ]

    # Around a packet ------------------------------------------------------------------------------------------

    def lets_alone(self, connection: Any) -> bool:
        """Tell whether moves on a connection may travel with nothing around them, as mostly they may."""
        if self._on:
            self.watch.meet(connection, look=self.waiting is not None)
        return self.waiting is None and not self.watch.due

    def around(self, connection: Any, moves: Sequence[RedisRequest], repeated: bool = False) -> Escort | None:
        """Give what travels with these moves; mostly nothing. ``repeated`` says that an earlier try was unanswered."""
        if self.lets_alone(connection):
            return None
        if not self._on or not any(_writes(move) for move in moves):
            return None
        return Escort(self, moves, repeated)

    def refused(self, move: RedisRequest, reply: Any) -> bool:
        """Whether a reply is a refusal, or to a move that found nothing to do."""
        if isinstance(reply, Exception):
            return True
        return isinstance(move, ScriptCall) and move.classify(reply) is Effect.UNCHANGED


def _accept_disk(name: str, facts: Mapping[str, str], settings: Mapping[str, str]) -> None:
    """Raise `EngineError` unless the server gives no reply before the write is on its disk."""
    if facts.get("aof_enabled") == "0" or settings.get("appendonly") == "no":
        raise EngineError(f"{name} keeps no append-only file, so nothing is fsynced: CONFIG SET appendonly yes")
    if not settings.keys() >= _ON_DISK.keys():
        raise EngineError(
            f"{name} does not tell this user its settings, so 'fsynced' cannot be promised: let the user run "
            "CONFIG GET (+config|get), or ask for less"
        )
    for setting, wanted in _ON_DISK.items():
        if settings[setting] != wanted:
            raise EngineError(
                f"{name} has {setting} {settings[setting]!r}, so an answer may come before the write is on disk: "
                f"CONFIG SET {setting} {wanted}"
            )


class Escort:
    """The commands around the moves of one packet, and what their replies say of the moves'.

    ``ahead`` go before the moves in their packet, `again` after their replies, all on one connection.
    """

    def __init__(self, assurance: Assurance, moves: Sequence[RedisRequest], repeated: bool) -> None:
        self._assurance, self._moves, self._repeated = assurance, moves, repeated
        self._watch, self._waiting = assurance.watch, assurance.waiting
        self._place = self._watch.place
        self.ahead: list[Spelled] = self._watch.look(self._place) if self._watch.due else []

    def packet(self, spelled: Sequence[Spelled]) -> list[Spelled]:
        """Put the moves' commands in their midst."""
        return [*self.ahead, *spelled]

    def holds(self, move: RedisRequest, reply: Any) -> bool:
        """Whether the reply to a move is held back until the wait is over: one to a write that changed something."""
        return self._waiting is not None and _writes(move) and not self._assurance.refused(move, reply)

    def again(self, replies: Sequence[Any]) -> list[Spelled]:
        """Give what follows the replies to a packet when one of them is held back: a glance, and the wait."""
        held = [(move, reply) for move, reply in self._told(replies) if self.holds(move, reply)]
        if not held or self._waiting is None:
            return []
        earlier = self._repeated or any(self._replayed(move, reply) for move, reply in held)
        # A wait covers what this connection wrote; what others wrote, only behind a write of its own.
        return [self._watch.glance(), *([self._assurance.nudge] if earlier else []), self._waiting]

    def settled(self, replies: Sequence[Any]) -> list[Any]:
        """Judge the moves' replies by those around them; ``replies`` are all to the packet, and to `again`."""
        told, behind = self._told(replies), replies[len(self.ahead) + len(self._moves) :]
        if self.ahead:
            self._watch.looked(self._place, replies)
        if behind:
            self._watch.glanced(self._place, behind[0])
        # A nudge that was refused leaves nothing that the wait could be for.
        verdict = next((one for one in behind[1:] if isinstance(one, Exception)), behind[-1] if behind else None)
        return [self._judged(reply, verdict) if self.holds(move, reply) else reply for move, reply in told]

    def _told(self, replies: Sequence[Any]) -> list[tuple[RedisRequest, Any]]:
        return list(zip(self._moves, replies[len(self.ahead) :], strict=False))

    def _replayed(self, move: RedisRequest, reply: Any) -> bool:
        return isinstance(move, ScriptCall) and move.classify(reply) is Effect.REPLAYED

    def _judged(self, reply: Any, verdict: Any) -> Any:
        if verdict is None:
            return RedisConnectionError("the connection failed before a write was waited for")
        if isinstance(verdict, ResponseError):
            if error_word(verdict) not in TRANSIENT_ERRORS and "replica" not in str(verdict):
                return self._short(reply, f"the server does not tell ({str(verdict)[:200]})")
            # It changes its role, and the write may be lost: what was asked is still open.
            return RedisConnectionError("the server changed while a write was waited for")
        if isinstance(verdict, RedisError | OSError):
            return verdict
        if shortfall := self._assurance.level.shortfall(verdict):
            return self._short(reply, shortfall)
        if not isinstance(reply, list):
            return reply
        confirmed = DurableReply(reply)
        confirmed.durability = self._assurance.level.name
        return confirmed

    def _short(self, reply: Any, reason: str) -> NotDurable:
        short = NotDurable(f"the write stands but is not {self._assurance.level.name}: {reason}")
        short.result = reply
        return short


@cache
def _script_writes(script: str) -> bool:
    return "no-writes" not in scripts.script(script).text.partition("\n")[0]


def _writes(move: RedisRequest) -> bool:
    """Whether a move is one whose loss somebody would mind; a wait for work is none, nor the end of a call."""
    return isinstance(move, ScriptCall) and _script_writes(move.script)


def pairs(reply: Any) -> dict[str, str]:
    """Read CONFIG GET's reply, a map under RESP3 and a flat list under RESP2; nothing when the server kept it."""
    if isinstance(reply, dict):
        return {_text(name): _text(value) for name, value in reply.items()}
    flat = [_text(part) for part in reply] if isinstance(reply, list) else []
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _text(value: Any) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)
