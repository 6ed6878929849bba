"""``shampoo soak``: everything at once on a server of its own, under faults, and every answer judged."""

from __future__ import annotations

import random
import shutil
import signal
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.settings import Command
from shampoo_queue.cli.terminal import answer, for_people
from tests.soak.faults import FAULTS
from tests.soak.report import Report

if TYPE_CHECKING:
    from rich.text import Text

SOUND, VIOLATION = 0, 1
SHOWN_CALLS = 30


def _chosen(_context: click.Context, _option: click.Parameter, value: str) -> list[str]:
    """Read a list of faults."""
    names = {"all": list(FAULTS), "none": []}.get(value, value.split(","))
    if wrong := [name for name in names if name not in FAULTS]:
        raise click.BadParameter(f"{wrong[0]!r} is none of {', '.join(FAULTS)}")
    return names


@click.command(cls=Command)
@click.option("--minutes", type=click.FloatRange(min=0.05), default=3, show_default=True, help="How long it goes on.")
@click.option("--seed", type=click.IntRange(min=0), metavar="NUMBER", help="What chance begins with; else a fresh one.")
@click.option(
    "--faults",
    metavar="NAMES",
    default="all",
    show_default=True,
    callback=_chosen,
    help=f"Of {', '.join(FAULTS)}, those to inject, separated by commas; or none.",
)
@click.option("--server", metavar="PROGRAM", help="The server to run, such as redis-server; else the embedded Valkey.")
def soak(minutes: float, seed: int | None, faults: list[str], server: str | None) -> int:
    """Prove the queue on this machine.

    Conductors, workers and deliveries work on a server of their own while processes are killed and stopped, the server
    too, connections cut and scripts flushed. Every call is written down with its answer. After each round a judge looks
    for an order of the calls that explains all answers, and for whatever must never be; then history and indexes are
    checked, and all is pruned.

    A violation ends it with status 1, and is told by the smallest history that shows it. The same seed asks for the
    same again; what comes of it also depends on time.
    """
    from tests.soak.soak import Soak

    seed = random.SystemRandom().randrange(2**32) if seed is None else seed
    report = Report(seed, _repeat(minutes, seed, faults, server))
    streams.note(f"seed {seed}")
    folder = Path(tempfile.mkdtemp(prefix="soak-"))
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with _shown(report) as show:
            Soak(folder, report, faults, server, show).run(minutes * 60)
    finally:
        signal.signal(signal.SIGTERM, before)
        if not report.violations:
            shutil.rmtree(folder, ignore_errors=True)
    if report.violations:
        _tell(report, folder)
    found = report.document()
    if for_people():
        found = {name: _in_short(part) for name, part in found.items() if part and name != "violations"}
    answer(found, finding=bool(report.violations))
    return VIOLATION if report.violations else SOUND


def _repeat(minutes: float, seed: int, faults: list[str], server: str | None) -> str:
    line = f"shampoo soak --minutes {minutes:g} --seed {seed}"
    if len(faults) < len(FAULTS):
        line += f" --faults {','.join(faults) or 'none'}"
    return line + (f" --server {server}" if server else "")


# Progress -------------------------------------------------------------------------------------------------------


@contextmanager
def _shown(report: Report) -> Iterator[Callable[[str, Report], None]]:
    """Give what shows how far it is: live on a terminal, a line for each round elsewhere."""
    if not for_people():
        yield _note_round
        return
    from rich.console import Console
    from rich.live import Live

    now = ["starting"]
    console = Console(highlight=False, markup=False, emoji=False)
    with Live(console=console, get_renderable=lambda: _drawn(now[0], report), transient=True):
        yield lambda what, _report: now.__setitem__(0, what)


def _note_round(what: str, report: Report) -> None:
    if what == "judged":
        streams.note(f"round {report.rounds}: {', '.join(_progress(report))}")


def _drawn(what: str, report: Report) -> Text:
    from rich.text import Text

    head = Text.assemble((f"round {report.rounds}", "bold"), f"  {what}  ", (report.server, "green"))
    return head.append(f"\n{report.moves:,} moves accepted\n").append("\n".join(_progress(report)))


def _progress(report: Report) -> Iterator[str]:
    counts = report.counts
    yield f"{counts['calls']:,} calls judged"
    yield f"{counts['overlapping']:,} of them overlapping"
    yield f"{counts['unknown']:,} without an answer"
    yield f"{report.faults.total():,} faults"


# The end --------------------------------------------------------------------------------------------------------


def _in_short(part: Any) -> Any:
    """Spell a part of the report on one line."""
    if isinstance(part, dict):
        return ", ".join(f"{name} {_in_short(value)}" for name, value in part.items())
    if isinstance(part, list):
        return " / ".join(map(str, part))
    return part


def _tell(report: Report, folder: Path) -> None:
    """Tell the violation that takes the fewest calls, and how to see it again."""
    found = report.violations[0]
    about = " ".join(f"{family} {found[family]}" for family in ("job", "lane") if family in found)
    streams.note(f"violation: {about + ': ' if about else ''}{'; '.join(found['says'])}")
    calls = [*found.get("ordered", ()), *found.get("stuck", ())]
    for call in calls[-SHOWN_CALLS:]:
        streams.note(f"  {_call(call, calls[0]['began'])}")
    streams.note(f"repeat: {report.repeat}")
    streams.note(f"what was recorded stands in {folder}")


def _call(call: dict[str, Any], since: int) -> str:
    heard = {"": "accepted", None: "no answer"}.get(call["said"], call["said"]) if _is_word(call) else call["said"]
    line = f"+{(call['began'] - since) / 1e9:.3f} s  {call['who']}: {call['does']} {call['given'] or ''} -> {heard}"
    return f"{line}  NOT NEXT: {call['why']}" if "why" in call else line


def _is_word(call: dict[str, Any]) -> bool:
    return call["said"] is None or isinstance(call["said"], str)
