"""Validate and encode script arguments that the tools' models do not cover."""

from __future__ import annotations

import hashlib
import math
import re
from typing import Any, TypeGuard

import orjson

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument

ScriptArgs = tuple[str, ...]

# Sent in place of a malformed ID. No record has this ID, so the caller gets the same error as for a missing one.
INVALID_ID = "-"

_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def is_uuid(value: Any) -> bool:
    """Return whether a value has the form of a job, lane or quorum ID."""
    return isinstance(value, str) and _UUID.fullmatch(value) is not None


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
    return value if is_uuid(value) else INVALID_ID


def encode_delay(delay_seconds: Any) -> str:
    """Validate a delay and return it in milliseconds, rounded up."""
    if not is_number(delay_seconds) or not 0 <= delay_seconds <= limit("delay"):
        raise InvalidArgument(f"delay_seconds must be a number from 0 to {limit('delay'):,}")
    return str(math.ceil(delay_seconds * 1000))


def encode_reason(reason: Any) -> str:
    """Truncate a reason and replace invalid characters, so that a bad reason never prevents recording an outcome."""
    text = "" if reason is None else str(reason)
    return text[: limit("reason")].encode("utf-8", "replace").decode()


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


def check_name(label: str, value: Any, empty: bool = False) -> str:
    """Validate and return a name chosen by an operator, such as a client ID or a project.

    Args:
        label: The argument's name, for the error message.
        value: The value to check.
        empty: Whether the empty string is allowed.
    """
    if not isinstance(value, str) or not is_unicode(value):
        raise InvalidArgument(f"{label} must be text")
    if not value and not empty:
        raise InvalidArgument(f"{label} must not be empty")
    if len(value) > limit("project"):
        raise InvalidArgument(f"{label} is longer than {limit('project')} characters")
    if _CONTROL_CHARACTER.search(value):
        raise InvalidArgument(f"{label} must not contain control characters")
    return value


def creation_digest(*fields: str) -> str:
    """Hash a record's immutable fields for its creation event, so that later edits can be detected.

    The digest is the first 32 hex digits of the SHA-256 of these fields as a JSON array:

    - job: job_id, kind, lane_id, payload
    - lane: lane_id, quorum_id, assignee, task_id, depends_on, repo, branch, base_ref, worktree
    - quorum: quorum_id, project
    """
    return hashlib.sha256(orjson.dumps(fields)).hexdigest()[:32]
