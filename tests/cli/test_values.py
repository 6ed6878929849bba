"""Durations, choices, IDs and times as people type or paste them, in every command."""

import logging
import re
import time
from collections.abc import Iterator
from datetime import datetime

import click
import pytest

from shampoo_queue.cli.hosting.log_setup import LogHandler
from shampoo_queue.cli.root import shampoo
from tests.cli.helpers import add_jobs, walk
from tests.support.cli import Cli
from tests.support.queue import Clock

ID = "0b0e0c1a-1111-4222-8333-44444444abcd"


def paste(text: str) -> str:
    return f"\ufeff {text.upper()}\u00a0\r\n"


def find_parameters(pattern: str) -> Iterator[tuple[str, click.Command, click.Parameter]]:
    """Yield each parameter whose name, or type and help, match. Those of job_enqueue are converted later."""
    for path, command in walk(shampoo):
        for parameter in command.params:
            description = getattr(parameter, "help", None) or ""
            is_of_tool = description.startswith(("optional;", "required;"))
            is_flag = getattr(parameter, "is_flag", False)
            if re.search(pattern, f"{parameter.name} {parameter.type.name} {description}") and not (
                is_of_tool or is_flag
            ):
                yield f"{' '.join(path)} {parameter.opts[0]}", command, parameter


def convert(command: click.Command, parameter: click.Parameter, text: str) -> object:
    context = click.Context(command)
    if not parameter.expose_value:
        return parameter.type.convert(text, parameter, context)
    return parameter.process_value(context, [text] if parameter.multiple else text)


def test_every_duration_option_takes_the_same_spellings() -> None:
    found = list(find_parameters(r"^(\w+_seconds|(time|idle)_limit|timeout|every|expires|overlap) |^\w+ float "))
    assert len(found) > 15
    for label, command, parameter in found:
        if parameter.name != "calls_per_second":
            assert {convert(command, parameter, text) for text in ("5400", "90m", "1h30m", "90 min")} == {5_400}, label
            with pytest.raises(click.BadParameter, match="such as 45s"):
                convert(command, parameter, "5M")


def test_every_choice_works_in_capitals() -> None:
    found = list(find_parameters(r"^(status|state|durability) |^\w+ choice "))
    assert len(found) > 20
    for label, command, parameter in found:
        for word in getattr(parameter.type, "choices", ["failed"]):
            assert convert(command, parameter, word.upper()) == word, label


def test_every_id_may_be_pasted() -> None:
    found = list(find_parameters(r"^(job|lane|batch|quorum)_id "))
    assert len(found) > 20
    for label, command, parameter in found:
        assert convert(command, parameter, paste(ID)) == ID, label


@pytest.mark.parametrize(
    ("text", "seconds"), [("5s,5m", [5, 300]), ("5 10", [5, 10]), ("5 min, 1h30m 2  h,", [300, 5_400, 7_200]), ("", [])]
)
def test_retry_schedule(text: str, seconds: list[int]) -> None:
    [(_, command, parameter)] = find_parameters("^retry_schedule ")
    assert convert(command, parameter, text) == seconds


def test_arguments_of_tools_take_durations(cli: Cli, clock: Clock) -> None:
    job_id = cli.done("call", "job_enqueue", "--as=c", "--project=p", "--kind=k", "--delay-seconds=5 min")["job_id"]
    clock.advance(299)
    assert not cli.done("call", "job_claim", "--as=w")["claimed"]
    clock.advance(1)
    cli.done("call", "job_claim", "--as=w", "--lease-seconds=2m")
    job = cli.queue.shampoo.ops.job(job_id)
    assert job.lease_until
    assert (job.lease_until - job.created_at).total_seconds() == 420
    assert "or a duration such as 5m" in cli.run("call", "job_enqueue", "--kind=k", "--delay-seconds=5M").err


@pytest.mark.parametrize(
    ("text", "rate"),
    [("5/60s", "5/60s"), ("5 / Hour", "5/h"), ("5/1h30m", "5/90m"), ("5/10 sec", "5/10s"), ("5/w", "5/7d")],
)
def test_period_of_a_rate_is_a_duration(cli: Cli, text: str, rate: str) -> None:
    cli.done("kind", "limit", "k", "--rate", text)
    assert cli.run("kind", "limit", "k", "--rate", "5/M").status == 2
    assert cli.done("kind", "list")["kinds"][0]["rate"] == rate


def test_only_settings_in_seconds_take_durations(cli: Cli) -> None:
    cli.done("settings", "keep_jobs_seconds=2 days", "KEEP_FAILED=None")
    settings = cli.queue.shampoo.ops.settings()
    assert (settings["keep_jobs_seconds"].value, settings["keep_failed"].value) == (172_800, None)
    assert cli.run("settings", "keep_jobs=5m").status == 2


def test_nine_tools_get_their_strings_unchanged(cli: Cli) -> None:
    [job_id] = add_jobs(cli)
    cli.done("call", "job_claim", "--as=w")
    complete = ("call", "job_complete", "--as=w", "--job-id")
    assert cli.run(*complete, job_id.upper(), "--outcome=completed").error == "1 job_not_found"
    assert cli.run(*complete, job_id, "--outcome=Completed").error == "1 invalid_argument"
    assert len(cli.done("call", "job_list", "--as=c", "--status=Claimed")["jobs"]) == 1


def test_batch_may_wait_for_pasted_ids(cli: Cli) -> None:
    [job_id] = add_jobs(cli)
    options = ("--as=c", "--project=p", "--name=n", "--kind=k", "--after", f'[" {job_id.upper()}"]')
    cli.done("batch", "create", "-", *options, input=b"a\n")
    assert cli.done("job", "list", "--status=Blocked")["count"] == 1


def test_history_takes_a_pasted_id_and_keeps_a_name(cli: Cli) -> None:
    [job_id] = add_jobs(cli)
    cli.done("task", "add", ID.upper())
    for text, entity_id in ((paste(job_id), job_id), (ID.upper(), ID.upper())):
        assert [event["entity_id"] for event in cli.done("history", text)["events"]] == [entity_id]
    assert not cli.done("history", "W")["events"]


def test_call_names_an_unknown_principal(cli: Cli) -> None:
    result = cli.run("call", "job_claim", "--as=nobody")
    assert result.error == "1 unauthenticated"
    assert result.err.startswith("unauthenticated: unauthenticated: principal 'nobody' is unknown or disabled")


@pytest.fixture(params=["JST-9", "PST8"])
def zone(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("zone")
def test_copied_time_selects_the_events_since_then(cli: Cli, clock: Clock, capfd: pytest.CaptureFixture[str]) -> None:
    add_jobs(cli)
    clock.advance(60)
    [job_id] = add_jobs(cli)
    clock.advance(270)
    created_at = cli.done("job", "show", job_id)["created_at"]
    record = logging.makeLogRecord({"created": datetime.fromisoformat(created_at).timestamp(), "levelno": logging.INFO})
    LogHandler(as_json=False).emit(record)
    logged = capfd.readouterr().err.split()[0]
    on_dashboard = created_at[:19].replace("T", " ")
    for text in (logged, f" {created_at.lower()}\r", on_dashboard, f"{on_dashboard} UTC", "5 min ago", "4m45s"):
        assert [event["entity_id"] for event in cli.done("history", "--since", text)["events"]] == [job_id], text


def test_unix_time_is_not_taken_for_a_duration(cli: Cli) -> None:
    assert cli.run("history", "--since", "1800000000").error == "2 invalid_argument"
