"""The query parameters that several pages share: filters, the time window and paging."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from starlette.responses import Response

from shampoo_queue.contract.errors import CallError, InvalidArgument
from shampoo_queue.contract.text import encode_id, parse_id_prefix, trim_pasted
from shampoo_queue.operations import plans
from shampoo_queue.operations.queries import records, short_ids
from shampoo_queue.operations.reports import rates
from shampoo_queue.server.ui.rendering import Page
from shampoo_queue.server.ui.untrusted import restore_invisible

PAGE_SIZE = 50
JOB_FILTERS = (
    "status",
    "kind",
    "project",
    "lane",
    "batch",
    "group",
    "owner",
    "holder",
    "untagged",
    "search",
    "cause",
    "error",
    "state",
    "no_holder",
)
_NAME_FILTERS = ("kind", "project", "group", "owner", "holder")


def read_window(page: Page) -> rates.Window:
    """Return the period that a page's charts cover."""
    return "day" if page.get("window") == "day" else "hour"


async def read_typed_filters(page: Page, *names: str) -> dict[str, Any]:
    """Like `Page.read_filters`, for a form's fields, into which people paste what other pages show."""
    filters = {name: await _interpret(page, name, text) for name, text in page.read_filters(*names).items()}
    return {name: text for name, text in filters.items() if text}


async def _interpret(page: Page, name: str, text: str) -> str:
    """Return the full ID for a short one, or else the text without the white space and the ellipsis around it."""
    prefix = parse_id_prefix(text)
    if name in ("lane", "batch", "quorum_id") and prefix and encode_id(prefix) != prefix:
        return await complete_id(page, name, prefix) or prefix
    trimmed = trim_pasted(text).removesuffix("…")
    if trimmed != text and name in _NAME_FILTERS:  # such a name may really end in a space
        exact: dict[str, Any] = {name: text}
        with suppress(InvalidArgument):
            if (await page.user.run(records.list_jobs, limit=1, brief=True, **exact)).entries:
                return text
    return restore_invisible(trimmed)


async def complete_id(page: Page, name: str, prefix: str) -> str | None:
    """Return the ID with this prefix for a filter, if there is one. Raises `InvalidArgument` if there are several."""
    if name == "quorum_id":
        ids = {lane["quorum_id"] for lane in await page.user.run(plans.list_newest_lanes)}
    else:
        matches = await page.user.run(short_ids.find_ids, prefix, jobs=False)
        ids = set(matches.lanes if name == "lane" else matches.batches)
    found = {each for each in ids if each.startswith(prefix)}
    if len(found) > 1:
        raise InvalidArgument(f"several IDs start with {prefix}; paste the full ID")
    return found.pop() if found else None


def refuse_filters(page: Page, listing: str, error: CallError, **form: Any) -> Response:
    """Show the form of a list's filters with what was typed, and why there is no list."""
    filters = page.read_filters(*JOB_FILTERS)
    return page.render("refused_filter.html", live=False, error=error, listing=listing, filters=filters, **form)


def to_arguments(filters: Mapping[str, str]) -> dict[str, Any]:
    """Convert job filters from the names in a URL to those of the queries."""
    arguments: dict[str, Any] = dict(filters)
    for name in arguments.keys() & {"lane", "batch"}:
        arguments[f"{name}_id"] = arguments.pop(name)
    if arguments.pop("untagged", None):
        arguments["project"] = ""
    if "no_holder" in arguments:
        arguments["no_holder"] = True
    return arguments


def build_next_query(query: dict[str, Any], name: str, cursor: str | None) -> dict[str, Any] | None:
    """Return the query parameters of the next page, or None if this is the last."""
    if not cursor:
        return None
    return query | {name: cursor}


def describe_paging(page: Page, filters: dict[str, Any], next_cursor: str | None) -> dict[str, Any]:
    """Return what a template needs for the links between the pages of a list."""
    next_query = build_next_query(filters, "cursor", next_cursor)
    return {"filters": filters, "page_size": PAGE_SIZE, "cursor": page.get("cursor"), "next": next_query}
