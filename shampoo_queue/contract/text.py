"""The rules for text and IDs that the tools' arguments and the job options share."""

import re
import unicodedata
from typing import Annotated, Any

from pydantic import Field, WithJsonSchema

CONTROLS = r"\x00-\x1f\x7f-\x9f"  # Unicode category Cc
NO_CONTROLS = rf"^[^{CONTROLS}]*$"

# `min_length=0` makes pydantic reject lone surrogates, which it does only for a string that has a constraint.
Text = Annotated[str, Field(min_length=0), WithJsonSchema({"type": "string"})]

# Sent in place of a malformed ID. No record has this ID, so the caller gets the same error as for a missing one.
INVALID_ID = "-"

SHORT_ID_LENGTH = 8

_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b"))  # a byte order mark, and a space of zero width
_CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


def encode_id(value: Any) -> str:
    """Return a job, lane or quorum ID unchanged, or `INVALID_ID` if it is malformed."""
    if isinstance(value, str) and _UUID.fullmatch(value):
        return value
    return INVALID_ID


def trim_pasted(text: str) -> str:
    """Return pasted text without the white space and invisible marks around it."""
    return text.strip().strip("".join(map(chr, _INVISIBLE))).strip()


def clean_id(text: str) -> str:
    """Return a pasted ID in lower case, without white space or JSON's quotes around it, or invisible marks."""
    return text.translate(_INVISIBLE).strip().strip('"').lower()


def parse_id_prefix(text: str) -> str | None:
    """Return the start of an ID, of at least eight digits, as copied from a list with or without an ellipsis."""
    prefix = clean_id(text).rstrip(".…").strip()
    padding = "00000000-0000-0000-0000-000000000000"[len(prefix) :]
    if len(prefix) >= SHORT_ID_LENGTH and _UUID.fullmatch(prefix + padding):
        return prefix
    return None


def name_odd_character(character: str) -> str:
    """Return a clause for a syntax error at a character that looks like another or like none, such as a curly quote."""
    if character.isascii() and character != "\r":
        return ""
    name = "CARRIAGE RETURN" if character == "\r" else unicodedata.name(character, f"U+{ord(character):04X}")
    return f"; the character there is {name}"


def strip_colors(output: str) -> str:
    """Remove the codes with which a program colors its output or moves the cursor (the CSI sequences of ECMA-48)."""
    return _CONTROL_SEQUENCE.sub("", output)
