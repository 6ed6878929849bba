"""Masks as places in a text. Several rules can then read the same text, and none hides a label from another."""

import re
from collections.abc import Iterable, Iterator
from itertools import batched
from typing import NamedTuple

from shampoo_queue.util.masking.names import MASK


class Span(NamedTuple):
    """A part of a text, and what is shown in its place."""

    start: int
    end: int
    mask: str = MASK


def locate_masks(text: str, masked: str) -> Iterator[Span]:
    """Yield the spans that turn a text into ``masked``, which differs from it only by masks."""
    if masked == text:
        return
    first, *others = re.split(r"(\*{3,})", masked)
    start = len(first)
    for number, (stars, kept) in enumerate(batched(others, 2, strict=True), 1):
        end = len(text) - len(kept) if 2 * number == len(others) else text.index(kept, start)
        if text[start:end] != stars:
            yield Span(start, end, stars)
        start = end + len(kept)


def apply_masks(text: str, spans: Iterable[Span], length: int | None = None) -> str:
    """Return a text, or its first ``length`` characters, with its masks. Spans that touch share the first's mask."""
    parts: list[str] = []
    position = 0
    for span in sorted(spans, key=lambda span: (span.start, -span.end)):
        if length is not None and span.start >= length:
            break
        if span.start > position or not parts:
            parts += [text[position : span.start], span.mask]
        position = max(position, span.end)
    return "".join([*parts, text[position:length]])
