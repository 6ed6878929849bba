"""What `shampoo conduct` shows while it runs."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rich.live import Live
from rich.table import Table
from rich.text import Text

from shampoo_queue.cli import render, streams
from shampoo_queue.cli.output import is_interactive
from shampoo_queue.client import Client
from shampoo_queue.conductor.conductor import Decisions
from shampoo_queue.conductor.decisions import Decision
from shampoo_queue.conductor.plan import Plan
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.contract.text import strip_colors
from shampoo_queue.util import clock
from shampoo_queue.util.durations import format_duration

STEP_STYLES = {"merged": "green", "problem": "yellow", "stuck": "red", "waiting": "dim", "start": "dim"}
LASTING_STEPS = ("problem", "merged", "stuck")
# Terminal lines that task rows may not use. They leave room for the header, the "and N more" line, and the latest
# message above the table.
RESERVED_LINES = 6


class StepPrinter:
    """Prints a line whenever a task's step changes: as text on a terminal, and otherwise as JSON."""

    def __init__(self, plan: Plan) -> None:
        self._name_width = max(len(task.name) for task in plan.tasks)
        self._printed: dict[str, dict[str, object]] = {}

    def report(self, decided: Decisions) -> None:
        """Print the decisions that differ from the last ones."""
        for name, decision in decided.items():
            line: dict[str, object] = {
                "task": name,
                "step": decision.step,
                "round": decision.round,
                "detail": decision.detail,
                "job_id": decision.job_id,
                "remedy": decision.remedy,
            }
            if decision.is_passing or line == self._printed.get(name):
                continue
            self._printed[name] = line
            if is_interactive():
                self._print(name, decision)
            else:
                streams.write_json(line)

    def _print(self, name: str, decision: Decision) -> None:
        detail = decision.detail
        if decision.job_id:
            detail = f"round {decision.round}, {detail} (job {decision.job_id})"
        render.show_line(
            f"{name:<{self._name_width}}  {decision.step:<7}  {detail}", STEP_STYLES.get(decision.step, "")
        )
        # Print the remedy at once, because the other tasks may run for hours before the final summary is printed.
        if decision.remedy:
            render.show_line(f"{'':<{self._name_width}}  to continue: {decision.remedy}")


class LiveRows:
    """Keeps one row per task at the bottom of a terminal. What a person may need later is printed above them."""

    def __init__(self, plan: Plan, client: Client) -> None:
        self._client = client
        self._printer = StepPrinter(plan)
        self._steps: dict[str, tuple[Decision, float]] = {}  # by task: its decision, and when that step began
        self._tails: dict[str, tuple[str | None, str]] = {}  # by running job: its log's cursor and last line
        self._live: Live | None = None

    @contextmanager
    def showing(self) -> Iterator[None]:
        """Within the block, erase the rows before any other output is written. Erase them again when it ends."""
        streams.before_write.append(self._erase)
        try:
            yield
        finally:
            streams.before_write.remove(self._erase)
            self._erase()

    def _erase(self) -> None:
        if self._live:
            self._live.stop()
        # Do not reuse a stopped `Live`. It remembers its height, and on a restart would erase that many lines.
        self._live = None

    def report(self, decided: Decisions) -> None:
        """Draw the rows again."""
        self._printer.report({name: each for name, each in decided.items() if _is_lasting(each)})
        for name, decision in decided.items():
            previous, began_at = self._steps.get(name, (decision, clock.now()))
            if (previous.step, previous.job_id) != (decision.step, decision.job_id):
                began_at = clock.now()
            self._steps[name] = decision, began_at
        running = [each.job_id for each in decided.values() if each.job_id and each.detail == "running"]
        self._tails = {job_id: self._read_tail(job_id) for job_id in running}
        if self._live is None:
            console = render.make_console()
            self._live = Live(
                console=console, auto_refresh=False, transient=True, redirect_stdout=False, redirect_stderr=False
            )
            self._live.start()
        max_rows = max(1, self._live.console.height - RESERVED_LINES)
        self._live.update(self._draw(max_rows), refresh=True)

    def _read_tail(self, job_id: str) -> tuple[str | None, str]:
        cursor, line = self._tails.get(job_id, (None, ""))
        with suppress(JobNotFound):
            log = self._client.job_log(job_id=job_id, cursor=cursor)
            cursor = log.cursor
            line = "".join(strip_colors(log.text).strip().splitlines()[-1:]) or line
        return cursor, line

    def _draw(self, max_rows: int) -> Table:
        table = Table(box=None, pad_edge=False, expand=True, caption_justify="left")
        for title in ("task", "step", "round", "time"):
            table.add_column(title, no_wrap=True)
        table.add_column("latest", no_wrap=True, ratio=1)
        rows = sorted(self._steps.items(), key=lambda row: row[1][0].step == "merged")
        # If the rows do not all fit, show only the most important ones. A row that scrolled off the screen could not be
        # erased for the next redraw.
        if len(rows) > max_rows:
            rows.sort(key=lambda row: _rank(row[1][0]))
            table.caption = f"and {len(rows) - max_rows:,} more"
        for name, (decision, began_at) in rows[:max_rows]:
            _, output = self._tails.get(decision.job_id or "", (None, ""))
            elapsed = "" if decision.step in ("merged", "stuck") else format_duration(clock.now() - began_at)
            latest = Text(streams.escape(streams.redact(output or decision.detail)))
            table.add_row(
                name, decision.step, str(decision.round), elapsed, latest, style=STEP_STYLES.get(decision.step)
            )
        return table


def _rank(decision: Decision) -> int:
    """Running tasks get a row first, then those that need a person, and then the others that are under way."""
    if decision.detail == "running":
        return 0
    if decision.step == "stuck" or decision.remedy:
        return 1
    return {"waiting": 3, "merged": 4}.get(decision.step, 2)


def _is_lasting(decision: Decision) -> bool:
    """Return whether to print a decision as a permanent line above the live rows.

    That includes a delayed job, because its error and the time of its next attempt would not fit into its row.
    """
    is_job_delayed = bool(decision.job_id) and decision.detail not in ("running", "queued")
    return decision.step in LASTING_STEPS or bool(decision.remedy) or decision.is_warning or is_job_delayed
