"""Show users' text safely: escape it, and reveal the characters that could hide or reorder it."""

import re
import unicodedata
from functools import partial

from markupsafe import Markup, escape

from shampoo_queue.util.json_text import indent_json, lay_out
from shampoo_queue.util.masking.excerpts import Excerpt
from shampoo_queue.util.screen import render_output

# Characters that Python considers printable but that render as nothing: fillers and variation selectors.
_INVISIBLE = frozenset(
    "\u034f\u115f\u1160\u17b4\u17b5\u180b\u180c\u180d\u180f\u2800\u3164\uffa0\ufffc\U00016fe4\U0001d159"
    + "".join(map(chr, (*range(0xFE00, 0xFE10), *range(0xE0100, 0xE01F0))))
)
# Runs of characters other than plain ASCII. Only these are inspected one by one, which keeps long logs and notes fast.
_UNUSUAL_RUN = re.compile(r"[^ -~\t\n]+")
# Invisible characters in their ordinary places, where they shape what is seen: a selector of the emoji or text form of
# a symbol, the joiners within an emoji, and the tags of a regional flag.
_SYMBOL = (
    "[\u00a9\u00ae\u203c\u2049\u2122\u2139\u2194-\u27ff\u2934-\u2bff\u3030\u303d\u3297\u3299\U0001f000-\U0001faff]"
)
_EMOJI = re.compile(
    "\U0001f3f4\U000e0067\U000e0062[\U000e0061-\U000e007a]{3}\U000e007f"
    f"|{_SYMBOL}[\ufe0e\ufe0f]?(?:\u200d{_SYMBOL}\ufe0f?)*|(?<=[0-9#*])\ufe0f\u20e3"
)
# In a program's output, also spaces of any width, and the joiners within a word of a script such as Persian.
_EMOJI_OR_SPACING = re.compile(
    f"{_EMOJI.pattern}|[\u00a0\u2000-\u200a\u202f\u205f\u2800\u3000]|(?<=[\u0600-\u0dff])[\u200c\u200d]"
)
_LOCALE_SPACES = "\u00a0\u202f\u2009"  # as in an amount of money
_MAX_COMBINING_MARKS = 3  # per letter; more would overlap the neighboring lines
_CODE_POINT = re.compile(r"‹U\+(?!D[89A-F]..›)((?:10|[0-9A-F])?[0-9A-F]{4})›")  # any but a surrogate
_CODE_SPAN = re.compile("``?([^`]+)``?")
_DIFF_STYLES = {"diff --git ": "file", "+": "added", "-": "removed", "@@": "hunk"}


def format_untrusted(value: object, max_length: int = 160, placeholder: str = "", *, spaces: str = "") -> Markup:
    """Render untrusted text on one line: escaped, truncated, bidi-isolated, with invisible characters revealed.

    By default that includes all unusual ``spaces``, so that two names which differ also look different.
    """
    text = "" if value is None else str(value)
    if not text and placeholder:
        return Markup('<span class="placeholder">{}</span>').format(placeholder)
    if not text:
        return Markup("")
    line = _reveal_invisible(text[:max_length], spaces=spaces)
    if len(text) > max_length:
        line += "…"
    line = re.sub(r"\A | \Z", "‹U+0020›", line)
    return Markup('<bdi class="untrusted">{}</bdi>').format(re.sub(r"[\t\n]", " ", line))


def format_sentence(value: object, max_length: int = 160, placeholder: str = "") -> Markup:
    """Like `format_untrusted`, for an error or a reason, which may have the spaces that a locale writes."""
    return format_untrusted(value, max_length, placeholder, spaces=_LOCALE_SPACES)


def format_untrusted_block(text: str) -> Markup:
    """Render untrusted text with its line breaks."""
    return escape(_reveal_invisible(text.replace("\r\n", "\n"), spaces=_LOCALE_SPACES))


def format_payload(excerpt: Excerpt) -> Markup:
    """Render a payload or a result."""
    return format_untrusted_block(indent_json(excerpt.text, truncated=excerpt.truncated))


def format_saved(excerpt: Excerpt) -> Markup:
    """Render a step, value or message. A string's paragraphs get a frame, so that they cannot pass for other fields."""
    line, prose = Markup("{}{}\n"), Markup('<span class="paragraphs">{1}\n</span>')
    *parts, last = lay_out(excerpt.text, truncated=excerpt.truncated, ends_in_prose=excerpt.ends_in_prose)
    if excerpt.truncated:  # the cut may have split a CRLF
        last = last._replace(text=last.text.removesuffix("\r") + "…")
    return Markup("").join(
        (prose if part.is_prose else line).format(part.indent, format_untrusted_block(part.text))
        for part in [*parts, last]
    )


def format_output(text: str) -> Markup:
    """Render a program's output as a terminal shows it, without colors. What could disguise text is still revealed."""
    return escape(_reveal_invisible(render_output(text), _EMOJI_OR_SPACING))


def format_diff(text: str) -> Markup:
    """Render a patch, with a class for each line that is added or removed, or begins a file or a hunk."""
    lines = []
    for line in text.split("\n"):
        style = next((style for start, style in _DIFF_STYLES.items() if line.startswith(start)), "same")
        lines.append(Markup('<span class="{}">{}\n</span>').format(style, _reveal_invisible(line)))
    return Markup("").join(lines)


def _reveal_invisible(text: str, harmless: re.Pattern[str] = _EMOJI, spaces: str = "") -> str:
    """Replace control characters, invisible characters and excess combining marks with their code points.

    One of ``spaces`` stays if it stands alone between visible characters.
    """
    return _UNUSUAL_RUN.sub(partial(_reveal_run, harmless, spaces), text)


def _reveal_run(harmless: re.Pattern[str], spaces: str, run: re.Match[str]) -> str:
    kept = {position for match in harmless.finditer(run.string, *run.span()) for position in range(*match.span())}
    result = []
    # At the start of the text, allow no combining marks. They would attach to whatever precedes the text on the page.
    marks = 0 if run.start() else _MAX_COMBINING_MARKS
    for position, character in enumerate(run[0], run.start()):
        if unicodedata.category(character).startswith("M"):
            marks += 1
        else:
            marks = 0
        visible = position in kept or _is_visible(character)
        if character in spaces and 0 < position < len(run.string) - 1:
            before, after = run.string[position - 1], run.string[position + 1]
            visible = (position - 1 in kept or _is_visible(before)) and _is_visible(after)
        if visible and marks <= _MAX_COMBINING_MARKS:
            result.append(character)
        else:
            result.append(f"‹U+{ord(character):04X}›")
    return "".join(result)


def _is_visible(character: str) -> bool:
    return character.isprintable() and character != " " and character not in _INVISIBLE


def restore_invisible(text: str) -> str:
    """Return text that was copied from a page, with the characters whose code points the page shows."""
    return _CODE_POINT.sub(lambda match: chr(int(match[1], 16)), text)


def format_inline_code(text: str) -> Markup:
    """Escape text and render spans in single or double backticks as code."""
    parts = _CODE_SPAN.split(text)
    parts[1::2] = [Markup("<code>{}</code>").format(code) for code in parts[1::2]]
    return Markup("").join(parts)
