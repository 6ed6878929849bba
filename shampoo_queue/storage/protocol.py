"""The protocol between operations and the transport.

An operation is a generator that yields steps and receives their replies. It does no I/O, so the same code serves the
synchronous and the asyncio client.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Any

MAX_CHUNK_BYTES = 2**20


class Effect(Enum):
    """The first item of a writing script's reply. It decides whether the reply waits for a durability check."""

    WRITTEN = b"written"
    REPLAYED = b"replayed"  # some or all of the result was written by an earlier call
    UNCHANGED = b"unchanged"


@dataclass(slots=True)
class ScriptCall:
    """Run a Lua script on the profile."""

    script: str
    arguments: tuple[str | bytes, ...]  # its `ARGV`
    request_id: str | None = None  # reported in errors, so that the caller can retry
    # Set by the transport when an attempt got no reply. That attempt may still reach the server later.
    unanswered: bool = False
    # A probe only tests whether the server would run the script, and is not retried. Its reply is the error code with
    # which the server refused, such as "OOM". The reply is "" if there is no code that the transport recognizes.
    is_probe: bool = False


@dataclass(slots=True)
class Command:
    """Run a plain Redis command that is safe to retry.

    Set ``outside`` when its key is global, outside every profile: a cluster may store it on another node.
    Set ``optional`` when a provider or an ACL may deny it: the reply is then None.
    """

    arguments: tuple[str | bytes | int, ...]
    request_id: str | None = None
    outside: bool = False
    optional: bool = False


@dataclass(slots=True)
class BlockingPop:
    """BLPOP the profile's list ``family:name`` for at most ``seconds``. The reply is None on timeout."""

    family: str
    name: str
    seconds: float
    request_id: str | None = None


@dataclass(slots=True)
class RemoteCall:
    """Ask ``shampoo serve`` to run an operation, which may block for ``wait_seconds``.

    The transport sets ``unanswered`` when the outcome of an attempt is unknown. It repeats a ``best_effort``
    call only if that got no response. A call that ``has_outcomes`` is from a worker, which resends what is refused.
    """

    operation: str
    body: str = "{}"
    wait_seconds: float = 0.0
    best_effort: bool = False
    unanswered: bool = False
    has_outcomes: bool = False


@dataclass(slots=True)
class Sleep:
    """Wait without contacting the server."""

    seconds: float


@dataclass(slots=True)
class Watch:
    """Wait for a notification about a job. The wait may end early, so read the job afterwards."""

    job_id: str
    listener: str  # A random listener ID. The transport may substitute one that concurrent waits share.
    # Registers a listener ID with the job, and returns the longest time to wait in seconds.
    register: Callable[[str], Operation[float]]


@dataclass(slots=True)
class Stream:
    """A lazy pipeline: each call is sent as soon as it is produced, so the server works while the next is encoded.

    The reply is the same as for a list of requests. The iterator must not raise.
    """

    calls: Iterator[ScriptCall]


class OperationCancelled(BaseException):
    """Thrown into an operation whose caller was cancelled or interrupted. It may yield one last cleanup call."""


class DurableReply(list[Any]):
    """A script's reply whose write was confirmed at the level named by ``durability``."""

    durability = "memory"


RedisRequest = ScriptCall | Command | BlockingPop
# A list of requests is pipelined. Its reply is a list with a reply or a `ShampooError` for each request, in order.
Step = RedisRequest | RemoteCall | Sleep | Watch | Stream | list[RedisRequest]
type Operation[T] = Generator[Step, Any, T]


def run_step(step: Step) -> Operation[Any]:
    """Return an operation that consists of one step and returns its reply."""
    return (yield step)


def split_chunks[T](items: Iterable[T], size_of: Callable[[T], int], max_items: int) -> Iterator[list[T]]:
    """Split items into chunks of at most ``max_items`` and `MAX_CHUNK_BYTES`. A larger item gets its own chunk."""
    chunk: list[T] = []
    chunk_size = 0
    for item in items:
        size = size_of(item)
        if chunk and (len(chunk) == max_items or chunk_size + size > MAX_CHUNK_BYTES):
            yield chunk
            chunk = []
            chunk_size = 0
        chunk.append(item)
        chunk_size += size
    if chunk:
        yield chunk
