"""Read the columns of the dashboard's lane board.

The cost of reading a column is bounded, however many lanes, jobs or notes there are.
"""

from dataclasses import dataclass
from itertools import batched
from typing import Any

from shampoo_queue.contract import limit
from shampoo_queue.operations import lanes, plans
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.queries.lanes import decode_note
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util.masking import mask_credentials
from shampoo_queue.util.screen import render_output

COLUMN_SIZE = limit("list_max")
MAX_SEARCHED = 5 * COLUMN_SIZE
"""Review states have no index, so that filter reads at most this many of a column's newest lanes."""

# These two must match MAX_LANES and FIELDS in lane_cards.lua.
_LANES_PER_CALL = 25
_FIELDS = ("depends_on", "repo", "branch", "task_id", "project", "state", "merge_state")
# How much of a note or log to read. It is more than a card shows, because masking recognizes a secret by the name in
# front of it, which must not be cut off.
_PREVIEW_BYTES = 1_024
_OUTPUT_LINES = 3
_OUTPUT_LENGTH = 240


@dataclass(frozen=True, slots=True)
class RunningJob:
    """A job with a live lease. ``output`` is the last lines that this attempt logged, with credentials masked."""

    job_id: str
    kind: str
    output: str
    is_worker_silent: bool


@dataclass(frozen=True, slots=True)
class Card:
    """A lane on the board. One that is merged, failed or cancelled has neither ``last_note`` nor ``running``.

    Attributes:
        dependency: The lane that it depends on.
        last_note: The start of its newest note, on one line and with credentials masked.
        running: The newest job that is running, among the lane's last ten.
    """

    lane: dict[str, str]
    dependency: dict[str, str] | None
    note_count: int
    last_note: dict[str, Any] | None
    running: RunningJob | None

    def has_last_note(self, *names: str) -> bool:
        """Return whether its newest note is one that a conductor writes under one of these names."""
        return self.last_note is not None and self.last_note["key"].startswith(tuple(f"{name}:" for name in names))

    @property
    def is_stuck(self) -> bool:
        """Whether its newest note says that its task is stuck."""
        note = self.last_note
        return bool(note and self.has_last_note("status") and note["text"].startswith(plans.Status("stuck").encode()))


@dataclass(frozen=True, slots=True)
class Column:
    """The newest matching lanes of an execution state. ``more`` means that older ones may match too.

    Unfinished lanes are oldest first, so that each follows the one that it depends on. Finished ones are newest first.
    """

    state: str
    cards: list[Card]
    more: bool


def read_column(caller: Caller, /, state: str, review_state: str | None = None, **filters: str) -> Operation[Column]:
    """Return a column of the lanes within the caller's grants. ``filters`` are those of ``lane_list``."""
    found: list[dict[str, str]] = []
    cursor = ""
    for _ in range(MAX_SEARCHED // COLUMN_SIZE):
        page, cursor = yield from lanes.list_own_lanes(caller, cursor, state=state, **filters)
        found += [lane for lane in page if _matches_review(lane, review_state)]
        if not cursor or len(found) >= COLUMN_SIZE:
            break
    more = bool(cursor) or len(found) > COLUMN_SIZE
    shown = found[:COLUMN_SIZE]
    if state in ("open", "in_progress"):
        shown.reverse()
    cards = []
    for batch in batched(shown, _LANES_PER_CALL, strict=False):
        lane_ids = [lane["lane_id"] for lane in batch]
        replies = yield from run_query(caller, "lane_cards", str(_PREVIEW_BYTES), *lane_ids)
        cards += [_decode_card(lane, reply) for lane, reply in zip(batch, replies, strict=True) if reply]
    return Column(state, cards, more)


def _matches_review(lane: dict[str, str], review_state: str | None) -> bool:
    if review_state == "pending":
        return plans.awaits_review(lane)
    return review_state in (None, lane["review_state"])


def _decode_card(entry: dict[str, str], reply: list[Any]) -> Card:
    fields, dependency_fields, note_count, note_entry, job = reply
    lane = _decode_fields(fields) | entry
    dependency = None
    if dependency_fields:
        dependency = _decode_fields(dependency_fields) | {"lane_id": lane["depends_on"]}
    note = None
    if note_entry:
        note = decode_note(note_count, note_entry)
        note["text"] = " ".join(mask_credentials(note["text"], truncated=len(note_entry) == _PREVIEW_BYTES).split())
    running = None
    if job:
        job_id, kind, output, is_silent = map(decode_text, job)
        # Mask twice: a progress bar can overwrite a secret's name, and a color code can part it from its value.
        text = mask_credentials(render_output(mask_credentials(output)))
        running = RunningJob(job_id, kind, _take_last_lines(text), bool(is_silent))
    return Card(lane, dependency, note_count, note, running)


def _decode_fields(values: list[bytes]) -> dict[str, str]:
    return dict(zip(_FIELDS, map(decode_text, values), strict=True))


def _take_last_lines(output: str) -> str:
    text = "\n".join(output.rstrip().split("\n")[-_OUTPUT_LINES:])
    if len(text) > _OUTPUT_LENGTH:
        return "…" + text[-_OUTPUT_LENGTH:]
    return text
