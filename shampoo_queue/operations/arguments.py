"""Validate and encode script arguments that the tools' models do not cover."""

from __future__ import annotations

import json
import math
import os
import re
from collections.abc import Collection, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, TypeGuard

from shampoo_queue.contract import JobOptions, Progress, limit
from shampoo_queue.contract.errors import InvalidArgument

ScriptArgs = tuple[str, ...]

# Sent in place of a malformed ID. No record has this ID, so the caller gets the same error as for a missing one.
INVALID_ID = "-"

JOB_OPTIONS = frozenset(JobOptions.__annotations__)

# For payloads and results. Not orjson, which turns NaN into null and rejects large integers.
encode_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode

_EPOCH = datetime.fromtimestamp(0, UTC)
_UUID_VARIANT = dict(zip("0123456789abcdef", "89ab" * 4, strict=True))
_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def new_id() -> str:
    """Return a random version 4 UUID, several times faster than `str(uuid.uuid4())`."""
    digits = os.urandom(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{_UUID_VARIANT[digits[16]]}{digits[17:20]}-{digits[20:]}"


def is_integer(value: Any) -> TypeGuard[int]:
    """Return whether a value is an `int` and not a `bool`."""
    return isinstance(value, int) and not isinstance(value, bool)


def is_number(value: Any) -> TypeGuard[float]:
    """Return whether a value is an integer or a float other than NaN."""
    return is_integer(value) or (isinstance(value, float) and not math.isnan(value))


def is_unicode(text: str) -> bool:
    """Return whether a string can be encoded as UTF-8, which fails for lone surrogates."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def encode_id(value: Any) -> str:
    """Return a job, lane or quorum ID unchanged, or `INVALID_ID` if it is malformed."""
    return value if isinstance(value, str) and _UUID.fullmatch(value) else INVALID_ID


def encode_job_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Validate `JobOptions`, and return those that are in use, as `options.lua` names them."""
    if unknown := options.keys() - JOB_OPTIONS:
        raise InvalidArgument(f"unknown option {min(unknown)!r}: choose from {', '.join(sorted(JOB_OPTIONS))}")
    return encode_options(**options)


def _encode_parents(after: Any) -> str:
    is_list = isinstance(after, Collection) and not isinstance(after, str)
    after = [getattr(job, "job_id", job) for job in after] if is_list else []
    if not (is_list and all(isinstance(job_id, str) for job_id in after) and len(set(after)) <= limit("after")):
        raise InvalidArgument(f"after must be a list of at most {limit('after')} job IDs")
    return " ".join(map(encode_id, dict.fromkeys(after)))


def encode_options(
    *,
    priority: Any = None,
    delay_seconds: Any = None,
    run_at: Any = None,
    max_attempts: Any = None,
    group: Any = None,
    group_limit: Any = None,
    unique_key: Any = None,
    after: Any = None,
    group_delay: Any = 0,
    reason: Any = "",
) -> dict[str, Any]:
    """Validate the options of a job or an outcome, and return those that are in use, as `options.lua` names them.

    Times are rounded up to a millisecond, so that a job is never claimable early.
    """
    options: dict[str, Any] = {}
    if priority is not None and check_integer("priority", priority, -limit("priority"), limit("priority")):
        options["priority"] = priority
    if delay_seconds is not None:
        if run_at is not None:
            raise InvalidArgument("pass either delay_seconds or run_at, not both")
        if check_delay("delay_seconds", delay_seconds):
            options["delay_ms"] = math.ceil(delay_seconds * 1000)
    if run_at is not None:
        if not isinstance(run_at, datetime) or run_at.utcoffset() is None:
            raise InvalidArgument("run_at must be a datetime with a time zone, such as datetime.now(UTC)")
        options["run_at_ms"] = max(0, math.ceil((run_at - _EPOCH) / timedelta(milliseconds=1)))
    if max_attempts is not None:
        options["max_attempts"] = check_integer("max_attempts", max_attempts, 1, limit("attempts"))
    if group is not None:
        options["group"] = check_name("group", group, max_length=limit("group"))
        group_limit = 1 if group_limit is None else group_limit
        options["group_limit"] = check_integer("group_limit", group_limit, 1, limit("group_limit"))
    elif group_limit is not None:
        raise InvalidArgument("group_limit needs a group")
    if after is not None and (parents := _encode_parents(after)):
        options["after"] = parents
    if unique_key is not None:
        options["unique_key"] = check_name("unique_key", unique_key, max_length=limit("unique_key"))
    if check_delay("group_delay", group_delay):
        options["group_delay_ms"] = math.ceil(group_delay * 1000)
    if reason and (text := encode_reason(reason)):
        options["reason"] = text
    return options


def encode_payload(payload: Any) -> Any:
    """Encode a dict or list as JSON. Other values are left to the validation of `job_create`."""
    return encode_value("payload", payload) if isinstance(payload, (dict, list)) else payload


def encode_value(label: str, value: Any) -> str:
    """Return a value as compact JSON. `label` is the argument's name."""
    try:
        return encode_json(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidArgument(f"{label} cannot be encoded as JSON: {error}") from None


def encode_reason(reason: Any) -> str:
    """Truncate a reason and replace invalid characters, so that a bad reason never prevents recording an outcome."""
    text = "" if reason is None else str(reason)
    return text[: limit("reason")].encode("utf-8", "replace").decode()


def check_progress(fraction: Any, message: Any) -> Progress:
    """Validate a progress report, and truncate its message."""
    if not (is_number(fraction) and 0 <= fraction <= 1):
        raise InvalidArgument("fraction must be a number from 0 to 1")
    return Progress(float(fraction), encode_reason(message))


def check_delay(label: str, value: Any) -> float:
    """Validate and return a delay in seconds. `label` is the argument's name."""
    if is_number(value) and 0 <= value <= limit("delay"):
        return value
    raise InvalidArgument(f"{label} must be a number from 0 to {limit('delay'):,}")


def check_integer(label: str, value: Any, minimum: int, maximum: int) -> int:
    """Validate and return a whole number in a range. `label` is the argument's name."""
    if is_integer(value) and minimum <= value <= maximum:
        return value
    raise InvalidArgument(f"{label} must be a whole number from {minimum:,} to {maximum:,}")


def check_fence(fence: Any) -> str:
    """Validate a fencing token and return it as a string, which is empty for `None`."""
    if fence is None:
        return ""
    if is_integer(fence) and abs(fence) < 10**18:
        return str(fence)
    raise InvalidArgument("fence must be an integer of at most 18 digits")


def check_holder(holder: Any) -> str:
    """Validate and return a holder name."""
    if isinstance(holder, str) and len(holder) <= limit("project") and is_unicode(holder):
        return holder
    raise InvalidArgument(f"holder must be text of at most {limit('project')} characters")


def check_name(label: str, value: Any, empty: bool = False, max_length: int = limit("project")) -> str:
    """Validate and return a name, such as a client ID, a project or a group.

    Args:
        label: The argument's name, for the error message.
        value: The value to check.
        empty: Whether the empty string is allowed.
        max_length: The limit in characters.
    """
    if not isinstance(value, str) or not is_unicode(value):
        raise InvalidArgument(f"{label} must be text")
    if not value and not empty:
        raise InvalidArgument(f"{label} must not be empty")
    if len(value) > max_length:
        raise InvalidArgument(f"{label} is longer than {max_length} characters")
    if _CONTROL_CHARACTER.search(value):
        raise InvalidArgument(f"{label} must not contain control characters")
    return value
