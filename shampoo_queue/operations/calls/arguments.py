"""Validate and encode the values that the tools' models do not cover: IDs, options, delays and stored errors."""

import json
import math
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, NoReturn, TypeGuard

import orjson

from shampoo_queue.contract import AttemptError, Progress, limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.options import JOB_OPTIONS
from shampoo_queue.contract.text import CONTROLS
from shampoo_queue.contract.validation import advise_on_decimal_point, validate_job_options
from shampoo_queue.util.masking import mask_for_storage, mask_start
from shampoo_queue.util.shortening import cut_middle, shorten_traceback
from shampoo_queue.util.type_names import advise_on_type, name_type

ScriptArgs = tuple[str, ...]

_UUID_VARIANT = dict(zip("0123456789abcdef", "89ab" * 4, strict=True))
_CONTROL_CHARACTER = re.compile(f"[{CONTROLS}]")
# A payload of this many characters always fits the byte limit, because UTF-8 needs at most four bytes for each.
_ALWAYS_FITS = limit("payload") // 4
_MAX_MASKED_BYTES = 65_536  # far more than is stored of an error, and little enough to mask in milliseconds


def new_id() -> str:
    """Return a random version 4 UUID, several times faster than `str(uuid.uuid4())`."""
    return format_id(os.urandom(16).hex())


def format_id(digits: str) -> str:
    """Return 32 hexadecimal digits as a version 4 UUID."""
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{_UUID_VARIANT[digits[16]]}{digits[17:20]}-{digits[20:]}"


def is_integer(value: Any) -> TypeGuard[int]:
    """Return whether a value is an `int` and not a `bool`."""
    return isinstance(value, int) and not isinstance(value, bool)


def is_number(value: Any) -> TypeGuard[float]:
    """Return whether a value is an integer or a float other than NaN."""
    return is_integer(value) or (isinstance(value, float) and not math.isnan(value))


def is_unicode(value: object) -> TypeGuard[str]:
    """Return whether a value is a string that can be encoded as UTF-8, which fails for lone surrogates."""
    if not isinstance(value, str):
        return False
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


def encode_job_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Validate `JobOptions`, and return those that differ from their defaults, as scripts take them."""
    encoded = {}
    for name, value in validate_job_options(options).items():
        option = JOB_OPTIONS[name]
        if value != option.default:
            encoded[option.script_name] = option.type.encode(value)
    return encoded


def pack_options(options: Mapping[str, Any] | None) -> str:
    """Return the script argument for the encoded options of one job or outcome; see `options.lua`."""
    if not options:
        return ""
    return orjson.dumps(options).decode()


def encode_payload(payload: Any) -> Any:
    """Encode a dict or list as JSON, and return text or None as it is.

    `job_create` checks the type and size too, but its messages are prescribed. Checking here first
    lets the error suggest a remedy.
    """
    if isinstance(payload, (dict, list)):
        try:
            payload = encode_value("payload", payload)
        except InvalidArgument as error:
            raise InvalidArgument(f"{error.detail}; pass plain data, or for an object its ID") from None
    if payload is None:
        return None
    if not isinstance(payload, str):
        raise InvalidArgument(
            f"payload must be a string, or a dict or list to send as JSON, not {type(payload).__name__}"
        )
    if len(payload) > _ALWAYS_FITS and len(payload.encode(errors="replace")) > limit("payload"):
        raise InvalidArgument(
            f"payload is larger than {limit('payload'):,} UTF-8 bytes: "
            "store the data elsewhere, such as in a file or database, and pass its name or ID"
        )
    return payload


def _reject_type(value: object) -> NoReturn:
    name = name_type(value)
    raise TypeError(f"Object of type {name} is not JSON serializable: {advise_on_type(name, 'convert it first')}")


# Encodes payloads and results. We avoid orjson here, because it turns NaN into null and rejects large integers.
encode_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_reject_type).encode


def encode_value(label: str, value: Any) -> str:
    """Return a value as compact JSON. `label` is the argument's name."""
    try:
        return encode_json(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidArgument(f"{label} cannot be encoded as JSON: {error}") from None


def encode_reason(reason: Any) -> str:
    """Mask and truncate a reason or a progress message. Both often quote an error, and the history outlives the job.

    Invalid characters are replaced, so that a bad reason never prevents recording an outcome.
    """
    if reason is None:
        return ""
    return mask_start(str(reason), limit("reason")).encode("utf-8", "replace").decode()


def check_progress(fraction: Any, message: Any) -> Progress:
    """Validate a progress report, and mask and truncate its message."""
    if not (is_number(fraction) and 0 <= fraction <= 1):
        raise InvalidArgument("fraction must be a number from 0 to 1")
    return Progress(float(fraction), encode_reason(message))


def encode_delay(label: str, seconds: Any) -> int:
    """Validate a delay and round it up to milliseconds, so that it never ends early. `label` is the argument's name."""
    if is_number(seconds) and 0 <= seconds <= limit("delay"):
        return math.ceil(seconds * 1000)
    raise InvalidArgument(f"{label} must be a number from 0 to {limit('delay'):,}")


def check_integer(label: str, value: Any, minimum: int, maximum: int) -> int:
    """Validate and return a whole number in a range. `label` is the argument's name."""
    if is_integer(value) and minimum <= value <= maximum:
        return value
    advice = advise_on_decimal_point(value)
    raise InvalidArgument(f"{label} must be a whole number from {minimum:,} to {maximum:,}{advice}")


def check_fence(fence: Any) -> str:
    """Validate a fencing token and return it as a string, which is empty for `None`."""
    if fence is None:
        return ""
    if is_integer(fence) and abs(fence) < 10**18:
        return str(fence)
    raise InvalidArgument("fence must be an integer of at most 18 digits")


def check_holder(holder: Any) -> str:
    """Validate and return a holder name."""
    if is_unicode(holder) and len(holder) <= limit("project"):
        return holder
    raise InvalidArgument(f"holder must be text of at most {limit('project')} characters")


def check_name(label: str, value: Any, empty: bool = False, max_length: int = limit("project")) -> str:
    """Validate and return a name such as a project, which is empty only if allowed. `label` is the argument's name."""
    if not is_unicode(value):
        raise InvalidArgument(f"{label} must be text")
    if not value and not empty:
        raise InvalidArgument(f"{label} must not be empty")
    if len(value) > max_length:
        raise InvalidArgument(f"{label} is longer than {max_length} characters")
    if _CONTROL_CHARACTER.search(value):
        raise InvalidArgument(f"{label} must not contain control characters")
    return value


def encode_error(error: object, *, deferred: bool = False) -> str:
    """Return an error as masked JSON of bounded size. A value of the wrong type never prevents recording it."""
    if not isinstance(error, AttemptError):
        error = AttemptError(type(error).__name__, str(error))
    # Keep "detail" as the last string in the JSON. failures.lua extracts it with a pattern that relies on this order.
    texts = {
        "type": _mask_and_shorten(error.type, cut_middle, limit("error_type")),
        "message": _mask_and_shorten(error.message, cut_middle, limit("error_message")),
        "detail": _mask_and_shorten(error.detail, shorten_traceback, limit("error_detail")),
    }
    numbers = {"status": error.status, "duration_ms": error.duration_ms}
    valid = {name: round(value) for name, value in numbers.items() if is_number(value) and abs(value) < 2**53}
    if deferred:
        return orjson.dumps(texts | valid | {"deferred": True}).decode()
    return orjson.dumps(texts | valid).decode()


def _mask_and_shorten(value: object, shorten: Callable[[str, int], str], max_bytes: int) -> str:
    """Mask a text before its final cut, which could leave half of a credential that no longer looks like one."""
    return shorten(mask_for_storage(shorten(_to_text(value), _MAX_MASKED_BYTES)), max_bytes)


def cut_detail(error: AttemptError, max_bytes: int) -> AttemptError:
    """Shorten an error's untrusted `detail` to `max_bytes` by cutting out its middle.

    Call this before `encode_error`, which examines every frame of a traceback and takes seconds for megabytes.
    """
    return replace(error, detail=cut_middle(_to_text(error.detail), max_bytes))


def _to_text(value: object) -> str:
    """Return a value as valid Unicode."""
    if not isinstance(value, bytes):
        value = str(value or "").encode("utf-8", "replace")
    return value.decode("utf-8", "replace")
