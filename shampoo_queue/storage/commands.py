"""What an operation asks for, step by step. An operation is a generator that yields steps and is sent their replies; it
does no I/O, so that one text serves blocking code and asyncio.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

T = TypeVar("T")
Item = TypeVar("Item")


@dataclass(slots=True)
class ScriptCall:
    """One run of a script: its name and its arguments; the key is the profile's.

    Whoever carries it notes that a try got no answer: then a copy may still be on its way when another try has one.
    """

    script: str
    arguments: tuple[str | bytes, ...]
    request_id: str | None = None
    unanswered: bool = False


@dataclass(slots=True)
class Command:
    """One plain command of an operator's reading, for instance SCAN; ``outside`` says that its key is of no profile."""

    arguments: tuple[str | bytes | int, ...]
    request_id: str | None = None
    outside: bool = False


@dataclass(slots=True)
class BlockingPop:
    """Wait until a sign appears in a list of the profile, or for so many seconds; the reply is empty then."""

    family: str
    name: str
    seconds: float
    request_id: str | None = None


@dataclass(slots=True)
class Sleep:
    """Wait, without asking the server."""

    seconds: float


@dataclass(slots=True)
class Stream:
    """Moves that are sent one by one as they come, so that the server works on one while the next is being spelled.

    The reply is a list as of moves that travel together. Whoever spells them raises nothing.
    """

    moves: Iterator[ScriptCall]


class OperationCancelled(BaseException):
    """Raised inside an operation whose caller was cancelled or interrupted: it may send one last move, and must end."""


RedisRequest = ScriptCall | Command | BlockingPop
# A list of moves travels together; its reply is a list of replies and `ShampooError`, in order.
Step = RedisRequest | Sleep | Stream | list[RedisRequest]
Operation = Generator[Step, Any, T]

_TOGETHER = 100  # moves in one sending
_BYTES_TOGETHER = 2**20


def split_pipelines(moves: Iterable[RedisRequest]) -> Iterator[list[RedisRequest]]:
    """Cut moves into sendings of bounded number and size."""
    return split_batches(
        moves, lambda move: encoded_size(move.arguments) if isinstance(move, ScriptCall) else 0, _TOGETHER
    )


def split_batches(items: Iterable[Item], weigh: Callable[[Item], int], most: int) -> Iterator[list[Item]]:
    """Cut items into lists of at most so many, and of a MiB, or of one that weighs more by itself."""
    part: list[Item] = []
    size = 0
    for item in items:
        heavy = weigh(item)
        if part and (len(part) == most or size + heavy > _BYTES_TOGETHER):
            yield part
            part, size = [], 0
        part.append(item)
        size += heavy
    if part:
        yield part


def encoded_size(arguments: Iterable[str | bytes]) -> int:
    """Give how many bytes a move's arguments are at most."""
    return sum(len(argument) if argument.isascii() else 4 * len(argument) for argument in arguments)


class DurableReply(list[Any]):
    """A script's reply whose write is as safe as ``durability`` says."""

    durability = "memory"
