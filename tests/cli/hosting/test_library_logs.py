"""Whose messages a worker logs by default, and how it marks them for the journal."""

import logging
import os
import subprocess
from pathlib import Path

import pytest

from shampoo_queue.cli.hosting import library_logs
from tests.cli.hosting.helpers import COMMAND
from tests.support.cli import Cli
from tests.worker.helpers import Harness

pytestmark = pytest.mark.costly

SPEAKER = """
import logging
def speak():
    logging.getLogger(__name__).info("info of %s", __name__)
    logging.getLogger(__name__).warning("warning of %s", __name__)
"""
APP = """
import logging, billing, chatty, wanted
from shampoo_queue import Worker
logging.getLogger("wanted").setLevel(logging.INFO)
worker = Worker()
@worker.handles("k", runs_in="{runs_in}")
def run(job):
    logging.info("info of app")
    for module in (billing, chatty, wanted):
        module.speak()
    raise ValueError("no such order")
"""


def work(harness: Harness, folder: Path, runs_in: str = "thread", journal: str = "", setup: str = "") -> list[str]:
    """Run one job of an application that is installed beside two libraries, and return the log."""
    site = folder / "site-packages"
    (site / "shop-1.dist-info").mkdir(parents=True)
    (site / "shop-1.dist-info/METADATA").write_text("Name: shop\n")
    (site / "shop-1.dist-info/top_level.txt").write_text("app\nbilling\n")
    (site / "app.py").write_text(APP.format(runs_in=runs_in) + setup)
    for name in ("billing", "chatty", "wanted"):
        (site / f"{name}.py").write_text(SPEAKER)
    harness.conductor.enqueue(kind="k", project="p", max_attempts=1)
    with (folder / "log").open("w") as log:
        status = os.fstat(log.fileno())
        variables = {"PYTHONPATH": str(site), "JOURNAL_STREAM": journal or f"{status.st_dev}:{status.st_ino}"}
        subprocess.run(COMMAND, cwd=folder, env=Cli(harness.queue).environment(variables), stderr=log, timeout=60)
    return (folder / "log").read_text().splitlines()


@pytest.mark.parametrize("runs_in", ["thread", pytest.param("process", marks=pytest.mark.integration)])
def test_libraries_log_from_warning_up(harness: Harness, tmp_path: Path, runs_in: str) -> None:
    lines = work(harness, tmp_path, runs_in, journal="0:0")
    assert [line.split()[-1] for line in lines if "info of" in line] == ["app", "billing", "wanted"]
    assert any("warning of chatty" in line for line in lines)
    assert not any(line.startswith("<") for line in lines)


def test_distributions_are_not_read_for_an_application_that_is_not_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = tmp_path / "site-packages"
    (site / "shampoo_queue").mkdir(parents=True)
    monkeypatch.setattr(library_logs, "_read_distributions", lambda: pytest.fail("read every distribution"))
    shown = [
        library_logs.LibraryFilter(["app", "", "shampoo_queue.django"], logging.root.level).filter(
            logging.makeLogRecord({"name": "speaker", "levelno": logging.INFO, "pathname": str(site / name)})
        )
        for name in ("chatty.py", "shampoo_queue/worker.py")
    ]
    assert shown == [False, True]


@pytest.mark.parametrize(
    ("runs_in", "setup"),
    [
        ("thread", ""),
        ("thread", "logging.basicConfig(level='INFO')"),
        pytest.param("process", "logging.basicConfig(level='INFO')", marks=pytest.mark.integration),
    ],
)
def test_every_line_of_the_journal_has_a_priority(harness: Harness, tmp_path: Path, runs_in: str, setup: str) -> None:
    lines = work(harness, tmp_path, runs_in, setup=setup)
    for text, priority in {"info of app": "<6>", "warning of chatty": "<4>", "no such order": "<3>"}.items():
        assert {line[:3] for line in lines if text in line} == {priority}
    assert all(line.startswith("<") for line in lines)
