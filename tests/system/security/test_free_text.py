"""What callers write comes back as text, and as nothing else: on a terminal, in metrics, in exports.

Pages, logs and deliveries have such tests of their own, in tests/server/ui, tests/server, tests/worker and tests/pump.
"""

from __future__ import annotations

import json
import re

import pytest

from shampoo_queue.cli import streams
from tests.server.helpers import read_metric, scrape
from tests.support.cli import TERMINAL_ESCAPES, Cli, plain
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.system.security.living import live, read

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

NAME = '=1+1,"} 1 #\\n{[bold]</pre>\u2028\u202eevil'
OBEYED = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e]")


def test_no_command_lets_text_command_the_terminal(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    ids = live(queue, NAME, TERMINAL_ESCAPES)
    monkeypatch.setattr(streams, "is_terminal", lambda: True)
    told = ""
    for line, ended in read(Cli(queue), ids):
        shown = plain(ended.out.decode())
        assert ended.status in (0, 1) and shown, (line, ended.err)
        assert not OBEYED.search(shown), (line, OBEYED.findall(shown))
        told += shown
    assert "owned" in told and "[bold]</pre>" in told


def test_metrics_and_exports_read_back_as_they_were_written(queue: Queue) -> None:
    live(queue, NAME, TERMINAL_ESCAPES)
    with RunningServer(queue.engine.url) as server:
        assert set(read_metric(scrape(server, queue), "shampoo_jobs", "kind")) == {NAME}
    lines = [json.loads(line) for line in Cli(queue).run("export").out.split(b"\n")[:-1]]
    assert {line["payload"] for line in lines if "job_id" in line} == {TERMINAL_ESCAPES}
    assert {line["kind"] for line in lines if "job_id" in line} == {NAME}
    assert len(lines) == 4 + len(queue.events())
