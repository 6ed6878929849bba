"""`shampoo history`, which lists and follows a profile's events."""

import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import click
from rich.text import Text

from shampoo_queue import Event, Shampoo, contract
from shampoo_queue.cli import files, render, streams, values
from shampoo_queue.cli.invocation import Command
from shampoo_queue.cli.output import emit, emit_list, retry_during_outage
from shampoo_queue.cli.shared_options import inspect
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.events import label_event
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.queries.history import list_events
from shampoo_queue.util.reading import read_file

PAGE_SIZE = contract.limit("history_page")
DEFAULT_LIMIT = 100
POLL_SECONDS = 1.0
ENDLESS_WAIT_MS = contract.limit("delay") * 1000  # a wait without an end is stored as the longest delay
DETAILS = ("project", "attempts", "fence", "delay_ms", "group", "group_delay_ms", "reason", "missed")
# Colors by the last part of an event's name. An event that is not listed gets the color of its `to` state.
EVENT_COLORS = {
    **dict.fromkeys(("created", "requeued", "resumed", "group_resumed", "expired"), "cyan"),
    **dict.fromkeys(("claimed", "reclaimed", "released", "deferred"), "yellow"),
    **dict.fromkeys(("failed", "disabled", "paused", "drained", "revoked"), "red"),
}


class _Page(NamedTuple):
    """A page of events, and the event ID to continue after.

    If Redis has lost writes, ``position`` moves backward, and ``rollback_from`` is the previous position.
    """

    events: list[Event]
    position: int
    rollback_from: int | None = None


@click.command(cls=Command)
@click.argument("entity_id", metavar="[ID]", required=False)
@click.option("--after", type=str.strip, metavar="EVENT_ID", help="Start after this event.")
@click.option(
    "--since",
    metavar="WHEN",
    help="Start this long ago (15m, 1h30m) or at an ISO 8601 time, which is UTC unless it has an offset.",
)
@click.option("--all", "from_start", is_flag=True, help="With --follow, start at the oldest retained event.")
@click.option("--limit", type=click.IntRange(1, 10**12), help=f"Default: {DEFAULT_LIMIT} events, or all of a stream.")
@click.option("--follow", is_flag=True, help="Print new events as they happen.")
@click.option("--resume", metavar="FILE", help="Append to FILE instead of printing, after the last event that it has.")
@click.option("--cursor-file", metavar="FILE", help="Save the last event's ID in FILE, and start after it next time.")
def history(
    entity_id: str | None,
    *,
    after: str | None,
    since: str | None,
    from_start: bool,
    limit: int | None,
    follow: bool,
    resume: str | None,
    cursor_file: str | None,
) -> None:
    """Show, follow or archive the event history.

    Lists the profile's events, oldest first. With the ID of a job, lane, principal, quorum or task, it lists only the
    events of that entry. JSON output is a single document, but with --follow, --resume or --cursor-file it has one
    event per line.

    By default, --resume and --cursor-file start at the oldest retained event. Once they have saved a position, it
    overrides --after and --since.

    If retention has deleted events of the profile, a warning says so, and the next event has their number in 'missed'.

    \b
    Examples:
      shampoo history JOB_ID
      shampoo history --since 15m
      shampoo history --follow --resume history.jsonl
    """
    if sum([after is not None, since is not None, from_start]) > 1:
        raise click.UsageError("Specify at most one of --after, --since, --all.")
    saves_position = bool(resume or cursor_file)
    if saves_position and entity_id is not None:
        raise click.UsageError("--resume and --cursor-file read the whole profile, and cannot be combined with an ID.")
    queue = inspect()
    if entity_id is not None:
        entity_id = _resolve_entity(queue, entity_id)
    if since is not None:
        after = queue.ops.event_before(since)
    elif follow and after is None and not (from_start or saves_position):
        after = str(_newest_event(queue))
    if not (follow or saves_position):
        limit = limit or DEFAULT_LIMIT
        _print_document(iter_events(queue, entity_id, after, limit + 1), limit)  # one more shows whether any follow
        return

    with ExitStack() as stack:
        write: Callable[[_Page], None] = _print_page
        if cursor_file:
            after = _read_cursor(cursor_file) or after
        if resume:
            append, last_cursor = stack.enter_context(files.open_lines(resume, exist_ok=True, sync=True))
            write = partial(_append_page, append)
            # Prefer the --resume file to the cursor file. The --resume file is written first, so it is ahead if the
            # process was killed between the two writes.
            if last_cursor:
                after = _parse_line_cursor(resume, last_cursor)
        for page in _iter_pages(queue, entity_id, after, follow=follow, limit=limit):
            _warn_of_gaps(page.events)
            if cursor_file:
                with _defer_signals():
                    write(page)
                    files.write_atomically(cursor_file, f"{page.position}\n")
            else:
                write(page)


def _resolve_entity(queue: Shampoo, text: str) -> str:
    """Return a pasted ID as the queue spells it. The name of a principal or task stays, even if it looks like an ID."""
    pasted = values.pasted_id(text)
    if pasted == text or queue.history(text, None, 1):
        return text
    return pasted if encode_id(pasted) == pasted else text.strip()


def iter_events(
    queue: Shampoo, entity_id: str | None = None, after: int | str | None = None, limit: int | None = None
) -> Iterator[Event]:
    """Yield the retained events, oldest first."""
    for page in _iter_pages(queue, entity_id, after, limit=limit):
        yield from page.events


def _iter_pages(
    queue: Shampoo, entity_id: str | None, after: int | str | None, *, follow: bool = False, limit: int | None = None
) -> Iterator[_Page]:
    """Yield up to `limit` events in pages. With `follow`, poll for new ones until stdout is closed."""

    def read[T](query: Callable[[], T]) -> T:
        if follow:
            return retry_during_outage(query)
        return query()

    remaining = limit or sys.maxsize
    page_size = PAGE_SIZE if entity_id is None else sys.maxsize  # one walk of its events is the cheapest
    while True:
        events = read(partial(queue.history, entity_id, after, min(remaining, page_size)))
        if events:
            after = events[-1]["id"]
            remaining -= len(events)
            yield _Page(events, events[-1]["id"])
        elif after:
            newest = read(partial(_newest_event, queue))
            if newest < int(after):
                streams.log(
                    f"warning: the history ends before event {after}, so Redis may have lost writes; continuing"
                )
                yield _Page([], newest, rollback_from=int(after))
                after = newest
        if not remaining:
            return
        if len(events) < page_size and (not follow or streams.wait_for_hangup(POLL_SECONDS)):
            return


def _print_document(events: Iterator[Event], limit: int) -> None:
    page = list(islice(events, limit))
    emit_list("events", page, map(_describe_event, page))
    _warn_of_gaps(page)
    if next(events, None):
        streams.log(f"more: --after {page[-1].id}")


def _print_page(page: _Page) -> None:
    for event in page.events:
        emit(event, map(_describe_event, [event]))


def _append_page(append: Callable[[files.Lines], None], page: _Page) -> None:
    if page.rollback_from:
        append([{"cursor": f"history:{page.position}", "rollback_from": page.rollback_from}])
    else:
        append({"cursor": f"history:{event.id}", **event} for event in page.events)


def _warn_of_gaps(events: list[Event]) -> None:
    """Log one line for all gaps, because the oldest part of the history can have one before every event."""
    after_gaps = [event for event in events if event.missed]
    if after_gaps:
        missed = render.pluralize(sum(event["missed"] for event in after_gaps), "event")
        first = after_gaps[0].id - after_gaps[0]["missed"]
        last = after_gaps[-1].id - 1
        streams.log(f"warning: gap in the history: retention deleted {missed} with IDs from {first} to {last}")


def _read_cursor(path: str) -> str | None:
    with files.file_errors(path):
        if not Path(path).exists():
            return None
    cursor = read_file(path, "setting_file", allow_pipe=False).strip()
    if not (cursor.isascii() and cursor.isdigit()):
        raise InvalidArgument(f"{path} does not contain an event ID; it was left unchanged")
    return cursor


def _parse_line_cursor(path: str, cursor: str) -> str:
    part, _, position = cursor.partition(":")
    if part != "history":
        raise InvalidArgument(f"{path} ends with an export of {part}, not of the history")
    return position


@contextmanager
def _defer_signals() -> Iterator[None]:
    """Hold back SIGINT or SIGTERM until the block ends. A second signal acts at once, in case a write is stuck."""
    received: list[int] = []

    def restore() -> None:
        for number, handler in handlers.items():
            signal.signal(number, handler)

    def hold(number: int, _frame: object) -> None:
        received.append(number)
        restore()

    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    for number in handlers:
        signal.signal(number, hold)
    try:
        yield
    finally:
        restore()
        if received:
            signal.raise_signal(received[0])


def _newest_event(queue: Shampoo) -> int:
    entries = queue.execute(list_events(queue.operator, limit=1)).entries
    return entries[0].id if entries else 0


def _describe_event(event: Event) -> Text:
    label = label_event(event)
    parts = [f"{event.id} {event.at} {label} {event.entity_id}"]
    if event.to:
        parts.append(f"{event.from_ or ''} -> {event.to}".lstrip())
    parts.append(f"by {render.format_caller(event.actor, event.holder)}")
    details = {name: event[name] for name in DETAILS if event.get(name)}
    if event.event == "job.deferred" and event.delay_ms == ENDLESS_WAIT_MS:
        del details["delay_ms"]
    parts += [f"{name} {value}" for name, value in details.items()]
    line = Text(streams.escape(" ".join(parts)))
    color = EVENT_COLORS.get(event.event.partition(".")[2]) or render.STATE_COLORS.get(event.to or "", "bold")
    line.highlight_words([label], color)
    return line
