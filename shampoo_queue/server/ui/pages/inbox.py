"""The jobs that wait for a message: their list, the way from one to the next, and the answer."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from starlette.responses import Response

from shampoo_queue.contract import JobInfo
from shampoo_queue.contract.errors import InvalidArgument, JobAlreadyTerminal, JobChanged, NotFound
from shampoo_queue.operations.jobs import values
from shampoo_queue.operations.queries import history, records
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.reports.counts import count_queues
from shampoo_queue.server.ui.addresses import PAGE_SIZE, describe_paging, read_typed_filters
from shampoo_queue.server.ui.filters import build_job_url, format_datetime, format_iso, format_query
from shampoo_queue.server.ui.forms import Form, read_number, read_text, refuse_outdated
from shampoo_queue.server.ui.outcomes import Outcome
from shampoo_queue.server.ui.rendering import Page, redirect

_FILTERS = ("waiting_for", "kind", "project")
_MESSAGE_FORMS = ("send", "answer", "answer-json")
_EXPLAINING_EVENTS = 1_000  # how many are read to say why an answer came too late


async def show_inbox(page: Page) -> Response:
    """Show one page of the jobs that wait for a message, the longest wait first."""
    filters = await read_typed_filters(page, *_FILTERS)
    cursor = page.get("cursor")
    listing = await page.shared.run(
        records.list_jobs, waiting=True, brief=True, limit=PAGE_SIZE, cursor=cursor, **filters
    )
    return page.render(
        "inbox.html",
        live=not cursor,
        now=listing.now,
        jobs=listing.entries,
        total=await _count_waiting(page, filters) if cursor or listing.cursor else (len(listing.entries), False),
        snippets=await page.user.run(read_snippets, listing.entries),
        **describe_paging(page, filters, listing.cursor),
    )


async def _count_waiting(page: Page, filters: Mapping[str, str]) -> tuple[int, bool]:
    """Return how many jobs match, and whether there may be more. The queues' counts do not tell the names apart."""
    if "waiting_for" in filters:
        return await page.shared.run(records.count_listed, **filters)
    tally = await page.shared.run(count_queues)
    queues = [each for each in tally.queues.values() if all(getattr(each, name) == filters[name] for name in filters)]
    return sum(queue.waiting for queue in queues), tally.has_more_queues


def find_place(page: Page, job: JobInfo | None = None) -> dict[str, Any]:
    """Return the query parameters that keep a job's place in the inbox, also once it has been answered.

    They are the inbox's filters, the ``cursor`` of its page, and ``after``, the cursor of the jobs behind it.
    A job that never waited has none.
    """
    place = page.read_filters(*_FILTERS, "cursor", "after")
    if job and job.waiting_since:
        place.setdefault("after", f"{round(job.waiting_since.timestamp() * 1000)}:{job.job_id}")
    return place


async def open_next(page: Page) -> Response:
    """Go to the next job of the inbox, or else to its list. That is decided now, because others answer too."""
    filters = page.read_filters(*_FILTERS)
    listing = await page.user.run(
        records.list_jobs, waiting=True, brief=True, limit=1, cursor=page.get("after"), **filters
    )
    if not listing.entries:
        return redirect(page.request, "/ui/inbox" + format_query(filters))
    query = format_query(filters | page.read_filters("cursor"))
    return redirect(page.request, build_job_url(listing.entries[0].job_id) + query)


async def send_message(page: Page, form: Form, job_id: str, action: str, event: str) -> Outcome:
    """Send a message, unless the job has run or changed since the event in the form's address."""
    version = read_number({"event": event}, "event")
    if action not in _MESSAGE_FORMS or not version:
        raise NotFound
    text = read_text(form, "value")
    if not text:
        raise InvalidArgument("give the message's value as JSON, such as true, false or null")
    name = form.get("message", "")
    if action == "send":  # a person has typed the name
        name = name.strip()
    try:
        sent = await page.user.execute(page.user.controls.send(job_id, name, values.parse_typed(text), event=version))
    except (JobChanged, JobAlreadyTerminal) as error:
        news = "the job has changed" if isinstance(error, JobChanged) else "the job has ended"
        events = (await page.user.run(history.job_history, job_id, limit=_EXPLAINING_EVENTS)).entries
        reasons = _name_sender(events, name, version)
        if not reasons and action != "send":  # that form is for any deferred job, whose delay is no timeout
            reasons = _report_timeout(events, version)
        return refuse_outdated(news, reasons)
    details = [f"The job still waits for another message: {sent.waiting_for!r}."] if sent.waiting_for else []
    return Outcome("The job already has this message." if sent.duplicate else "Message sent.", details)


def _name_sender(events: Sequence[history.Event], name: str, version: int) -> list[str]:
    """Return a sentence on who has sent this message since the event ``version``, if the events show it."""
    for event in events:
        if event.id > version and (event.event, event.reason) == ("job.message_sent", name):
            return [f"The message {name!r} was already sent by {event.actor}."]
    return []


def _report_timeout(events: Sequence[history.Event], version: int) -> list[str]:
    """Return a sentence if the wait that the job was in at the event ``version`` has lasted until its timeout.

    No event records a timeout, and a job that completes forgets it. But nothing then came before the deferral's end.
    """
    deferral = next((event for event in events if event.id <= version and event.event == "job.deferred"), None)
    later = [event for event in events if event.id > version]
    if not (deferral and deferral.delay_ms and later):
        return []
    deadline = datetime.fromisoformat(deferral.at) + timedelta(milliseconds=deferral.delay_ms)
    if datetime.fromisoformat(later[-1].at) < deadline:
        return []
    return [f"The job's wait timed out at {format_datetime(format_iso(deadline))} UTC."]
