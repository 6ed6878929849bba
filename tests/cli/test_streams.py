"""Closed pipes, full disks, encodings and interrupts."""

import errno
import os
import select
import signal
import stat
import subprocess
import sys
from contextlib import redirect_stdout
from pathlib import Path
from subprocess import PIPE
from unittest.mock import DEFAULT, Mock, patch

import pytest

from shampoo_queue.cli import main, streams
from shampoo_queue.operations.queries.triage import Selection
from tests.cli.helpers import CREATE, UNKNOWN_ID
from tests.support.cli import PROGRAM, Cli, CliResult

# Closes the descriptors listed in the first argument, like `>&-` in a shell, then runs the remaining arguments.
CLOSE_AND_EXEC = "import os, sys; [os.close(int(fd)) for fd in sys.argv[1]]; os.execv(sys.argv[2], sys.argv[2:])"


def run_with_closed(cli: Cli, descriptors: str, *arguments: str) -> CliResult:
    command = [sys.executable, "-c", CLOSE_AND_EXEC, descriptors, *PROGRAM, *arguments]
    child = subprocess.run(command, env=cli.environment(), capture_output=True, timeout=60)
    return CliResult(child.returncode, child.stdout, child.stderr.decode())


def start(cli: Cli, *arguments: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen([*PROGRAM, *arguments], stdin=PIPE, stdout=PIPE, stderr=PIPE, env=cli.environment())


def interrupt(process: subprocess.Popen[bytes]) -> CliResult:
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=60)
    return CliResult(process.returncode, out, err.decode())


@pytest.mark.costly
def test_arguments_and_output_are_utf8_in_the_c_locale(cli: Cli) -> None:
    env = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    assert cli.process(*CREATE, "--payload", "ä€😀\x9b".encode(), env=env).status == 0
    assert '"ä€😀\\u009b"'.encode() in cli.run("call", "job_claim", "--as", "w", encoding="ascii").out


def test_closed_pipe_is_not_an_error(cli: Cli) -> None:
    assert cli.run(*CREATE, stdout_errno=errno.EPIPE) == CliResult(0, b"", "")
    assert "job.created" in cli.queue.events()


@pytest.mark.costly
def test_help_into_a_closed_stdout_is_not_an_error(cli: Cli) -> None:
    assert run_with_closed(cli, "1", "--help") == CliResult(0, b"", "")


def test_closed_pipe_does_not_hide_a_failure(populated: Cli) -> None:
    with patch.object(Selection, "chunks", return_value=[{UNKNOWN_ID: 0}]):
        assert populated.run("job", "retry", "-y", "--status", "exhausted", stdout_errno=errno.EPIPE) == CliResult(
            1, b"", ""
        )


@pytest.mark.integration
def test_embedded_server_starts_with_all_streams_closed(cli: Cli, tmp_path: Path) -> None:
    cli.env["SHAMPOO_URL"] = f"embedded://{tmp_path}"
    assert run_with_closed(cli, "012", "task", "add", "t").status == 0
    assert cli.done("task", "list")["count"] == 1


def test_full_disk_fails_a_read_but_not_a_committed_write(cli: Cli) -> None:
    created = cli.run(*CREATE, stdout_errno=errno.ENOSPC)
    assert created.status == 0
    assert created.err.startswith("warning: cannot write to stdout: No space left on device; the result was {")
    assert cli.done("job", "list")["jobs"][0]["job_id"] in created.err
    assert cli.run("history", stdout_errno=errno.ENOSPC).error == "1 output_failed"


@pytest.mark.parametrize("options", [[], ["--json"]])
@pytest.mark.parametrize("failure", [errno.EPIPE, errno.ENOSPC])
def test_token_that_cannot_be_printed_is_revoked(cli: Cli, failure: int, options: list[str]) -> None:
    result = cli.run("token", "issue", "w", *options, stdout_errno=failure)
    (token,) = cli.done("token", "list")["tokens"]
    assert not token["live"]
    assert result.error == "1 output_failed"
    assert f"token {token['token_id']} was not shown and has been revoked" in result.err
    assert "shp_" not in result.err


def test_rotation_that_cannot_be_printed_keeps_the_old_token(cli: Cli) -> None:
    old = cli.done("token", "issue", "w", "--json")["token_id"]
    assert f"{old} still expires after the overlap" in cli.run("token", "rotate", old, stdout_errno=errno.EPIPE).err
    assert [token["live"] for token in cli.done("token", "list")["tokens"]] == [True, False]


@pytest.mark.parametrize(("mode", "message"), [("rb", "larger than the limit"), ("wb", "cannot read payload")])
@pytest.mark.integration
def test_endless_or_unreadable_stdin_is_rejected(cli: Cli, mode: str, message: str) -> None:
    with open("/dev/zero", mode) as stdin:
        result = cli.process(*CREATE, "--payload", "-", input=None, stdin=stdin)
    assert result.error == "1 invalid_argument"
    assert message in result.err


@pytest.mark.costly
def test_closed_stdin_is_not_an_empty_payload(cli: Cli) -> None:
    assert run_with_closed(cli, "0", *CREATE, "--payload", "-").error == "1 invalid_argument"


@pytest.mark.parametrize("line", ["history --follow --all", "top --every 3600"])
@pytest.mark.integration
def test_polling_stops_when_the_pipe_closes(cli: Cli, line: str) -> None:
    with start(cli, *line.split()) as process:
        assert process.stdout and process.stderr
        assert process.stdout.readline()
        process.stdout.close()
        assert (process.wait(60), process.stderr.read()) == (0, b"")


@pytest.fixture
def _poll_like_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make `poll` ignore a descriptor whose mask is empty, and report any other that is a device as invalid."""
    real_poll = select.poll

    def create_poller() -> Mock:
        poller = Mock(wraps=real_poll())

        def register(descriptor: int, mask: int) -> object:
            if mask and stat.S_ISCHR(os.fstat(descriptor).st_mode):
                poller.poll.return_value = [(descriptor, select.POLLNVAL)]
            return DEFAULT if mask else None  # DEFAULT makes the mock call the real method

        poller.register.side_effect = register
        return poller

    monkeypatch.setattr(select, "poll", create_poller)


@pytest.mark.usefixtures("_poll_like_macos")
def test_macos_notices_a_closed_pipe() -> None:
    reader, writer = os.pipe()
    with open(writer, "w") as pipe, redirect_stdout(pipe):
        assert not streams.wait_for_hangup(0)
        os.close(reader)
        assert streams.wait_for_hangup(0)


@pytest.mark.usefixtures("_poll_like_macos")
def test_macos_sees_no_hangup_on_a_device() -> None:
    with open(os.devnull, "w") as device, redirect_stdout(device):
        assert not streams.wait_for_hangup(0)


@pytest.mark.integration
def test_interrupt_while_following_is_quiet(cli: Cli) -> None:
    with start(cli, "history", "--follow", "--after", "3") as process:
        assert process.stdout and process.stdout.readline()
        assert interrupt(process) == CliResult(130, b"", "")


@pytest.mark.integration
def test_interrupt_while_reading_stdin_creates_nothing(cli: Cli) -> None:
    with start(cli, *CREATE, "--payload", "-") as process:
        assert process.stdin
        process.stdin.write(b"x" * 500_000)  # exceeds the pipe buffer, so it blocks until the command is reading
        assert interrupt(process) == CliResult(130, b"", "")
    assert "job.created" not in cli.queue.events()


def test_interrupt_during_import_is_quiet() -> None:
    with patch("builtins.__import__", side_effect=KeyboardInterrupt):
        status = main()
    assert status == 130
