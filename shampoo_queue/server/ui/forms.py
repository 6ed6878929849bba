"""Submitting a form: it acts once, and redirects to a page that shows its outcome."""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace

from starlette.datastructures import URL
from starlette.responses import Response

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError, InvalidArgument, JobChanged, ParentFailed, Unauthenticated
from shampoo_queue.server.safe_logging import report_internal_error
from shampoo_queue.server.ui.filters import name_error
from shampoo_queue.server.ui.outcomes import Outcome, identify_submission
from shampoo_queue.server.ui.rendering import Page, check_address, redirect

Form = Mapping[str, str]
Action = Callable[..., Awaitable[Outcome]]  # takes a `Page`, a `Form` and the path parameters

_TYPED_FIELDS = ("text", "reason", "priority", "result_ref", "outcome", "result_commit", "message", "value")


async def submit(page: Page, form: Form, action: Action, path_params: Mapping[str, str]) -> Response:
    """Run a form's action, unless this submission has run already, and redirect to its outcome."""
    path = page.request.url.path

    async def act() -> Outcome:
        try:
            outcome = await action(page, form, **path_params)
        except Unauthenticated:
            raise
        except CallError as error:
            outcome = describe_error(error)
        except Exception as error:
            outcome = describe_error(report_internal_error(error, page.request.state.request_id))
        if not outcome.is_refusal:
            return outcome
        typed = {name: read_text(form, name)[: limit("note")] for name in _TYPED_FIELDS if form.get(name)}
        return replace(outcome, form=path, confirm=form.get("confirm", ""), typed=typed)

    submission_id = identify_submission(path, form)
    outcome = await page.outcomes.run_once(submission_id, act)
    address = URL(outcome.address or check_address(form.get("back", "")))
    return redirect(page.request, str(address.include_query_params(flash=submission_id)))


def read_text(form: Form, name: str) -> str:
    """Return a text field. Browsers send every line break as CRLF."""
    return form.get(name, "").replace("\r\n", "\n").rstrip()


def read_number(form: Form, name: str) -> int | None:
    """Return a field that holds a version, or None if it is empty. Raises `InvalidArgument`."""
    text = form.get(name, "")
    if not re.fullmatch("[0-9]{0,18}", text):
        raise InvalidArgument(f"{name} must be an integer")
    return int(text) if text else None


def read_priority(form: Form) -> int:
    """Return the field ``priority``. Raises `InvalidArgument`."""
    if not re.fullmatch("-?[0-9]{1,18}", form.get("priority", "")):
        raise InvalidArgument("priority must be an integer")
    return int(form["priority"])


def describe_error(error: CallError) -> Outcome:
    """Return the outcome of an action that raised an error."""
    if isinstance(error, JobChanged):
        return refuse_outdated("the job has changed")
    if isinstance(error, ParentFailed):
        jobs = {error.parent_id: error.message.partition(f"{error.parent_id} ")[2]}
        return Outcome(f"Rejected: {error.base_message}.", jobs=jobs, is_refusal=True)
    detail = error.message.removeprefix(error.base_message).lstrip(":; ")
    details = [detail] if detail else []
    if error.outcome_unknown:
        return Outcome(f"This may or may not have been done: {error.base_message}.", details, is_refusal=True)
    return Outcome(f"Rejected: {name_error(error)}.", details, is_refusal=True)


def refuse_outdated(news: str, details: Iterable[str] = ()) -> Outcome:
    """Return the outcome of a form whose page no longer showed the truth."""
    return Outcome(
        f"Nothing was done, because {news} since your page was loaded. Look at it again.",
        list(details),
        is_refusal=True,
    )
