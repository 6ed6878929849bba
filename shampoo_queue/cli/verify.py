"""``shampoo verify``: hold what is stored against what the history tells."""

from __future__ import annotations

import re
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

import click

from shampoo_queue.cli import render, streams
from shampoo_queue.cli.options import Command, current
from shampoo_queue.cli.output import emit, is_interactive, progress
from shampoo_queue.cli.resuming import keep, kept
from shampoo_queue.contract.errors import InvalidArgument

if TYPE_CHECKING:
    from shampoo_queue.admin.verify import Difference, Verified
    from shampoo_queue.client import Shampoo

FOUND = 1

_EXPECTED = re.compile(r"([1-9][0-9]{0,17}):([0-9a-f]{40})")


@click.command(cls=Command)
@click.option("--payloads", is_flag=True, help="Hold every payload against its digest too; this reads all of them.")
@click.option("--head", is_flag=True, help="Only print the newest event's number and link, to be kept elsewhere.")
@click.option("--expect", metavar="NUMBER:LINK", help="Demand that the event NUMBER has the LINK that was kept of it.")
@click.option("--resume", metavar="FILE", help="Keep in FILE how far it has come, and go on from there.")
def verify(payloads: bool, head: bool, expect: str | None, resume: str | None) -> None:
    """Replay the history and compare with what is stored.

    Each difference is a line, on pipes a JSON object; the last line sums up. A queue at work may be verified; what
    moves meanwhile is compared by the next run. Exit status: 0 clean, 1 something found, 3 queue unavailable.
    """
    link = None if expect is None else _expectation(expect)
    with current().connect() as queue:
        if head:
            number, newest = queue.ops.history_head()
            emit({"number": number, "link": newest})
            return
        cursor = kept(resume) if resume else None
        if cursor and (payloads or link):
            raise InvalidArgument("the walk to go on with has begun already, without --payloads or --expect of now")
        page = _walked(queue, cursor, payloads, link, resume)
    counts = {"found": page.found, "events": page.done, "entities": page.entities, "unlinked": page.unlinked}
    emit({**counts, "number": page.number, "link": page.link}, failed=bool(page.found))
    if page.found:
        raise click.exceptions.Exit(FOUND)


def _walked(
    queue: Shampoo, cursor: Any, payloads: bool, expect: tuple[int, str] | None, resume: str | None
) -> Verified:
    """Walk to the end, page by page, and give the last one."""
    with progress() as show:
        page = queue.ops.verify_page(cursor, payloads=payloads, expect=expect)
        while True:
            for difference in page.differences:
                _show(difference)
            if resume:
                keep(resume, page.cursor)
            if page.cursor is None:
                return page
            show("events", page.done, page.total)
            page = queue.ops.verify_page(page)


def _show(difference: Difference) -> None:
    if current().json or not is_interactive():
        streams.write_json(asdict(difference), failed=True)
    else:
        render.show(render.cell(f"{difference.entity}: {difference.sentence} ({difference.code})"), failed=True)


def _expectation(given: str) -> tuple[int, str]:
    found = _EXPECTED.fullmatch(given)
    if found is None:
        raise InvalidArgument("--expect takes an event's number, a colon and its link, as --head prints them")
    return int(found[1]), found[2]
