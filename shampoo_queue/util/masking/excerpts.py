"""Cut a text for length, so that it is masked and laid out like the start of the whole."""

from dataclasses import dataclass

from shampoo_queue.util.json_text import is_within_prose
from shampoo_queue.util.masking.documents import mask_json


@dataclass(frozen=True, slots=True)
class Excerpt:
    """What is shown of a text.

    Attributes:
        truncated: ``text`` is only the start.
        masked: Something in ``text`` is masked.
        ends_in_prose: It is cut within a JSON string that has line breaks.
    """

    text: str
    truncated: bool
    masked: bool
    ends_in_prose: bool


def take_excerpt(text: str, length: int, *, has_more: bool, unmasked: bool, strict: bool = False) -> Excerpt:
    """Return a text's first ``length`` characters, masked by `mask_json`.

    If the text is only a start itself, and so ``has_more``, it should go on for `CONTEXT_CHARS` behind the cut.
    """
    shown = text[:length] if unmasked else mask_json(text, length=length, truncated=has_more, strict=strict)
    truncated = has_more or len(text) > length
    return Excerpt(shown, truncated, shown != text[:length], truncated and is_within_prose(text, length))


def count_characters(text: str, max_bytes: int) -> int:
    """Return how many of a text's first characters fit into so many bytes of UTF-8."""
    return len(text.encode()[:max_bytes].decode(errors="ignore"))
