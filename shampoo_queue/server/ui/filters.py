"""Jinja filters: safe display of untrusted text, and formatting of durations, sizes and links."""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Callable
from datetime import datetime
from functools import partial
from urllib.parse import quote

from markupsafe import Markup, escape

from shampoo_queue.contract.events import label_event
from shampoo_queue.contract.results import format_time
from shampoo_queue.operations.batches import format_rate
from shampoo_queue.operations.plans import awaits_review, is_abandoned, parse_branch
from shampoo_queue.operations.queries.triage import describe_action
from shampoo_queue.util.durations import format_duration, format_timer
from shampoo_queue.util.masking import mask_credentials
from shampoo_queue.util.reading import BYTE_ORDER_MARK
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
_MAX_COMBINING_MARKS = 3  # per letter; more would overlap the neighboring lines
# Matches one JSON token: a string, an empty object or array, a punctuation mark, or a number, boolean or null.
_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:]+')
_MAX_INDENT = 20
_DIFF_STYLES = {"diff --git ": "file", "+": "added", "-": "removed", "@@": "hunk"}
_EVENT_TONES = {
    "job.created": "queued",
    "job.claimed": "claimed",
    "job.reclaimed": "expired",
    "job.completed": "completed",
    "job.failed": "failed",
    "job.released": "queued",
    "job.deferred": "queued",
    "job.requeued": "delayed",
    "lane.created": "open",
    "token.issued": "live",
    "token.revoked": "revoked",
    "principal.disabled": "failed",
}


def format_untrusted(value: object, max_length: int = 160, placeholder: str = "") -> Markup:
    """Render untrusted text on one line: escaped, truncated, bidi-isolated, with invisible characters revealed."""
    text = "" if value is None else str(value)
    if not text and placeholder:
        return Markup('<span class="placeholder">{}</span>').format(placeholder)
    if not text:
        return Markup("")
    line = _reveal_invisible(text[:max_length])
    if len(text) > max_length:
        line += "…"
    line = re.sub(r"\A | \Z", "‹U+0020›", line)
    return Markup('<bdi class="untrusted">{}</bdi>').format(re.sub(r"[\t\n]", " ", line))


def format_untrusted_block(text: str) -> Markup:
    """Render untrusted text with its line breaks."""
    return escape(_reveal_invisible(text.replace("\r\n", "\n")))


def indent_json(text: str) -> str:
    """Indent a JSON object or array, and leave other text alone.

    Only whitespace is changed. `json.dumps` would also rewrite numbers, such as 1.10 to 1.1.
    """
    try:
        if not isinstance(json.loads(text.removeprefix(BYTE_ORDER_MARK)), dict | list):
            return text
    except (ValueError, RecursionError):
        return text
    depth = 0
    parts = []
    for piece in _JSON_TOKEN.findall(text):
        depth += (piece in ("{", "[")) - (piece in ("}", "]"))
        new_line = "\n" + "  " * min(depth, _MAX_INDENT)
        if piece in ("{", "[", ","):
            parts.append(piece + new_line)
        elif piece in ("}", "]"):
            parts.append(new_line + piece)
        else:
            parts.append(": " if piece == ":" else piece)
    return "".join(parts)


def format_output(text: str) -> Markup:
    """Render a program's output as a terminal shows it, without colors. What could disguise text is still revealed."""
    return escape(_reveal_invisible(render_output(text), _EMOJI_OR_SPACING))


def format_diff(text: str) -> Markup:
    """Render a patch, with a class for each line that is added or removed, or begins a file or a hunk."""
    lines = []
    for line in text.split("\n"):
        style = next((style for start, style in _DIFF_STYLES.items() if line.startswith(start)), "same")
        lines.append(Markup('<span class="{}">{}\n</span>').format(style, format_untrusted_block(line)))
    return Markup("").join(lines)


def _reveal_invisible(text: str, harmless: re.Pattern[str] = _EMOJI) -> str:
    """Replace control characters, invisible characters and excess combining marks with their code points."""
    return _UNUSUAL_RUN.sub(partial(_reveal_run, harmless), text)


def _reveal_run(harmless: re.Pattern[str], run: re.Match[str]) -> str:
    kept = {position for match in harmless.finditer(run.string, *run.span()) for position in range(*match.span())}
    result = []
    # At the start of the text, allow no combining marks. They would attach to whatever precedes the text on the page.
    marks = 0 if run.start() else _MAX_COMBINING_MARKS
    for position, character in enumerate(run[0], run.start()):
        if unicodedata.category(character).startswith("M"):
            marks += 1
        else:
            marks = 0
        visible = position in kept or (character.isprintable() and character not in _INVISIBLE)
        if visible and marks <= _MAX_COMBINING_MARKS:
            result.append(character)
        else:
            result.append(f"‹U+{ord(character):04X}›")
    return "".join(result)


def format_inline_code(text: str) -> Markup:
    """Escape text and render spans in double backticks as code."""
    parts = text.split("``")
    parts[1::2] = [Markup("<code>{}</code>").format(code) for code in parts[1::2]]
    return Markup("").join(parts)


def format_milliseconds(milliseconds: float | None) -> str:
    """Format a measured duration, or a dash for None."""
    if milliseconds is None:
        return "–"
    if milliseconds < 1_000:
        return f"{milliseconds:.0f} ms"
    return format_duration(milliseconds / 1_000)


def format_count(number: float) -> str:
    """Format a number with thousands separators."""
    return f"{number:,.0f}"


def format_job_count(count: int) -> str:
    """Format a number of jobs."""
    return f"{count:,} {'job' if count == 1 else 'jobs'}"


def format_percent(fraction: float | None) -> str:
    """Format a fraction as a percentage, or a dash for None. A small positive fraction is "<1%", never "0%"."""
    if fraction is None:
        return "–"
    if 0 < fraction < 0.01:
        return "<1%"
    return f"{fraction:.0%}"


def format_iso(moment: datetime | str) -> str:
    """Return a time as ISO 8601 text. A job has datetimes, and other records have text."""
    return format_time(moment) if isinstance(moment, datetime) else moment


def format_datetime(timestamp: str) -> str:
    """Shorten an ISO 8601 timestamp to whole seconds."""
    return timestamp[:19].replace("T", " ")


def format_remaining(deadline: str, now: str) -> str:
    """Format the time until a deadline."""
    seconds = (datetime.fromisoformat(deadline) - datetime.fromisoformat(now)).total_seconds()
    if seconds <= 0:
        return "expired"
    return f"{format_timer(seconds)} left"


def format_age(timestamp: str, now: str) -> str:
    """Format the time since a timestamp."""
    return format_timer(max(0.0, (datetime.fromisoformat(now) - datetime.fromisoformat(timestamp)).total_seconds()))


def get_event_tone(event: str, new_state: str = "") -> str:
    """Return the suffix of the ``tone-*`` CSS class that colors an event."""
    if event in _EVENT_TONES:
        return _EVENT_TONES[event]
    if event.startswith("lane.") and new_state:
        return new_state
    return "none"


def build_job_url(job_id: str) -> str:
    """Return the path of a job's page."""
    return f"/ui/jobs/{quote(job_id, safe='')}"


def build_batch_url(batch_id: str) -> str:
    """Return the path of a batch's page."""
    return f"/ui/batches/{quote(batch_id, safe='')}"


def build_lane_url(lane_id: str) -> str:
    """Return the path of a lane's page."""
    return f"/ui/lanes/{quote(lane_id, safe='')}"


def build_kind_url(kind: str) -> str:
    """Return the address of a kind's page.

    The kind goes in the query, because a proxy or browser could normalize a kind such as `a/../b` in a path.
    """
    return f"/ui/kinds?kind={quote(kind, safe='')}"


def build_plan_url(name: str) -> str:
    """Return the path of a plan's page."""
    return f"/ui/plans/{quote(name, safe='')}"


FILTERS: dict[str, Callable[..., object]] = {
    "untrusted": format_untrusted,
    "untrusted_block": format_untrusted_block,
    "masked": mask_credentials,
    "project_filter": lambda project: {"project": project} if project else {"untagged": "1"},
    "only": lambda filters, *names: {name: filters[name] for name in names if name in filters},
    "indent_json": indent_json,
    "output": format_output,
    "diff": format_diff,
    "plan_and_task": parse_branch,
    "inline_code": format_inline_code,
    "duration": format_timer,
    "milliseconds": format_milliseconds,
    "number": format_count,
    "rate": format_rate,
    "job_count": format_job_count,
    "awaits_review": awaits_review,
    "is_abandoned": is_abandoned,
    "percent": format_percent,
    "iso": format_iso,
    "datetime": format_datetime,
    "remaining": format_remaining,
    "age": format_age,
    "humanize": lambda name: name.replace("_", " "),
    "applied_to": describe_action,
    "label": label_event,
    "tone": get_event_tone,
}
