"""Mask a JSON document by its structure, so that a mask in one line of a string cannot swallow the next lines."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from shampoo_queue.util.json_text import TOKEN, encode_string, is_json
from shampoo_queue.util.masking.names import HEADER, MASK, NAME
from shampoo_queue.util.masking.patterns import mask_for_storage

_SECRET_KEY = rf"(?i)(?:{NAME})[\s:=]*+$"
_HEADER_NAME = rf"(?i)[\w.-]*?(?:{HEADER})"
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


def mask_json(text: str) -> str:
    """Mask each decoded string, and each whole value under a secret's name or in a header's pair.

    All else stays as it is spelled. Text that is not JSON is masked like any, by `mask_for_storage`.
    """
    return _mask_document(text, _MAX_ENCODINGS) if is_json(text) else mask_for_storage(text)


def _mask_document(text: str, encodings: int) -> str:
    nodes = _parse(text)
    program = "curl" if "curl" in text else ""
    secrets = {secret.start for node in nodes for secret in _find_secrets(node, program)}
    parts = []
    position = 0
    for node in nodes:
        if node.start < position:  # it is inside a secret
            continue
        masked = MASK if node.start in secrets and node.opening not in _EMPTY else _mask_string(node.string, encodings)
        if masked != node.string:
            parts += [text[position : node.start], encode_string(masked)]
            position = node.end
    return "".join([*parts, text[position:]])


def _mask_string(string: str, encodings: int) -> str:
    if encodings > 1 and string.lstrip().startswith(("{", "[", '"')) and is_json(string):
        return _mask_document(string, encodings - 1)
    return string and mask_for_storage(string, multiline=True)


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
        names_header = any(re.fullmatch(_HEADER_NAME, value.string) for value in values)
        for key, value in zip(keys, values, strict=True):
            if re.search(_SECRET_KEY, key.string) or (names_header and key.string.lower() == "value"):
                yield value
    else:
        yield from (item for name, item in pairwise(node.children) if re.fullmatch(_HEADER_NAME, name.string))
    for before, item in pairwise([node, *node.children]):
        if _is_secret_argument(program, before.string, item.string):
            yield item


def _is_secret_argument(program: str, before: str, argument: str) -> bool:
    """Return whether a string has a credential that shows only in its command line, as in ``["curl", "-u", "a:b"]``."""
    option = f"{before} " if re.fullmatch(_OPTION, before) else ""
    if not (option or re.match(_OPTION, argument)):
        return False
    line = f"{program} {option}{mask_for_storage(argument, multiline=True)}"
    return mask_for_storage(line) != line
