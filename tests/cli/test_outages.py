"""Commands that watch the queue outlast an outage."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.cli import streams
from shampoo_queue.cli.subcommands.manage import controls
from shampoo_queue.contract.errors import Unavailable
from tests.support.cli import Cli, on_terminal
from tests.support.queue import Clock

WARNING = "warning: queue unavailable: the connection failed; retrying"


@contextmanager
def outage(*, after_calls: int = 1, retryable: bool = True, hangup: bool = False) -> Iterator[None]:
    """Fail three calls in a row."""
    error, execute = Unavailable("the connection failed"), Shampoo.execute
    error.retryable = retryable
    failures = iter([False] * after_calls + [True] * 3)

    def flaky(queue: Shampoo, operation: Any) -> Any:
        if next(failures, False):
            raise error
        return execute(queue, operation)

    with patch.object(Shampoo, "execute", flaky), patch.object(streams, "wait_for_hangup", return_value=hangup):
        yield


@pytest.mark.parametrize("command", ["top --count 1", "history --follow --all --limit 1", "pause --principal w --wait"])
def test_outage_is_reported_once_and_outlasted(cli: Cli, command: str) -> None:
    with outage():
        result = cli.run(*command.split())
    assert (result.status, result.err.splitlines()) == (0, [WARNING, "reconnected"])
    assert result.json


def test_top_shows_the_outage_on_the_screen(cli: Cli) -> None:
    with outage():
        assert "0 queued" in on_terminal(cli, "top", "--count", "1").partition(WARNING)[2]


def test_drain_polls_again_soon_after_a_stalled_query(clock: Clock, populated: Cli) -> None:
    with patch.object(controls, "time", monotonic=count(step=60).__next__) as time:
        time.sleep.side_effect = lambda _: clock.advance(86_400)
        populated.done("pause", "--principal", "w", "--wait")
    time.sleep.assert_called_once_with(10)


@pytest.mark.parametrize(
    ("command", "options"),
    [
        ("top --count 1", {"after_calls": 0}),
        ("top --count 1", {"retryable": False}),
        ("top --count 1", {"hangup": True}),
        ("history", {}),
    ],
)
def test_other_failures_still_exit(cli: Cli, command: str, options: dict[str, Any]) -> None:
    with outage(**options):
        assert cli.run(*command.split()).status == 3


@pytest.mark.parametrize("command", ["pause --kind k", "kind limit k 1", "pause --holder h", "pause --project p"])
def test_failed_name_check_does_not_fail_a_committed_change(cli: Cli, command: str) -> None:
    ops, error = type(cli.queue.shampoo.ops), Unavailable("the connection failed")
    with patch.object(ops, "status", side_effect=error), patch.object(ops, "workers", side_effect=error):
        assert cli.done(*command.split())["changed"]


def test_follow_continues_after_the_server_lost_events(cli: Cli) -> None:
    def create_event(_seconds: float) -> bool:
        return not cli.queue.shampoo.ops.pause("kind", "k")  # hangs up at the second poll

    with patch.object(streams, "wait_for_hangup", create_event):
        result = cli.run("history", "--follow", "--after", "9999")
    assert "before event 9999" in result.err
    assert "paused" in result.json["event"]
