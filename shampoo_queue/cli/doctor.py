"""``shampoo doctor`` and ``migrate``: prove that a profile agrees with itself, mend it, bring it to this version."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import click

from shampoo_queue.cli import render, streams
from shampoo_queue.cli.options import Command, current
from shampoo_queue.cli.output import emit, is_interactive, progress
from shampoo_queue.cli.resuming import keep, kept
from shampoo_queue.clock import now
from shampoo_queue.contract.errors import InvalidArgument

if TYPE_CHECKING:
    from shampoo_queue.admin.doctor import Drift
    from shampoo_queue.client import Shampoo

FOUND = 1
WALKS = 6
WAIT_SECONDS = 30.0  # for whoever prunes or mends the profile just now
Page = TypeVar("Page")


@click.command(cls=Command)
@click.option("--repair", is_flag=True, help="Mend what can be mended; each mend is an event profile.repaired.")
@click.option("--dry-run", is_flag=True, help="Say what --repair would do, and do nothing.")
@click.option("--resume", metavar="FILE", help="Keep in FILE how far the walk has come, and go on from there.")
def doctor(repair: bool, dry_run: bool, resume: str | None) -> None:
    """Prove that every entry, index and counter agree.

    It may run on a queue at work, and nothing is pruned meanwhile. Each drift is a line, on pipes a JSON object; the
    last line sums up. With --repair it walks again until a walk has nothing left to mend. Exit status: 0 clean, 1
    something found or left, 3 queue unavailable.
    """
    if repair and dry_run:
        raise InvalidArgument("--repair and --dry-run exclude each other")
    with current().connect() as queue:
        mended, walks = 0, 0
        while walks < WALKS:
            found = _walk(queue, repair, dry_run, resume)
            walks += 1
            mended += found["mended"]
            if not found["mended"]:
                break
    if found["unjudged"]:
        streams.log(
            "jobs or events were pruned, or the server began anew, meanwhile: not all could be judged, run again"
        )
    summary = {"found": found["found"], "mended": mended, "beyond_repair": found["beyond"]}
    emit(summary | {"not_judged": found["unjudged"], "walks": walks}, committed=repair, failed=bool(found["found"]))
    if found["found"]:
        raise click.exceptions.Exit(FOUND)


def _walk(queue: Shampoo, repair: bool, dry_run: bool, resume: str | None) -> dict[str, int]:
    """Walk once over the profile, and say every drift; give how many there were."""
    counted = {"found": 0, "mended": 0, "beyond": 0, "unjudged": 0}
    cursor, looked = kept(resume) if resume else None, 0
    if isinstance(cursor, dict):
        told = cursor.pop("counted", {})  # before it broke off
        counted |= {name: told[name] for name in counted if isinstance(told, dict) and isinstance(told.get(name), int)}
    with progress() as show:
        while True:
            page = _patiently(partial(queue.ops.doctor_page, cursor, repair=repair))
            counted["unjudged"] += page.unjudged
            for drift in page.drifts:
                counted["found"] += 1
                counted["mended"] += drift.mended
                counted["beyond"] += bool(drift.beyond) and not drift.mended
                _show(drift, dry_run)
            cursor, looked = page.cursor, looked + page.looked
            if resume:
                keep(resume, cursor and cursor | {"counted": counted})
            if cursor is None:
                return counted
            show(page.stage, looked, looked)


def _patiently(step: Callable[[], Page]) -> Page:
    """Take a step, once whoever prunes or mends the profile just now is done with it."""
    from shampoo_queue.admin.doctor.holding import Held

    until, said = now() + WAIT_SECONDS, False
    while True:
        try:
            return step()
        except Held as error:
            if now() > until:
                raise
            if not said:
                streams.log(f"waiting: {error.message}")
            said = True
            time.sleep(0.2)


def _show(drift: Drift, dry_run: bool) -> None:
    if current().json or not is_interactive():
        facts = {"code": drift.code, "key": drift.key, "says": drift.says, "mend": drift.mend}
        streams.write_json(
            facts | {"beyond_repair": drift.beyond, "mended": drift.mended}, committed=drift.mended, failed=True
        )
        return
    render.show(render.cell(sentence(drift, dry_run)), committed=drift.mended, failed=True)


def sentence(drift: Drift, dry_run: bool) -> str:
    """Tell one drift in one line: where, what, and what becomes of it."""
    said = f"{drift.key}: {drift.says} ({drift.code})"
    if drift.mended:
        said += f"; mended: {drift.mend}"
    elif dry_run and drift.writes:
        said += f"; would be mended: {drift.mend}"
    if drift.beyond:
        said += f"; beyond repair: {drift.beyond}"
    return said
