"""Token-authenticated clients, and ways to invalidate or forge a token."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from shampoo_queue import Client
from shampoo_queue.contract import tokens
from shampoo_queue.contract.tokens import TokenCredential
from shampoo_queue.operations.manage.registry_records import IssuedToken
from tests.support.queue import Clock, Queue


def parse_token(token: str | IssuedToken) -> TokenCredential:
    result = tokens.read(token if isinstance(token, str) else token.token)
    assert result is not None
    return result


def connect_with(queue: Queue, token: str | IssuedToken | TokenCredential, holder: str = "h") -> Client:
    """Return a client that authenticates with a token."""
    caller: Any = token if isinstance(token, TokenCredential) else parse_token(token)
    return queue.shampoo.client(caller, holder=holder)


def run_as(queue: Queue, script: str, caller: str, *arguments: str) -> Any:
    """Run a script as ``caller``, padding missing arguments with empty strings."""
    return queue.run_script(script, caller, "h", "", "", "", *arguments, *[""] * (12 - len(arguments)))


@contextmanager
def _edit_key(queue: Queue, key: str, *command: str) -> Iterator[None]:
    """Modify a key with raw commands, and restore it afterwards."""
    backup = queue.key("test-clock") + "-kept"
    queue.command("COPY", key, backup, "REPLACE")
    for line in command:
        queue.command(*line.split(" "))
    try:
        yield
    finally:
        queue.command("RENAME", backup, key)


def _edit_record(*lines: str) -> Callable[[Queue, Clock, IssuedToken], Any]:
    def invalidate(queue: Queue, clock: Clock, token: IssuedToken) -> Any:
        key = queue.key("token", token.token_id)
        return _edit_key(queue, key, *(line.format(key=key) for line in lines))

    return invalidate


@contextmanager
def _revoke(queue: Queue, clock: Clock, token: IssuedToken) -> Iterator[None]:
    queue.shampoo.registry.revoke_token(token.token_id)
    yield


@contextmanager
def _expire(queue: Queue, clock: Clock, token: IssuedToken) -> Iterator[None]:
    clock.advance(1_000)
    yield


@contextmanager
def _disable(queue: Queue, clock: Clock, token: IssuedToken) -> Iterator[None]:
    queue.shampoo.registry.disable_principal(token.principal)
    yield
    queue.shampoo.registry.enable_principal(token.principal)


PRINCIPAL_FAULTS: dict[str, Callable[[Queue, Clock, IssuedToken], Any]] = {
    "principal disabled": _disable,
    "unknown principal": _edit_record("HSET {key} client_id nobody"),
    "oversized client_id": _edit_record("HSET {key} client_id " + "x" * 5_000),
}
TOKEN_FAULTS: dict[str, Callable[[Queue, Clock, IssuedToken], Any]] = {
    "revoked": _revoke,
    "expired": _expire,
    "no record": _edit_record("DEL {key}"),
    "a string": _edit_record("DEL {key}", "SET {key} live"),
    "a list": _edit_record("DEL {key}", "RPUSH {key} live"),
    "a set": _edit_record("DEL {key}", "SADD {key} state"),
    "no state": _edit_record("HDEL {key} state"),
    "no digest": _edit_record("HDEL {key} digest"),
    "no client_id": _edit_record("HDEL {key} client_id"),
    "no expires_at": _edit_record("HDEL {key} expires_at"),
    "another state": _edit_record("HSET {key} state LIVE"),
    "truncated digest": _edit_record(f"HSET {{key}} digest {'0' * 63}"),
    "non-numeric expiry": _edit_record("HSET {key} expires_at soon"),
    "NaN expiry": _edit_record("HSET {key} expires_at nan"),
    "infinitely negative expiry": _edit_record("HSET {key} expires_at -inf"),
}


def forge_credentials(token: IssuedToken, other: IssuedToken) -> dict[str, TokenCredential]:
    """Return credentials that an attacker could build without the secret."""
    return {
        "digest of an empty string": TokenCredential(token.token_id, hashlib.sha256(b"").hexdigest()),
        "another token's digest": TokenCredential(token.token_id, parse_token(other).digest),
        "an unknown id": TokenCredential("0" * 12, parse_token(token).digest),
        "uppercase digest": TokenCredential(token.token_id, parse_token(token).digest.upper()),
        "truncated digest": TokenCredential(token.token_id, parse_token(token).digest[:-1]),
        "no digest": TokenCredential(token.token_id, ""),
        "no id": TokenCredential("", parse_token(token).digest),
        "key injection": TokenCredential(f"{token.token_id}:x", parse_token(token).digest),
    }
