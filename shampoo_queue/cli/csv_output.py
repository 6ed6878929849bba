"""Print rows as CSV that is safe to open in a spreadsheet."""

import csv
import io
import re
import sys
import unicodedata
from collections.abc import Iterable

from shampoo_queue.cli import streams
from shampoo_queue.util.reading import BYTE_ORDER_MARK

_FORMULA = re.compile(r"\t|\s*[-+=@]")
# Digits that a spreadsheet would change by reading them as a number: 007, 1e5, or more than it can store.
_FRAGILE_NUMBER = re.compile(r"0[0-9]+|[0-9.]+[eE][-+]?[0-9]+|[0-9]{16,}")
_NEGATIVE_NUMBER = re.compile(r"-(?!0$)(?:0|[1-9][0-9]*)(?:\.[0-9]+)?")  # it starts like a formula, but is none


def write_header(columns: Iterable[str]) -> None:
    """Start the output. Without a byte order mark, Excel would not read a file as UTF-8."""
    if not sys.stdout.isatty():
        streams.write_text(BYTE_ORDER_MARK)
    write_row(columns)


def write_row(values: Iterable[object]) -> None:
    """Write one row to stdout. None is an empty cell."""
    line = io.StringIO()
    csv.writer(line, quoting=csv.QUOTE_ALL).writerow(map(_to_cell, values))
    streams.write_text(line.getvalue())


def _to_cell(value: object) -> str:
    """Return a value as text, behind an apostrophe if a spreadsheet would otherwise run or change it."""
    text = streams.escape_lines("" if value is None else str(value))
    if _NEGATIVE_NUMBER.fullmatch(text) and not _FRAGILE_NUMBER.fullmatch(text[1:]):
        return text
    # Some spreadsheets also accept the full-width forms of the signs that start a formula.
    if _FORMULA.match(unicodedata.normalize("NFKC", text)) or _FRAGILE_NUMBER.fullmatch(text):
        return "'" + text
    return text
