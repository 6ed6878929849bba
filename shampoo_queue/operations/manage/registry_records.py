"""The records that the registry returns, and their decoding."""

from collections.abc import Callable
from dataclasses import dataclass, field

from shampoo_queue.storage.codec import decode_timestamp


@dataclass(frozen=True, slots=True)
class Principal:
    """A registered caller. In `grants`, `""` covers untagged work and `"*"` covers every project.

    A principal that is `paused` claims no jobs.
    """

    name: str
    live: bool
    conductor: bool
    grants: tuple[str, ...]
    created_at: str
    paused: bool = False


@dataclass(frozen=True, slots=True)
class Quorum:
    """A group of principals that work on lanes of one project."""

    quorum_id: str
    project: str
    open: bool
    participants: tuple[str, ...]
    created_at: str


@dataclass(frozen=True, slots=True)
class Task:
    """A task that new lanes can refer to until it is closed."""

    task_id: str
    live: bool
    created_at: str


@dataclass(frozen=True, slots=True)
class Token:
    """An access token without its secret. `live` means not revoked; an empty `expires_at` means it never expires.

    `status` is `live` if the token is accepted, or else `revoked`, `expired`, or `blocked` by a disabled principal.
    """

    token_id: str
    principal: str
    scope: str
    live: bool
    created_at: str
    expires_at: str
    status: str = "live"


@dataclass(frozen=True, slots=True)
class IssuedToken:
    """A new access token. `token` is the only copy of the secret, and is left out of the `repr`."""

    token: str = field(repr=False)
    token_id: str
    principal: str
    scope: str
    expires_at: str


def decode_record[T](record_type: Callable[..., T], record_id: str, stored: dict[str, str]) -> T:
    """Build a record from its ID, which is its first field, and its Redis hash."""
    _, *names = record_type.__annotations__
    return record_type(record_id, *(_decode_field(name, stored) for name in names))


def _decode_field(name: str, stored: dict[str, str]) -> object:
    match name:
        case "live" | "open":
            return stored.get("state") == name
        case "principal":
            return stored.get("client_id", "")
        case "paused":
            return "drained" in stored
        case "conductor":
            return stored.get(name) == "1"
        case "created_at" | "expires_at":
            return decode_timestamp(stored.get(name, ""))
        case "grants" | "participants":  # Each member is a hash field, such as `grant:billing`.
            prefix = f"{name.removesuffix('s')}:"
            return tuple(sorted(key.removeprefix(prefix) for key in stored if key.startswith(prefix)))
    return stored.get(name, "")
