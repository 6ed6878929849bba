"""Decode values from Redis replies."""

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

_EPOCH = datetime.fromtimestamp(0, UTC)


def format_timestamp(milliseconds: int) -> str:
    """Format Unix milliseconds as ISO 8601 in UTC, such as ``2027-01-15T08:00:00.000Z``."""
    seconds, rest = divmod(milliseconds, 1000)
    return f"{_format_seconds(seconds)}.{rest:03}Z"


@lru_cache(maxsize=16)
def _format_seconds(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat()[:19]


def decode_timestamp(value: object) -> str:
    """Format a stored timestamp. Return an empty string if it is missing or corrupt."""
    milliseconds = to_text(value)
    if milliseconds.isascii() and milliseconds.isdigit() and len(milliseconds) < 15:
        return format_timestamp(int(milliseconds))
    return ""


def decode_datetime(value: object) -> datetime:
    """Parse a stored timestamp. Return the start of 1970 if it is missing or corrupt."""
    milliseconds = decode_int(value)
    return _EPOCH + timedelta(milliseconds=milliseconds if milliseconds < 10**14 else 0)


def decode_int(value: object) -> int:
    """Parse a stored non-negative integer. Return 0 if it is missing or corrupt."""
    digits = to_text(value)
    if digits.isascii() and digits.isdigit() and len(digits) < 19:
        return int(digits)
    return 0


def decode_text(reply: bytes) -> str:
    """Decode a string reply. Invalid UTF-8, which only corrupt data contains, becomes replacement characters."""
    return reply.decode("utf-8", "replace")


def to_text(value: object) -> str:
    """Return the text of a reply of any type, or of a field that is decoded already."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "replace")
    return str(value)


def decode_hash(reply: Any) -> dict[str, str]:
    """Decode field-value pairs: a flat list in RESP2, a map in RESP3. An error or None has no fields."""
    if isinstance(reply, dict):
        return {to_text(name): to_text(value) for name, value in reply.items()}
    if isinstance(reply, list):
        return {to_text(name): to_text(value) for name, value in zip(reply[::2], reply[1::2], strict=True)}
    return {}


def decode_info(reply: Any) -> dict[str, str]:
    """Decode the reply to INFO into its fields. An error or None has no fields."""
    if not isinstance(reply, bytes):
        return {}
    lines = decode_text(reply).splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def decode_server(info: Any, hello: Any) -> dict[str, str]:
    """Return the fields of INFO or, if that was denied, the version and role from HELLO, which no ACL can deny."""
    fields = decode_info(info)
    if fields:
        return fields
    greeting = decode_hash(hello)
    return {f"{greeting.get('server')}_version": greeting.get("version", ""), "role": greeting.get("role", "")}
