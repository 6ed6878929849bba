"""Mask a JSON document by its structure, so that a mask in one line of a string cannot swallow the next lines."""

import json
import re
from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from shampoo_queue.util.json_text import TOKEN, complete_json, is_json
from shampoo_queue.util.masking.labels import find_passwords
from shampoo_queue.util.masking.names import HEADER, MASK, NAME
from shampoo_queue.util.masking.patterns import mask_credentials, mask_for_storage
from shampoo_queue.util.masking.spans import Span, apply_masks, locate_masks
from shampoo_queue.util.reading import BYTE_ORDER_MARK

_SECRET_KEY = rf"(?i)(?:{NAME})[\s:=]*+$"
_HEADER_NAME = rf"(?i)[\w.-]*?(?:{HEADER})"
_ESCAPE = r"\\u[dD][89abAB]..\\u[dD][c-fC-F]..|\\u....|\\."  # each stands for one character
_OPTION = r"--?\w[\w-]*"
_EMPTY = ("null", "true", "false", '""', "{}", "[]")  # these are no secrets, under any name
_MAX_ENCODINGS = 4  # of JSON within JSON. Each reads the text again


@dataclass(slots=True)
class _Node:
    """A key or a value, and its place in the document. An object's ``children`` are its keys and values in turn."""

    opening: str  # its first token
    start: int
    end: int
    string: str = ""
    children: list[_Node] = field(default_factory=list)


def mask_json(text: str, *, length: int | None = None, truncated: bool = False, strict: bool = False) -> str:
    """Mask each decoded string, and each whole value under a secret's name or in a header's pair.

    All else stays as it is spelled. Text that is not JSON is masked like one of those strings: by `mask_for_storage`
    and `find_passwords`.

    Args:
        length: Return only so many of the text's characters. The others help to recognize the secrets among those.
        truncated: The text is the start of a longer one.
        strict: Also mask all that `mask_credentials` does, as lists of jobs do.
    """
    spans = list(_find_in_text(text, _MAX_ENCODINGS, truncated, length))
    if strict:
        for span in locate_masks(text, mask_credentials(text, truncated=truncated)):
            secret = text[span.start : span.end]
            if text.startswith('"', span.end):  # without its backslash, the quote would end its string
                secret = secret.rstrip("\\")
            spans.append(span._replace(end=span.start + len(secret)))
    return apply_masks(text, spans, length)


def _find_in_text(text: str, encodings: int, truncated: bool, length: int | None = None) -> Iterator[Span]:
    if encodings and (document := _read_document(text, truncated)):
        yield from _find_in_document(document, encodings, truncated, length or len(document))
    else:
        yield from locate_masks(text, mask_for_storage(text, truncated=truncated, multiline=True))
        yield from find_passwords(text)


def _read_document(text: str, truncated: bool) -> str:
    """Return an object, array or string as valid JSON in which nothing has moved. Nothing for other text."""
    if text.startswith(BYTE_ORDER_MARK):
        text = f" {text[1:]}"
    if not text.lstrip().startswith(("{", "[", '"')):
        return ""
    if truncated:
        return "".join(complete_json(text) or ())
    return text if is_json(text) else ""


def _find_in_document(text: str, encodings: int, truncated: bool, length: int) -> Iterator[Span]:
    nodes = _parse(text)
    program = "curl" if "curl" in text else ""
    shown = [node for node in nodes if node.start < length]
    secrets = {secret.start for node in shown if node.children for secret in _find_secrets(node, program)}
    position = 0
    for node in shown:
        if node.start < position:  # it is inside a secret
            continue
        if node.start in secrets and node.opening not in _EMPTY:
            yield Span(node.start, node.end, f'"{MASK}"')
            position = node.end
        elif node.string:
            yield from _find_in_string(node, encodings - 1, truncated and node is nodes[-1])


def _find_in_string(node: _Node, encodings: int, truncated: bool) -> Iterator[Span]:
    """Yield the secrets of a decoded string, by their places in its document."""
    spans = list(_find_in_text(node.string, encodings, truncated))
    if not spans:
        return
    # From each of these places in the decoded string on, the document is ahead by the corresponding offset.
    places, offsets = [0], [node.start + 1]
    for escape in re.finditer(_ESCAPE, node.opening):
        offsets.append(offsets[-1] + len(escape[0]) - 1)
        places.append(node.start + escape.end() - offsets[-1])
    for span in spans:
        start, end = (place + offsets[bisect_right(places, place) - 1] for place in (span.start, span.end))
        yield Span(start, end, json.dumps(span.mask)[1:-1])


def _parse(text: str) -> list[_Node]:
    """Return all the nodes of a valid document, in the order in which they start."""
    nodes = []
    enclosing = [_Node("", 0, 0)]
    for match in TOKEN.finditer(text):
        if match[0] in ("}", "]"):
            enclosing.pop().end = match.end()
        elif match[0] not in (",", ":"):
            node = _Node(match[0], *match.span(), json.loads(match[0]) if match[0].startswith('"') else "")
            nodes.append(node)
            enclosing[-1].children.append(node)
            if match[0] in ("{", "["):
                enclosing.append(node)
    return nodes


def _find_secrets(node: _Node, program: str) -> Iterator[_Node]:
    """Yield the values in an object or array that are secret because of what stands beside them."""
    if node.opening == "{":
        keys, values = node.children[::2], node.children[1::2]
        names_header = any(re.fullmatch(_HEADER_NAME, value.string) for value in values if value.string)
        for key, value in zip(keys, values, strict=True):
            if re.search(_SECRET_KEY, key.string) or (names_header and key.string.lower() == "value"):
                yield value
    else:
        pairs = pairwise(node.children)
        yield from (item for name, item in pairs if name.string and re.fullmatch(_HEADER_NAME, name.string))
    for before, item in pairwise([node, *node.children]):
        if (before.string or item.string) and _is_secret_argument(program, before.string, item.string):
            yield item


def _is_secret_argument(program: str, before: str, argument: str) -> bool:
    """Return whether a string has a credential that shows only in its command line, as in ``["curl", "-u", "a:b"]``."""
    option = f"{before} " if re.fullmatch(_OPTION, before) else ""
    if not (option or re.match(_OPTION, argument)):
        return False
    line = f"{program} {option}{mask_for_storage(argument, multiline=True)}"
    return mask_for_storage(line) != line
