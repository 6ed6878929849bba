"""The types of option values, which take durations, choices and IDs as people type or paste them.

`shampoo --help` loads this module, so it imports the contract, and with it pydantic, only to convert a value.
"""

import math
import re
from collections.abc import Iterable

import click

from shampoo_queue.util.durations import parse_duration


def duration(text: str | float) -> float:
    """Return the seconds in a number, or in a duration with units."""
    try:
        return parse_duration(str(text))
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def whole_seconds(text: str | int) -> int:
    """Like `duration`, rounded up to an integer."""
    return math.ceil(duration(text))


def durations(text: str) -> list[float]:
    """Return durations that commas or spaces separate. A space before a unit, as in "5 min", separates nothing."""
    return [duration(part) for part in re.split(r",|\s+(?![\sA-Za-z])", text) if part.strip()]


def choice(words: Iterable[str]) -> click.Choice[str]:
    """Return the type of a value from a fixed list, in any letter case."""
    return click.Choice(list(words), case_sensitive=False)


def keyword(text: str) -> str:
    """Return a word in lower case, for a fixed list that the library checks."""
    return text.strip().lower()


def pasted_id(text: str) -> str:
    """Return the ID of a job, lane, batch or quorum as the queue spells it."""
    from shampoo_queue.contract.text import clean_id

    return clean_id(text)
