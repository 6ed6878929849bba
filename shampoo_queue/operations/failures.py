"""Encode and decode the errors that `failures.lua` stores with a job."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import orjson

from shampoo_queue.contract import AttemptError, FailedAttempt, limit
from shampoo_queue.operations.arguments import is_number
from shampoo_queue.storage.codec import decode_text, decode_timestamp


def encode_error(error: object) -> str:
    """Return an error as JSON of bounded size. A value of the wrong type never prevents recording the outcome."""
    if not isinstance(error, AttemptError):
        error = AttemptError(type(error).__name__, str(error))
    texts = {name: _shorten(getattr(error, name), limit(f"error_{name}")) for name in ("type", "message", "detail")}
    numbers = {"status": error.status, "duration_ms": error.duration_ms}
    valid = {name: round(value) for name, value in numbers.items() if is_number(value) and abs(value) < 2**53}
    return orjson.dumps(texts | valid).decode()


def decode_errors(entries: Iterable[bytes]) -> list[FailedAttempt]:
    """Decode a job's stored errors. Corrupt ones are skipped, so that the job stays readable."""
    errors = []
    for entry in entries:
        with suppress(ValueError, TypeError):
            attempt, at_ms, encoded = decode_text(entry).split(" ", 2)
            errors.append(FailedAttempt(attempt=int(attempt), at=decode_timestamp(at_ms), **orjson.loads(encoded)))
    return errors


def _shorten(value: object, max_bytes: int) -> str:
    """Return valid text that takes at most `max_bytes` in JSON. Both ends stay: a traceback ends with its cause."""
    raw = value if isinstance(value, bytes) else str(value or "").encode("utf-8", "replace")
    text = shortened = raw.decode("utf-8", "replace")
    keep = len(text) // 2
    while (size := len(orjson.dumps(shortened)) - len('""')) > max_bytes:
        keep = keep * max_bytes // size
        shortened = f"{text[:keep]} [truncated] {text[len(text) - keep :]}"
    return shortened
