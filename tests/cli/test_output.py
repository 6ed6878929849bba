"""Terminal layout, escaping and progress."""

import re

import pytest

from shampoo_queue.cli import render
from shampoo_queue.util.durations import format_duration
from tests.cli.helpers import add_jobs
from tests.support.cli import TERMINAL_ESCAPES, Cli, on_terminal, plain


def test_result_is_printed_as_colored_fields(cli: Cli) -> None:
    add_jobs(cli, payload="pay")
    output = on_terminal(cli, "call", "job_claim", "--as", "w")
    assert output != plain(output)
    assert re.search(r"^claimed +true$", plain(output), re.MULTILINE)
    assert re.search(r"^payload +pay$", plain(output), re.MULTILINE)


def test_json_option_overrides_the_terminal(cli: Cli) -> None:
    assert on_terminal(cli, "call", "job_claim", "--as", "w", "--json") == '{"claimed": false}\n'


def test_meta_follows_the_result(cli: Cli) -> None:
    output = plain(on_terminal(cli, "call", "job_claim", "--as", "w", "--meta", "--request-id", "r1"))
    assert [line.split() for line in output.splitlines()] == [
        ["claimed", "false"],
        ["request_id", "r1"],
        ["fence", "null"],
        ["replayed", "false"],
    ]


@pytest.mark.parametrize("env", [{"NO_COLOR": "1"}, {"TERM": "dumb"}, {"TERM": ""}], ids=str)
def test_color_can_be_disabled(cli: Cli, env: dict[str, str]) -> None:
    assert "\x1b" not in on_terminal(cli, "principal", "list", env=env)


@pytest.mark.parametrize("line", ["tools --text", "principal list", "--help"])
def test_pipes_never_get_color(cli: Cli, line: str) -> None:
    result = cli.run(*line.split(), env={"FORCE_COLOR": "1", "CLICOLOR_FORCE": "1", "TERM": "xterm-256color"})
    assert (result.status, result.err) == (0, "")
    assert b"\x1b" not in result.out


def test_list_falls_back_to_blocks_on_a_narrow_terminal(cli: Cli) -> None:
    wide = plain(on_terminal(cli, "principal", "list", columns=200)).splitlines()
    assert wide[0].split() == ["name", "live", "conductor", "grants", "created_at", "paused"]
    assert wide[1].split()[:4] == ["c", "true", "true", "p"]
    assert wide[-1] == "2 principals"
    narrow = plain(on_terminal(cli, "principal", "list", columns=40)).splitlines()
    assert ["name", "w"] in [line.split() for line in narrow]
    assert narrow[-1] == "2 principals"


def test_empty_list(cli: Cli) -> None:
    assert on_terminal(cli, "call", "lane_list", "--as", "w") == "0 lanes\n"


@pytest.mark.parametrize("columns", ["-5", "0", "x", "1", "40", "2000"])
def test_any_terminal_width_works(populated: Cli, columns: str) -> None:
    for line in ("principal list", "tools job_claim", "job list", "status"):
        assert on_terminal(populated, *line.split(), env={"COLUMNS": columns}).strip()


def test_stored_text_is_escaped(cli: Cli) -> None:
    conductor = cli.queue.shampoo.client("c", holder=TERMINAL_ESCAPES)
    job_id = conductor.job_create(kind="k", project="p", payload=TERMINAL_ESCAPES).job_id
    cli.queue.shampoo.ops.cancel(job_id, TERMINAL_ESCAPES)
    for line in (["job", "show", job_id, "--payload"], ["history", job_id], ["history", "--json"]):
        output = plain(on_terminal(cli, *line))
        assert "owned" in output
        assert not re.search("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]", output)


def test_error_messages_are_escaped(cli: Cli) -> None:
    result = cli.run("call", "job_claim", "--as", "w", "--args", '{"\\u001b[2J\\u009b": 1}')
    assert result.error == "1 invalid_argument"
    assert result.err[:-1].isprintable()
    usage = cli.run("call", "job_claim", "--\x1b[2J")
    assert (usage.status, "\x1b" in usage.err) == (2, False)


def test_characters_missing_from_the_terminal_encoding_are_replaced(cli: Cli) -> None:
    show = ["job", "show", *add_jobs(cli, payload="a😀z"), "--payload"]
    assert b"a?z" in cli.run(*show, tty=True, encoding="cp1252").out
    assert b"a\\ud83d\\ude00z" in cli.run(*show, "--json", tty=True, encoding="cp1252").out


def test_long_values_are_truncated_with_a_hint(cli: Cli) -> None:
    add_jobs(cli, payload="x" * 1_048_576)
    output = on_terminal(cli, "call", "job_claim", "--as", "w")
    assert len(output) < 4_000
    assert "(1,048,576 characters; --json shows all)" in " ".join(plain(output).split())


@pytest.mark.parametrize("tty", [True, False])
def test_progress_goes_to_stderr(populated: Cli, monkeypatch: pytest.MonkeyPatch, tty: bool) -> None:
    monkeypatch.setattr("shampoo_queue.cli.output.PROGRESS_INTERVAL_SECONDS", 0)
    result = populated.run("job", "retry", "-y", "--status", "exhausted", tty=tty, env={"TERM": "xterm"})
    assert "jobs retried" in result.err
    assert ("\x1b[" in result.err) == tty
    assert b"jobs retried" not in result.out


def test_value_formatting() -> None:
    assert [render.format_bytes(size) for size in (12, 1536, 2**41)] == ["12 B", "1.5 KiB", "2.0 TiB"]
    assert [format_duration(seconds) for seconds in (1.5, 60, 7505)] == ["1.5 s", "1 min", "2 h 5 min"]
    assert render.format_relative("2026-01-01T00:00:00Z", "2026-01-01T00:00:30Z") == "30 s ago"


def test_list_footer_uses_the_singular() -> None:
    assert render.layout({"libraries": [{"name": "a"}], "count": 1})[-1] == "1 library"
