"""Parse and format durations, such as "1 h 30 min"."""

import math
import re

_UNITS = {
    0.001: ("ms", "msec", "millisecond"),
    1: ("s", "sec", "second"),
    60: ("m", "min", "minute"),
    3_600: ("h", "hr", "hour"),
    86_400: ("d", "day"),
    604_800: ("w", "week"),
}
# Only the longer names have a plural, or "ms" would also be that of "m".
_SECONDS = {
    name: size for size, (short, *names) in _UNITS.items() for name in (short, *names, *(f"{n}s" for n in names))
}
_NUMBER = r"(?:[0-9]{1,12}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})"
_BARE = re.compile(rf"{_NUMBER}(?:e[-+]?[0-9]{{1,2}})?")
_PART = re.compile(rf"({_NUMBER})\s*([A-Za-z]+)\s*")
_PARTS = re.compile(rf"(?:{_PART.pattern})+")


def parse_duration(text: str) -> float:
    """Return the seconds in text such as "90", "1.5h", "1h30m" or "5 min".

    Raises:
        ValueError: It is no duration. That includes "5M", which may mean months, and "1m30" or "30m1h".
    """
    text = text.strip()
    if _BARE.fullmatch(text):
        return float(text)
    parts = _PART.findall(text) if _PARTS.fullmatch(text) else []
    sizes = [0 if unit == "M" else _SECONDS.get(unit.lower(), 0) for _, unit in parts]
    if not sizes or 0 in sizes or sizes != sorted(set(sizes), reverse=True):
        raise ValueError("expected seconds, or a duration such as 45s, 5m, 1h30m or 7d")
    return round(math.fsum(float(amount) * size for (amount, _), size in zip(parts, sizes, strict=True)), 6)


def format_timer(seconds: float) -> str:
    """Format a duration that ticks, with its two largest units, such as "5 min 0 s". live.js has the same function."""
    seconds = round(seconds)
    if seconds < 60:
        return f"{seconds} s"
    if seconds < 3_600:
        return f"{seconds // 60} min {seconds % 60} s"
    if seconds < 86_400:
        return f"{seconds // 3_600} h {seconds // 60 % 60} min"
    return f"{seconds // 86_400} d {seconds // 3_600 % 24} h"


def format_duration(seconds: float) -> str:
    """Format a duration like `format_timer`, but as "5 min" if the second unit is zero, and a short one as "1.5 s"."""
    if seconds < 10:
        return f"{seconds:.1f} s"
    return re.sub(r" 0 \w+$", "", format_timer(int(seconds)))
