"""Lay out JSON for people. Numbers stay as they are spelled, whereas `json.dumps` would rewrite 1.10 to 1.1."""

import json
import re
from collections.abc import Iterator
from typing import NamedTuple

from shampoo_queue.util.reading import BYTE_ORDER_MARK

# One JSON token: a string, an empty object or array, a punctuation mark, or a number, boolean or null.
TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:]+')
_MAX_INDENT = 20
_UP_TO_OPEN_STRING = r'(?s)(?:[^"]++|"(?:[^"\\]|\\.)*+")*+'
# The whole characters of a string. The first half of a surrogate pair needs the second, or something else behind it.
_WHOLE_CHARACTERS = r"(?s)(?:[^\\]++|\\[^u]|\\u(?![dD][89abAB]..(?:\\u?.{0,3})?\Z).{4})*+"
_CLOSERS = {"{": "}", "[": "]"}
_WORDS = ("true", "false", "null")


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


def complete_json(start: str) -> tuple[str, str] | None:
    """Return a text without any half escape at its end, and an ending that makes it JSON. None if there is none."""
    outside = _match_start(_UP_TO_OPEN_STRING, start)
    open_string = _match_start(_WHOLE_CHARACTERS, start[len(outside) :])
    closers = []
    token = ""
    for token in TOKEN.findall(outside):
        if token in _CLOSERS:
            closers.append(_CLOSERS[token])
        elif closers and token == closers[-1]:
            closers.pop()
    rest = '"' if open_string else next((word[len(token) :] for word in _WORDS if token and word.startswith(token)), "")
    for member in ("", "0", ":0", '"":0'):
        ending = rest + member + "".join(reversed(closers))
        if is_json(outside + open_string + ending):
            return outside + open_string, ending
    return None


def _match_start(pattern: str, text: str) -> str:
    match = re.match(pattern, text)
    return match[0] if match else ""


def is_within_prose(text: str, position: int) -> bool:
    """Return whether a place in JSON, or in the start of some, is inside a string that has line breaks."""
    start = len(_match_start(_UP_TO_OPEN_STRING, text[:position]))
    return start < position and bool(re.match(r'"(?:[^"\\]|\\(?!n|u000[aA]).)*+\\[nu]', text[start:]))


def indent_json(text: str, *, truncated: bool = False) -> str:
    """Indent a JSON object or array, or if it is ``truncated`` the start of one. Leave other text alone."""
    content = text.removeprefix(BYTE_ORDER_MARK)
    tokens, quote = _close_string(content, truncated)
    if not tokens.lstrip().startswith(("{", "[")):
        return text
    lines = _split_lines(text.removesuffix(content) + tokens)
    return "\n".join(indent + "".join(pieces) for indent, pieces in lines).removesuffix(quote)


def lay_out(text: str, *, truncated: bool = False, ends_in_prose: bool = False) -> list[Part]:
    """Indent JSON, and set each string that has line breaks apart, below its key. Other text is one part.

    Args:
        truncated: The text is the start of a longer one.
        ends_in_prose: The string in which it is cut has line breaks, though perhaps only behind the cut.
    """
    tokens, quote = _close_string(text, truncated)
    if not tokens.strip():
        return [Part("", text)]
    parts = []
    lines = list(_split_lines(tokens))
    for number, (indent, spelled) in enumerate(lines, 1):
        is_cut = bool(quote) and number == len(lines)
        pieces = [encode_string(json.loads(piece)) if piece.startswith('"') else piece for piece in spelled]
        *key, value = pieces[:-1] if pieces[-1] == "," else pieces
        if not (value.startswith('"') and ("\n" in json.loads(value) or (is_cut and ends_in_prose))):
            parts.append(Part(indent, "".join(pieces).removesuffix(quote if is_cut else "")))
            continue
        if key:
            parts.append(Part(indent, "".join(key).rstrip()))
        parts.append(Part(indent, json.loads(value), is_prose=True))
    return parts


def _close_string(text: str, truncated: bool) -> tuple[str, str]:
    """Return JSON or its start with only whole strings, and any quote added for that. Nothing for other text."""
    if not truncated:
        return text if is_json(text) else "", ""
    start, ending = complete_json(text) or ("", "")
    quote = "" if _match_start(_UP_TO_OPEN_STRING, start) == start else ending[0]
    return start + quote, quote


def _split_lines(text: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the indentation and the tokens of each line of a valid JSON text, or of its start."""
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
    if line:
        yield "  " * min(depth, _MAX_INDENT), line
