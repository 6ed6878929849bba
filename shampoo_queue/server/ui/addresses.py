"""The query parameters that several pages share: filters, the time window and paging."""

from collections.abc import Mapping
from typing import Any

from shampoo_queue.operations.reports import rates
from shampoo_queue.server.ui.rendering import Page

PAGE_SIZE = 50
JOB_FILTERS = ("status", "kind", "project", "lane", "batch", "group", "owner", "holder", "untagged", "search")


def read_window(page: Page) -> rates.Window:
    """Return the period that a page's charts cover."""
    return "day" if page.get("window") == "day" else "hour"


def to_arguments(filters: Mapping[str, str]) -> dict[str, Any]:
    """Convert job filters from the names in a URL to those of the queries."""
    arguments = dict(filters)
    for name in arguments.keys() & {"lane", "batch"}:
        arguments[f"{name}_id"] = arguments.pop(name)
    if arguments.pop("untagged", None):
        arguments["project"] = ""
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
