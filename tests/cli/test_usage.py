"""What a slip of the hand must not do: widen, apply by half, give a secret away, read as healthy, or fail silently."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest
from shampoo_queue.cli.fitting import Column, fitted, moment
from shampoo_queue.cli.terminal import printed

from shampoo_queue.cli import holding
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.storage.codec import format_timestamp
from shampoo_queue.transport.urls import redacted
from tests.support.cli import PROGRAM, Cli, on_terminal, plain

JOB = "00000000-0000-4000-8000-000000000000"


# Empty names ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "line",
    [
        "job cancel --kind EMPTY --reason x",
        "job requeue --exhausted --kind EMPTY",
        "job list --kind EMPTY",
        "job list --lane EMPTY",
        "job list --owner EMPTY",
        "job list --status EMPTY",
        "lane list --quorum-id EMPTY",
        "lane list --assignee EMPTY",
        "lane list --state EMPTY",
        "explain --claim w --kind EMPTY",
        "explain --claim w --holder EMPTY",
        "explain --claim EMPTY",
        "history EMPTY",
        "history --since EMPTY",
        "history --after EMPTY",
        "pause EMPTY",
        "resume EMPTY",
        "drain EMPTY",
        "drain --holder EMPTY",
        "kind limit EMPTY 1",
    ],
)
def test_an_empty_name_never_widens_what_is_asked_for(cli: Cli, line: str) -> None:
    cli.queue.create(cli.queue.shampoo.client("c"), project="p")
    before = cli.queue.contents()
    ended = cli.run(*("" if word == "EMPTY" else word for word in line.split()))
    assert ended.error == "2 invalid_argument", ended.err
    assert "invalid argument" not in ended.err
    assert cli.queue.contents() == before


def test_only_the_empty_project_is_a_name_it_is_untagged_work(cli: Cli) -> None:
    cli.queue.create(cli.queue.shampoo.client("c"), project="p")
    assert cli.done("job", "list", "--project", "")["count"] == 0
    assert cli.done("job", "cancel", "--kind", "k", "--project", "", "--reason", "x") == {"cancelled": 0, "refused": {}}


def test_the_librarys_looks_refuse_an_empty_name_too(cli: Cli) -> None:
    ops = cli.queue.shampoo.ops
    for look in (
        lambda: ops.jobs(kind=""),
        lambda: ops.jobs(lane_id=""),
        lambda: ops.jobs(owner=""),
        lambda: ops.jobs(status=""),
        lambda: ops.lanes(assignee=""),
        lambda: ops.lanes(quorum_id=""),
        lambda: ops.explain_claim("w", ""),
        lambda: ops.explain_claim("w", None, ""),
    ):
        with pytest.raises(InvalidArgument):
            look()


# Settings -------------------------------------------------------------------------------------------------------


def test_a_setting_given_twice_is_wrong_usage_and_changes_nothing(cli: Cli) -> None:
    assert cli.run("settings", "keep_jobs=5", "keep_jobs=6").status == 2
    found = {row["name"]: row["value"] for row in cli.done("settings")["settings"]}
    assert found["keep_jobs"] == 100_000


def test_several_settings_are_changed_and_given_back(cli: Cli) -> None:
    cli.done("settings", "keep_jobs=5", "keep_history=none")
    found = {row["name"]: row["value"] for row in cli.done("settings", "keep_jobs=")["settings"]}
    assert (found["keep_jobs"], found["keep_history"]) == (100_000, "none")
    shown = plain(on_terminal(cli, "settings", columns=60)).splitlines()
    assert shown[0].split()[:2] == ["setting", "value"] and max(map(len, shown)) <= 60
    assert any(line.startswith("payload_max") and "1,048,576" in line for line in shown)


# Secrets --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "query",
    ["pasword=s3cret", "db=1&pasword=s3cret", "pw=s3cret&x=s3cret", "s3cret", "socket_timeout=1&auth=s3cret&db=2"],
)
def test_a_misspelled_option_of_a_url_gives_no_value_away(cli: Cli, query: str) -> None:
    for scheme in ("redis", "redis+sentinel", "redis+cluster"):
        url = f"{scheme}://h/0?{query}"
        assert "s3cret" not in redacted(url)
        for words in (["task", "list", "--url", url], ["task", "nonsense", url]):
            ended = cli.run(*words)
            assert ended.status in (2, 3)
            assert "=" not in query or "s3cret" not in ended.err, ended.err


def test_a_wrong_url_is_told_with_its_harmless_options(cli: Cli) -> None:
    ended = cli.run("task", "list", "--url", "redis://h/0?password=s3cret&socket_timeout=soon")
    told = "configuration: redis://h/0?password=***&socket_timeout=soon: host, port or an option is not written"
    assert ended.err.startswith(told)
    assert cli.run("task", "list", "--url", "redis://h/x?password=s3cret").err.startswith(
        "configuration: redis://h/x?password=***: what follows the host"
    )


# Usage ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("pause k --reason why", "--reason"),
        ("drain", "CLIENT, --holder, --project"),
        ("drain w --list", "--list"),
        ("history --after 1 --all", "--all"),
        ("top --every abc", "every"),
    ],
)
def test_what_would_be_dropped_silently_is_wrong_usage(cli: Cli, line: str, names: str) -> None:
    before = cli.queue.contents()
    ended = cli.run(*line.split())
    assert (ended.status, ended.out) == (2, b"")
    assert names in ended.err
    assert cli.queue.contents() == before


@pytest.mark.parametrize(
    "line", ["status", "who", "job list", "lane list", "explain --claim w", "history", "drain --list"]
)
def test_a_profile_without_an_event_is_told_of(cli: Cli, line: str) -> None:
    profile = f"{cli.queue.profile[:50]}-not"
    ended = cli.run(*line.split(), "--profile", profile)
    assert (ended.status, ended.err) == (0, f"profile {profile} has no event so far\n")
    assert json.loads(ended.out)
    assert cli.run(*line.split()).err == ""


# Streams --------------------------------------------------------------------------------------------------------


def test_following_begins_with_what_is_still_to_come(cli: Cli) -> None:
    with subprocess.Popen(
        [*PROGRAM, "history", "--follow", "--limit", "1"], stdout=subprocess.PIPE, env=cli.environment()
    ) as process:
        assert process.stdout
        for n in range(500):  # until it listens: each is an event, and it prints the first that it sees
            cli.queue.shampoo.registry.add_task(f"t{n}")
            try:
                out, _ = process.communicate(timeout=0.2)
                break
            except subprocess.TimeoutExpired:
                continue
    assert json.loads(out)["entity_id"].startswith("t")


INTERRUPTED = """
import os, signal, sys

class Interrupt:
    def find_spec(self, name, path=None, target=None):
        if name == sys.argv[1]:
            os.kill(os.getpid(), signal.SIGINT)

import shampoo_queue.cli
sys.meta_path.insert(0, Interrupt())
sys.exit(shampoo_queue.cli.main())
"""


@pytest.mark.parametrize("module", ["click", "shampoo_queue.cli.settings", "shampoo_queue.cli.app"])
def test_an_interrupt_while_the_program_loads_ends_quietly(cli: Cli, module: str) -> None:
    ran = subprocess.run(
        [sys.executable, "-c", INTERRUPTED, module], capture_output=True, env=cli.environment(), timeout=30
    )
    assert (ran.returncode, ran.stdout, ran.stderr) == (130, b"", b"")


def test_a_bulk_that_is_refused_as_a_whole_tells_of_no_result(cli: Cli) -> None:
    cli.queue.create(cli.queue.shampoo.client("c"), kind="k", project="p")
    refused = cli.run("job", "cancel", "--kind", "k", "--reason", "")
    assert (refused.status, refused.out, refused.err[:16]) == (2, b"", "invalid_argument")


def test_what_was_drained_or_paused_is_resumed_by_its_name(cli: Cli) -> None:
    cli.done("drain", "w")
    assert cli.done("resume", "w") == {"principal": "w", "drained": False, "changed": True}
    cli.done("pause", "w")
    assert cli.done("resume", "w") == {"kind": "w", "paused": False, "changed": True}
    assert cli.done("resume", "w") == {"name": "w", "changed": False}
    cli.done("drain", "w"), cli.done("pause", "w")
    refused = cli.run("resume", "w")
    assert (refused.status, "--kind or --principal" in refused.err) == (2, True)
    assert cli.done("resume", "--principal", "w")["changed"] is True
    assert cli.done("resume", "w")["changed"] is True


def test_a_refusal_in_bulk_keeps_its_status_when_nobody_reads(cli: Cli) -> None:
    from shampoo_queue.cli.app import _status
    from shampoo_queue.cli.streams import ReaderGone

    assert (_status(ReaderGone(), []), _status(ReaderGone(finding=True), [])) == (0, 1)


# Statuses and draining -----------------------------------------------------------------------------------------


def test_a_job_is_listed_and_shown_under_the_same_word(cli: Cli) -> None:
    clock, ops = cli.queue.stop_clock(), cli.queue.shampoo.ops
    conductor, worker = cli.queue.shampoo.client("c"), cli.queue.shampoo.client("w")
    cli.queue.create(conductor, kind="exhausted", project="p")
    for _ in range(limit("attempts")):
        assert worker.job_claim(kind="exhausted", lease_seconds=60)
        clock.advance(61)
    cli.queue.create(conductor, kind="expired", project="p")
    assert worker.job_claim(kind="expired", lease_seconds=60)
    clock.advance(61)
    cli.queue.create(conductor, 2, kind="due", project="p")
    assert worker.job_claim(kind="due", lease_seconds=600)
    for status, kind in {"queued": "due", "claimed": "due", "expired": "expired", "exhausted": "exhausted"}.items():
        (job,) = ops.jobs(status=status).entries
        assert (job["kind"], job["status"]) == (kind, status)
        assert ops.job(job["job_id"])["status"] == status


def test_the_finer_word_is_shown_beside_what_is_stored(cli: Cli) -> None:
    job_id = cli.queue.create(cli.queue.shampoo.client("c"), project="p")[0]
    worker = cli.queue.shampoo.client("w")
    for _ in range(limit("attempts")):
        claim = worker.job_claim()
        worker.job_release(job_id=job_id, fence=claim.meta.fence)
    (listed,) = cli.done("job", "list", "--status", "exhausted")["jobs"]
    shown = cli.done("job", "show", job_id)
    assert {(one["status"], one["state"]) for one in (listed, shown)} == {("exhausted", "queued")}
    assert cli.done("job", "list", "--status", "queued")["jobs"] == []


def test_draining_waits_for_live_leases_only_and_hands_expired_ones_back(
    cli: Cli, capsys: pytest.CaptureFixture[str]
) -> None:
    clock, ops = cli.queue.stop_clock(), cli.queue.shampoo.ops
    worker = cli.queue.shampoo.client("w", holder="h")
    cli.queue.create(cli.queue.shampoo.client("c"), 2, project="p")
    assert worker.job_claim(lease_seconds=60)
    (ends,), more = ops.leases_of("holder", "h")
    assert (ends, more) == (format_timestamp(clock.now + 60_000), False)
    clock.advance(61)
    assert (ops.leases_of("holder", "h"), len(ops.held_by("holder", "h")[0])) == (([], False), 1)
    holding._wait(ops, "holder", "h")  # comes back: nothing of it runs
    assert capsys.readouterr().err == ""
    assert holding._hand_back(ops, "holder", "h") == 1
    assert ops.held_by("holder", "h") == ([], False)


def test_who_waits_is_told_until_when(cli: Cli) -> None:
    cli.queue.create(cli.queue.shampoo.client("c"), project="p")
    claim = cli.queue.shampoo.client("w", holder="h").job_claim()
    with subprocess.Popen(
        [*PROGRAM, "drain", "w", "--wait"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=cli.environment()
    ) as process:
        assert process.stderr
        told = process.stderr.readline().decode()
        cli.queue.shampoo.client("w", holder="h").job_release(job_id=claim.job_id, fence=claim.meta.fence)
        out, err = process.communicate(timeout=60)
    assert re.fullmatch(r"1 still held, the last lease until 20\S+Z unless it is renewed; --hand-back gives .*\n", told)
    assert (process.returncode, err, json.loads(out)["still_held"]) == (0, b"", 0)


# Terminals ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("columns", [40, 60, 80, 120])
def test_no_number_is_cut_whatever_the_name_and_the_width(cli: Cli, columns: int) -> None:
    cli.queue.create(cli.queue.shampoo.client("c"), 12, kind="k" * 64, project="p")
    cli.queue.shampoo.client("w", holder="h" * 60).job_claim(kind="k" * 64)
    for words in (["status"], ["who"], ["job", "list"]):
        shown = plain(on_terminal(cli, *words, columns=columns)).splitlines()
        assert max(map(len, shown)) <= columns
        assert not any(set(line.split()) <= {"…", "█"} for line in shown if line.strip())
    rows = [line.split() for line in plain(on_terminal(cli, "who", columns=columns)).splitlines()]
    assert [row for row in rows if row[0].startswith("w") and "1" in row]
    status = plain(on_terminal(cli, "status", columns=columns))
    assert columns < 80 or any(line.startswith("kkk") and " 11 " in line for line in status.splitlines())


def test_a_list_is_readable_at_80_columns(cli: Cli) -> None:
    job_id = cli.queue.create(cli.queue.shampoo.client("c"), kind="render", project="p")[0]
    shown = plain(on_terminal(cli, "job", "list", columns=80))
    assert job_id in shown and "render" in shown and "queued" in shown
    assert max(map(len, shown.splitlines())) <= 80


def test_an_instant_is_as_short_as_it_is_clear() -> None:
    now = "2026-11-30T21:05:07.000Z"
    assert moment(now, "2026-11-30T08:01:02.500Z") == "08:01:02"
    assert moment(now, "2026-11-29T08:01:02.500Z") == "Nov 29 08:01"
    assert moment(now, "2025-11-30T08:01:02.500Z") == "2025-11-30"
    assert moment(now, "") == ""


def test_a_table_cuts_names_and_leaves_columns_out_before_it_cuts_a_number() -> None:
    columns = (Column("name", least=4), Column("", least=3, leaves=2, most=9), Column("n", right=True))
    rows = [("a" * 30, lambda wide: "#" * wide, "1,234,567")]
    shown = {room: printed(fitted(columns, rows, room)).splitlines()[1].split() for room in (60, 30, 16)}
    assert shown[60] == ["a" * 30, "#" * 9, "1,234,567"]
    assert shown[30][0].endswith("…") and shown[30][1:] == ["#" * len(shown[30][1]), "1,234,567"]
    assert shown[16] == ["aaaa…", "1,234,567"] or shown[16][-1] == "1,234,567"
