"""`shampoo job log`."""

import json
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.jobs import logs
from shampoo_queue.storage.protocol import Sleep
from tests.contract.helpers import MISSING
from tests.support.cli import TERMINAL_ESCAPES, Cli
from tests.support.http_server import RunningServer


@pytest.fixture
def client(cli: Cli) -> Client:
    return cli.queue.shampoo.client("c")


@pytest.fixture
def claim(client: Client) -> JobClaimResult:
    client.job_create(kind="k", project="p")
    return client.job_claim()


@pytest.mark.parametrize("tty", [False, True])
def test_control_characters_are_escaped(cli: Cli, client: Client, claim: JobClaimResult, tty: bool) -> None:
    client.append_log(claim, 1, f"é\t{TERMINAL_ESCAPES}")
    result = cli.run("job", "log", claim.job_id, tty=tty)
    assert (result.status, result.err) == (0, "")
    # A terminal gets no CSI sequence, and gets the carriage return, with which a progress bar rewrites its line.
    middle = "\\x9b31m\r" if tty else "\\x1b[2J\\x9b31m\\r"
    assert result.out.decode() == f"é\t\\x1b]0;owned\\x07{middle}\n\\u202eevil\n"


@pytest.mark.parametrize("tty", [False, True])
def test_an_empty_log_is_explained_on_a_terminal(cli: Cli, claim: JobClaimResult, tty: bool) -> None:
    result = cli.run("job", "log", claim.job_id, tty=tty)
    assert (result.status, result.out) == (0, b"")
    assert ("job.log()" in result.err) == tty


def test_json_has_one_entry_per_line(cli: Cli, client: Client, claim: JobClaimResult) -> None:
    client.append_log(claim, 1, "a")
    client.append_log(claim, 2, TERMINAL_ESCAPES)
    lines = cli.run("job", "log", claim.job_id, "--json").out.splitlines()
    assert list(map(json.loads, lines)) == client.call("job_log", {"job_id": claim.job_id})["entries"]


def test_all_pages_are_printed_and_a_gap_is_reported(cli: Cli, client: Client, claim: JobClaimResult) -> None:
    lines = [letter * 16_383 + "\n" for letter in "abcdefghijklmnopq"]
    for sequence, line in enumerate(lines):
        client.append_log(claim, sequence, line)
    result = cli.run("job", "log", claim.job_id)
    assert (result.out.decode(), result.err) == ("".join(lines[1:]), "[earlier output was dropped]\n")


def test_follow_continues_through_attempts_until_the_job_ends(
    cli: Cli, client: Client, claim: JobClaimResult, monkeypatch: pytest.MonkeyPatch
) -> None:
    def retry() -> None:
        client.release(claim)
        second = client.job_claim()
        client.append_log(second, 1, "second\n")
        client.complete(second)

    steps: list[Any] = [lambda: client.append_log(claim, 1, "first"), retry]

    def act_instead_of_sleeping(_seconds: float) -> Sleep:
        steps.pop(0)()
        return Sleep(0)

    monkeypatch.setattr(logs, "Sleep", act_instead_of_sleeping)
    result = cli.run("job", "log", claim.job_id, "--follow")
    assert (result.status, result.out, result.err) == (0, b"first\nsecond\n", "[attempt 2]\n")


def test_missing_job_is_an_error(cli: Cli) -> None:
    assert cli.run("job", "log", MISSING, "--follow").error == "1 job_not_found"


def test_token_is_enough(cli: Cli, client: Client, claim: JobClaimResult) -> None:
    client.append_log(claim, 1, "text\n")
    token = cli.queue.shampoo.registry.issue_token("w").token
    with RunningServer(cli.queue.engine.url) as server:
        result = cli.run("job", "log", claim.job_id, env={"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": token})
    assert (result.status, result.out) == (0, b"text\n")
