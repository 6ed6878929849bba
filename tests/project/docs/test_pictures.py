"""Pictures of the terminal for the docs: real output of real commands, drawn as SVG.

``SHAMPOO_SCREENSHOTS=docs/images`` puts them into the docs.
"""

from __future__ import annotations

import html
import io
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from rich._export_format import CONSOLE_SVG_FORMAT
from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

from shampoo_queue import Shampoo
from tests.project.docs import terminal
from tests.server.ui.sample_data import SampleData
from tests.support.queue import Engine, Queue

# Rich's own frame would fetch fonts from another host, and names one in a comment.
FRAME = re.sub(r"@font-face \{\{.*?\}\}|<!--.*?-->", "", CONSOLE_SVG_FORMAT, flags=re.DOTALL)
ELLIPSIS = "…"
MOST_LINES = 34


@dataclass
class Studio:
    """A queue in the middle of its day, and the folder that takes its pictures."""

    queue: Queue
    shampoo: Shampoo
    folder: Path
    home: Path

    def take(self, name: str, line: str, *, status: int = 0) -> str:
        """Run a line on a terminal, draw what that shows, and give its text."""
        given = {"SHAMPOO_URL": self.queue.engine.url, "SHAMPOO_PROFILE": self.queue.profile}
        env = terminal.environment(HOME=str(self.home), SHAMPOO_OPERATOR="ada", **given)
        ended, printed = terminal.run(line, env, self.home)
        assert ended == status, printed
        drawn = picture(line, printed)
        (self.folder / f"terminal-{name}.svg").write_text(drawn, "utf-8")
        return words(drawn)


def picture(line: str, printed: str) -> str:
    """Draw a line and what the terminal received for it."""
    lines = printed.rstrip().split("\n")
    shown = lines if len(lines) <= MOST_LINES else [*lines[:MOST_LINES], ELLIPSIS]
    console = Console(record=True, width=terminal.COLUMNS, file=io.StringIO(), force_terminal=True)
    console.print(Text.assemble(("$ ", "bold green"), (line, "bold")))
    console.print(Text.from_ansi("\n".join(shown)))
    return console.export_svg(title="shampoo", theme=MONOKAI, code_format=FRAME, unique_id="shampoo")


def words(drawn: str) -> str:
    """Give the text of a picture."""
    parts: list[str] = re.findall(r"<text [^>]*>([^<]*)<", drawn)
    return " ".join(html.unescape(part).replace("\xa0", " ") for part in parts)


@pytest.fixture(scope="module")
def studio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Studio]:
    """One day of work for all pictures; a profile of its own that no audit follows, for some of it is damaged."""
    url = f"embedded://{tmp_path_factory.mktemp('pictures')}"
    with Shampoo.connect(url, profile="saphira") as shampoo:
        queue = Queue(Engine("embedded", url, lambda: None))
        queue.profile = "saphira"
        queue.shampoo.close()
        queue.shampoo = queue.connect()
        SampleData(queue).generate()
        queue.command("DEL", queue.key("test-clock"))  # from here on the server's own, as commands have it
        folder = os.environ.get("SHAMPOO_SCREENSHOTS")
        taken = Path(folder).resolve() if folder else tmp_path_factory.mktemp("images")
        taken.mkdir(parents=True, exist_ok=True)
        yield Studio(queue, shampoo, taken, tmp_path_factory.mktemp("home"))
        queue.close()


def newest(studio: Studio, event: str) -> str:
    """Give the job of the newest event of a name."""
    events = studio.shampoo.history(limit=1000)
    return str([one.entity_id for one in events if one.event == event][-1])


def test_the_status(studio: Studio) -> None:
    shown = studio.take("status", "shampoo status")
    for word in ("saphira", "queued", "exhausted", "delivery", "shared-ops"):
        assert word in shown


def test_the_live_view(studio: Studio) -> None:
    shown = studio.take("top", "shampoo top --count 1")
    for word in ("claimed", "worker-1", "host-1"):
        assert word in shown


def test_why_a_job_waits(studio: Studio) -> None:
    assert "exhausted" in studio.take("explain", f"shampoo explain {newest(studio, 'job.released')}")


def test_why_a_claim_is_empty(studio: Studio) -> None:
    shown = studio.take("explain-claim", "shampoo explain --claim worker-1 --kind flaky-export")
    assert "all_exhausted" in shown


def test_the_history_of_a_job(studio: Studio) -> None:
    shown = studio.take("history", f"shampoo history {newest(studio, 'job.failed')}")
    assert [word in shown for word in ("job.created", "job.claimed", "job.failed")] == [True] * 3


def test_a_drained_worker(studio: Studio) -> None:
    shown = studio.take("drain", "shampoo drain worker-2 && shampoo drain --list")
    assert "still_held" in shown
    assert "worker-2" in shown
    studio.shampoo.ops.resume("principal", "worker-2")


def test_the_doctor_names_what_was_edited(studio: Studio) -> None:
    """Last, for it damages the queue: a job taken out of its index, a wrong count, and a payload of no job."""
    queue = studio.queue
    queue.command("SET", queue.key("payload", "no-such-job"), "left behind")
    queue.command("HINCRBY", queue.key("backlog"), "jobs:shared-ops", 7)
    queue.command("ZPOPMIN", queue.key("ready", "shared-ops", "nightly-report"))
    shown = studio.take("doctor", "shampoo doctor --dry-run", status=1)
    for word in ("payload:no-such-job", "backlog", "nightly-report"):
        assert word in shown


def test_a_picture_asks_no_other_host_and_commands_no_terminal() -> None:
    drawn = picture("shampoo status", "\x1b[1mbold\x1b[0m and \x1b[2Kplain <&>")
    assert "bold" in words(drawn)
    assert "and plain <&>" in words(drawn)
    assert not re.findall(r"https?://(?!www\.w3\.org/)", drawn)
    assert "\x1b" not in drawn
