"""The rows that `shampoo conduct` keeps at the bottom of a terminal."""

from pathlib import Path

import pytest

from shampoo_queue.cli.subcommands.services import plan_progress
from shampoo_queue.conductor.decisions import Decision
from shampoo_queue.conductor.plan import load_plan
from tests.cli.helpers import UNKNOWN_ID
from tests.support.cli import Cli
from tests.support.terminal import Screen


@pytest.mark.parametrize(
    "count, first_rows, last_line",
    [(40, ["task39", "task38", "task1"], "and 22 more"), (18, ["task1", "task2", "task3"], "task0")],
)
def test_rows_leave_room_for_the_latest_message(
    cli: Cli,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsysbinary: pytest.CaptureFixture[bytes],
    count: int,
    first_rows: list[str],
    last_line: str,
) -> None:
    for name, value in {"FORCE_COLOR": "1", "TERM": "xterm", "COLUMNS": "80", "LINES": "24"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(plan_progress, "is_interactive", lambda: True)
    names = [f"task{number}" for number in range(count)]
    path = tmp_path / "plan.toml"
    path.write_text('repo = "https://example.org/shop"\n' + "".join(f'tasks.{name}.prompt = "Go."\n' for name in names))
    decided = dict.fromkeys(names, Decision("waiting", "for another"))
    decided[names[0]] = Decision("merged", "as one commit")
    decided[names[-1]] = Decision("code", "running", job_id=UNKNOWN_ID)

    rows = plan_progress.LiveRows(load_plan(path), cli.queue.shampoo.client("c"))
    with rows.showing():
        rows.report(decided)
        rows.report(decided | {names[-2]: Decision("stuck", "no rounds left", remedy="raise them")})
        screen = Screen(capsysbinary.readouterr().out)
        below = screen.visible[screen.visible.index("        to continue: raise them") + 2 :]
        assert [line.split()[0] for line in below[:3]] == first_rows
        assert screen.text.strip().splitlines()[-1].startswith(last_line)
    screen.feed(capsysbinary.readouterr().out)
    assert "for another" not in screen.text
