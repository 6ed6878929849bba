"""Lay out JSON for people. Numbers stay as they are spelled, whereas `json.dumps` would rewrite 1.10 to 1.1."""

import json
import re
from collections.abc import Iterator
from typing import NamedTuple

from shampoo_queue.util.reading import BYTE_ORDER_MARK

# One JSON token: a string, an empty object or array, a punctuation mark, or a number, boolean or null.
TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:]+')
_MAX_INDENT = 20


class Part(NamedTuple):
    """A line of indented JSON or, if ``is_prose``, the text of a string that has line breaks."""

    indent: str
    text: str
    is_prose: bool = False


def is_json(text: str) -> bool:
    """Return whether the text is one whole JSON value."""
    try:
        json.loads(text, parse_int=str)  # Python refuses to convert a very long integer
    except ValueError, RecursionError:
        return False
    return True


def encode_string(text: str) -> str:
    """Return a JSON string with only the escapes that it needs, which include those of lone surrogates."""
    return json.dumps(text, ensure_ascii=False).encode("utf-8", "backslashreplace").decode()


def indent_json(text: str) -> str:
    """Indent a JSON object or array, and leave other text alone."""
    content = text.removeprefix(BYTE_ORDER_MARK)
    if not (content.lstrip().startswith(("{", "[")) and is_json(content)):
        return text
    return "\n".join(indent + "".join(pieces) for indent, pieces in _split_lines(text))


def lay_out(text: str) -> list[Part]:
    """Indent JSON, and set each string that has line breaks apart, below its key. Other text is one part."""
    if not is_json(text):
        return [Part("", text)]
    parts = []
    for indent, pieces in _split_lines(text):
        pieces = [encode_string(json.loads(piece)) if piece.startswith('"') else piece for piece in pieces]
        *key, value = pieces[:-1] if pieces[-1] == "," else pieces
        if not (value.startswith('"') and "\n" in json.loads(value)):
            parts.append(Part(indent, "".join(pieces)))
            continue
        if key:
            parts.append(Part(indent, "".join(key).rstrip()))
        parts.append(Part(indent, json.loads(value), is_prose=True))
    return parts


def _split_lines(text: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the indentation and the tokens of each line of a valid JSON text."""
    depth = 0
    line: list[str] = []
    for piece in TOKEN.findall(text):
        if piece in ("}", "]"):
            yield "  " * min(depth, _MAX_INDENT), line
            depth, line = depth - 1, []
        line.append(": " if piece == ":" else piece)
        if piece in ("{", "[", ","):
            yield "  " * min(depth, _MAX_INDENT), line
            depth, line = depth + (piece != ","), []
    yield "", line
