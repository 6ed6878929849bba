"""The Jinja filters, which format durations, counts, times and links."""

import shlex
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from urllib.parse import quote, urlencode

from shampoo_queue.contract.errors import CallError
from shampoo_queue.contract.events import label_event
from shampoo_queue.contract.results import JobInfo, format_time
from shampoo_queue.operations.batches import format_rate
from shampoo_queue.operations.plans import awaits_review, find_omission, is_abandoned, parse_branch
from shampoo_queue.operations.queries.causes import identify_cause
from shampoo_queue.operations.queries.triage import contains, describe_action
from shampoo_queue.server.ui.untrusted import (
    format_diff,
    format_inline_code,
    format_output,
    format_payload,
    format_saved,
    format_sentence,
    format_untrusted,
    format_untrusted_block,
)
from shampoo_queue.util.durations import format_duration, format_timer
from shampoo_queue.util.masking import mask_credentials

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
# The fixed messages of these errors are written for programs.
_PLAIN_ERRORS = {"denied": "not allowed", "unknown_lane": "lane not found"}


def name_error(error: CallError | type[CallError]) -> str:
    """Return what a page calls an error, without its details."""
    return _PLAIN_ERRORS.get(error.code, error.base_message)


def format_error(error: CallError) -> str:
    """Return an error's message for a page."""
    return name_error(error) + error.message.removeprefix(error.base_message)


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


def convert_group_filters(filters: Mapping[str, str], job: JobInfo) -> dict[str, str]:
    """Return the filters of a list or bulk action that select the jobs of a failure group, given one of them.

    Those do not search labels, and bulk actions take no status `cancelled`. The group's cause implies both.
    """
    implied = {"error": contains(job.label, filters.get("error")), "status": filters.get("status") == "cancelled"}
    return {name: value for name, value in filters.items() if not implied.get(name)}


def spell_out_cause(filters: Mapping[str, str], jobs: Sequence[JobInfo]) -> dict[str, str]:
    """Return filters for display, with the error of one of their jobs in place of the ID of a cause or a message."""
    shown = dict(filters)
    if jobs and "cause" in shown:
        noun = "cause" if shown.pop("cause") == identify_cause(jobs[0]) else "message"
        shown[f"{noun} like"] = jobs[0].last_error or "no reason given"
    return shown


def format_query(parameters: Mapping[str, str]) -> str:
    """Return the end of an address with these parameters, which is empty if there are none."""
    return f"?{urlencode(parameters)}" if parameters else ""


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
    "sentence": format_sentence,
    "untrusted_block": format_untrusted_block,
    "masked": mask_credentials,
    "project_filter": lambda project: {"project": project} if project else {"untagged": "1"},
    "query": format_query,
    "only": lambda filters, *names: {name: filters[name] for name in names if name in filters},
    "with_error": spell_out_cause,
    "for_jobs": convert_group_filters,
    "payload": format_payload,
    "saved": format_saved,
    "output": format_output,
    "diff": format_diff,
    "plan_and_task": parse_branch,
    "omission": find_omission,
    "command": shlex.join,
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
    "error_name": name_error,
    "error_message": format_error,
    "applied_to": describe_action,
    "label": label_event,
    "tone": get_event_tone,
}
