"""A job's text reaches the terminal masked, and in linear time: quadratic time would exceed the timeout."""

import io
import logging

import pytest

from shampoo_queue.cli import render
from shampoo_queue.cli.hosting.log_setup import LogHandler


@pytest.mark.costly
@pytest.mark.parametrize("as_json", [False, True])
def test_exception_is_logged_without_credentials(as_json: bool, capsys: pytest.CaptureFixture[str]) -> None:
    error = ValueError("?" * 500_000, "https://ann:hunter2@example.com/?key=hunter2", {"Cookie": "hunter2"})
    LogHandler(as_json).handle(logging.makeLogRecord({"msg": "failed", "exc_info": (ValueError, error, None)}))
    assert "?', 'https://***@example.com/?key=***', {'Cookie': '***'})" in capsys.readouterr().err


def test_long_line_is_shown_in_one_piece(capsys: pytest.CaptureFixture[str]) -> None:
    text = f"a{' ' * 500_000}b"
    render.show(render.line(text), render.line("c", "bold"))
    assert capsys.readouterr().out == f"{text}\nc\n"


def test_traceback_that_is_already_formatted_is_kept(capsys: pytest.CaptureFixture[str]) -> None:
    record = logging.makeLogRecord({"msg": "failed", "exc_info": (OSError, OSError(), None), "exc_text": "Fail: no"})
    LogHandler(as_json=False).handle(record)
    assert capsys.readouterr().err.endswith("failed\n  Fail: no\n")


def test_log_leaves_a_stream_that_takes_no_bytes(capsys: pytest.CaptureFixture[str]) -> None:
    handler = LogHandler(as_json=False)
    handler.stream = io.StringIO()  # as if stderr was captured while the worker started
    handler.handle(logging.makeLogRecord({"msg": "failed"}))
    assert capsys.readouterr().err.endswith(" failed\n")
