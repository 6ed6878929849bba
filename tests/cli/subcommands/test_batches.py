"""`shampoo batch`, and the option `--batch` of other commands."""

import io
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.cli import lines
from shampoo_queue.contract import limit
from shampoo_queue.operations.batches import cancel_some, format_rate
from tests.cli.helpers import UNKNOWN_ID, add_jobs
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses
from tests.support.cli import TERMINAL_ESCAPES, Cli, CliResult, on_terminal, plain
from tests.support.http_server import RunningServer
from tests.support.queue import Clock
from tests.support.servers import wait_until

CREATE = ["batch", "create", "--kind", "k", "--name", "load", "--project", "p"]


@pytest.fixture
def client(cli: Cli) -> Client:
    return cli.queue.shampoo.client("c")


@pytest.fixture(params=["direct", "http"])
def anywhere(request: pytest.FixtureRequest, cli: Cli) -> Iterator[Cli]:
    """The command line of the conductor, with access to Redis or with only a token."""
    if request.param == "direct":
        yield cli
        return
    with RunningServer(cli.queue.engine.url) as server:
        cli.env |= {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": cli.queue.shampoo.registry.issue_token("c").token}
        yield cli


def load(cli: Cli, content: bytes, *options: str) -> CliResult:
    return cli.run(*CREATE, "--as", "c", *options, "-", input=content)


def claim_payloads(client: Client) -> list[str]:
    return [claim.payload for claim in client.claim_many(1_000)]


def number_lines(count: int) -> bytes:
    return b"".join(b"%d\n" % number for number in range(count))


def test_create_loads_a_file_and_closes_the_batch(anywhere: Cli, client: Client, tmp_path: Path) -> None:
    file = tmp_path / "docs.txt"
    file.write_bytes(number_lines(250))
    batch = anywhere.done(*CREATE, "--as", "c", str(file))
    assert (batch["name"], batch["project"], batch["status"], batch["total"]) == ("load", "p", "running", 250)
    assert anywhere.done("batch", "show", batch["batch_id"])["pending"] == 250
    assert [each["batch_id"] for each in anywhere.done("batch", "list")["batches"]] == [batch["batch_id"]]
    assert claim_payloads(client) == [str(number) for number in range(250)]
    assert anywhere.done(*CREATE, "--as", "c", str(file))["batch_id"] != batch["batch_id"]


@pytest.mark.parametrize(
    "content",
    [
        "a\n é\u2028b \na\n",
        "\ufeffa\r\n é\u2028b \r\na",
        "a\r é\u2028b \ra\r",
        "\ufeff\n\na\n \t\n\ufeff é\u2028b \n\r\na\n\n",
    ],
)
def test_line_endings_marks_and_blank_lines_change_nothing(cli: Cli, client: Client, content: str) -> None:
    assert load(cli, b"a\n\xff").status == 2
    assert load(cli, content.encode()).json["total"] == 3
    assert claim_payloads(client) == ["a", " é\u2028b ", "a"]


def test_empty_input_is_a_completed_batch(cli: Cli) -> None:
    result = load(cli, b"\n")
    assert result.json["status"] == "completed" and "the input has no lines" in result.err


def test_missing_parent_is_explained(cli: Cli) -> None:
    result = load(cli, b"a\n", "--after", json.dumps([UNKNOWN_ID]))
    assert result.status == 1 and "line 1: a job or batch in after" in result.err


@pytest.mark.costly
def test_load_that_is_not_durable_leaves_the_batch_open(cli: Cli, client: Client) -> None:
    load(cli, b"a\n\xff\n")
    result = load(cli, b"a\nb\n", "--durability", "replicated:1", "--durability-seconds", "0.1")
    assert (result.status, client.batches().batches[0].status) == (3, "open")
    assert load(cli, b"a\nb\n").json["total"] == 2


@pytest.mark.parametrize(
    ("bad", "problem"),
    [(b"caf\xe9", "not valid UTF-8"), (b"a\0b", "NUL"), (b" " * (limit("payload") + 5) + b"x", "larger than")],
    ids=["encoding", "nul", "size"],
)
def test_bad_line_is_named_and_can_be_corrected(anywhere: Cli, client: Client, bad: bytes, problem: str) -> None:
    result = load(anywhere, b"a\n\nb\n%b\nd\n" % bad)
    (batch,) = client.batches().batches
    assert (result.status, result.out, batch.status, batch.total) == (2, b"", "open", 2)
    assert "line 4: " in result.err and problem in result.err and f"{batch.batch_id} was left open" in result.err
    result = load(anywhere, b"a\n\nb\nc\nd\n")
    assert (result.json["batch_id"], result.err) == (batch.batch_id, "continued the open batch, and added 2 lines\n")
    assert claim_payloads(client) == ["a", "b", "c", "d"]


@pytest.mark.costly
def test_full_quota_is_reported_with_the_line(anywhere: Cli, client: Client) -> None:
    ops = anywhere.queue.shampoo.ops
    ops.change_setting("max_jobs", 120)
    result = load(anywhere, b"\n" + number_lines(250))
    assert result.status == 1 and "quota_exceeded: line 122" in result.err
    assert client.batches().batches[0].status == "open"
    ops.change_setting("max_jobs", 1_000)
    assert load(anywhere, number_lines(250)).json["total"] == 250
    assert claim_payloads(client) == [str(number) for number in range(250)]


@pytest.mark.parametrize(
    ("content", "options"), [(b"a\nx\nc\n", ()), (b"a\n", ()), (b"", ()), (b"a\nb\nc\n", ("--priority", "1"))]
)
def test_changed_input_is_refused(cli: Cli, client: Client, content: bytes, options: tuple[str, ...]) -> None:
    load(cli, b"a\nb\n\xff\n")
    before = client.batches().batches
    result = load(cli, content, *options)
    assert result.status == 2 and "differ" in result.err
    assert client.batches().batches == before


@pytest.mark.parametrize(
    "arguments", [("missing.txt",), ("--priority", "high", "-"), ("--kind", "", "-"), ("--name", "", "-")]
)
def test_invalid_command_creates_no_batch(cli: Cli, client: Client, arguments: tuple[str, ...]) -> None:
    assert cli.run(*CREATE, "--as", "c", *arguments, input=b"a\n").status == 2
    assert client.batches().batches == []


def test_create_takes_the_options_of_job_enqueue(cli: Cli, client: Client) -> None:
    parent = follow(client)
    options = ["--priority", "7", "--max-attempts", "2", "--group", "g", "--after", json.dumps([parent])]
    batch_id = load(cli, b"a\n", *options).json["batch_id"]
    (job,) = cli.done("job", "list", "--batch", batch_id)["jobs"]
    assert (job["priority"], job["max_attempts"], job["group"], job["after"]) == (7, 2, "g", [parent])
    refused = load(cli, b"a\nb\n", "--unique-key", "u")
    assert "share the unique key" in refused.err + refused.out.decode()
    assert len(client.batches().batches) == 1


def test_batch_is_in_the_project_of_its_lane(cli: Cli, client: Client) -> None:
    lane_id = client.lane_create(quorum_id=cli.queue.shampoo.registry.quorum_open("p")).lane_id
    arguments = ["--kind", "k", "--name", "n", "--as", "c", "--lane-id", lane_id, "-"]
    assert cli.done("batch", "create", *arguments, input=b"a\n")["project"] == "p"


def test_reading_holds_no_more_than_one_payload() -> None:
    source = io.BytesIO(b"a\n\n" + b"x" * 5 * limit("payload"))
    with lines.as_text(source) as text:
        assert lines.count_payloads(text) == 2
        assert [(number, len(payload) < 2 * limit("payload")) for number, payload in lines.read_payloads(text)] == [
            (1, True),
            (3, True),
        ]
    assert source.tell() < 2 * limit("payload")


@pytest.mark.parametrize(("outcome", "status"), [("completed", 0), ("failed", 1)])
def test_wait_ends_with_the_batch(anywhere: Cli, client: Client, outcome: Any, status: int) -> None:
    batch_id, _ = fill(client, 2)
    finish(client, outcome)

    def finish_once_watched() -> None:
        key = anywhere.queue.key("batch", batch_id)
        wait_until(lambda: anywhere.queue.command("HEXISTS", key, "watchers"), "the command waits")
        finish(client, "completed")

    with ThreadPoolExecutor() as pool:
        finishing = pool.submit(finish_once_watched)
        result = anywhere.run("batch", "wait", batch_id, "--timeout", "20")
        finishing.result()
    assert (result.status, result.json["status"]) == (status, outcome)
    assert (f"shampoo failures --batch {batch_id}" in result.err) == (outcome == "failed")


def test_wait_for_an_open_batch_says_so_and_times_out(cli: Cli, client: Client) -> None:
    batch_id, _ = fill(client, 0, close=False)
    result = cli.run("batch", "wait", batch_id, "--timeout", "0")
    assert (result.status, result.json["status"]) == (1, "open")
    assert "still open" in result.err and "timeout" in result.err


@pytest.mark.costly
def test_open_batch_can_be_closed_or_cancelled(anywhere: Cli, client: Client) -> None:
    (closed, _), (cancelled, _) = fill(client, 0, close=False), fill(client, 250, close=False)
    reports = [follow(client, after=[batch_id]) for batch_id in (closed, cancelled)]
    assert anywhere.done("batch", "list", "--status", "open")["count"] == 2
    assert anywhere.done("batch", "close", closed)["status"] == "completed"
    assert anywhere.done("batch", "cancel", cancelled)["failed"] == 250
    assert statuses(client, *reports) == ["queued", "failed"]
    assert "already completed" in anywhere.run("batch", "cancel", closed).err


@pytest.mark.parametrize("command", ["batch show", "batch wait", "batch close", "batch cancel", "job list --batch"])
@pytest.mark.parametrize("batch_id", [UNKNOWN_ID, "reindex", ""])
def test_unknown_batch_is_an_error(cli: Cli, command: str, batch_id: str) -> None:
    assert cli.run(*command.split(), batch_id).error == "1 batch_not_found"


def test_batch_outside_the_grants_looks_missing(cli: Cli, client: Client) -> None:
    batch_id, _ = fill(client, 1)
    cli.queue.principal("other", "q", conductor=True)
    assert cli.done("batch", "list", "--as", "other")["batches"] == []
    for command in ("show", "wait", "close", "cancel"):
        hidden, missing = (cli.run("batch", command, each, "--as", "other") for each in (batch_id, UNKNOWN_ID))
        assert hidden == missing


def test_terminal_shows_progress_rate_and_time_left(cli: Cli, client: Client, clock: Clock) -> None:
    left_open = client.batch_create("é" + TERMINAL_ESCAPES[-5:], project="p").batch_id
    batch_id, (job_id, *_) = fill(client, 10)
    finish(client, "completed", "completed", "completed", "failed")
    clock.advance(2)
    shown = " ".join(plain(on_terminal(cli, "batch", "show", batch_id)).split())
    assert "40% total 10 pending 6 completed 3 failed 1 rate 2.0 jobs/s time left 3.0 s" in shown
    for columns in (80, 140):
        listed = plain(on_terminal(cli, "batch", "list", columns=columns))
        assert "████░░░░░░  40%" in listed and "3 of 10 completed, 1 failed, 2.0 jobs/s, 3.0 s left" in listed
        assert left_open in listed and "not closed, last changed 2.0 s ago" in listed
        assert "\u202e" not in listed and listed.endswith("2 batches\n")
    assert f"{batch_id} (b)" in plain(on_terminal(cli, "job", "show", job_id))
    assert cli.done("job", "show", job_id)["batch_id"] == batch_id


def test_slow_rate_is_not_rounded_to_nothing() -> None:
    rates = [format_rate(rate) for rate in (0, 0.0001, 0.01, 0.5, 1234.5)]
    assert rates == ["0 jobs/s", "0.4 jobs/h", "36 jobs/h", "30 jobs/min", "1,234 jobs/s"]


def test_filter_selects_only_the_jobs_of_a_batch(cli: Cli, client: Client) -> None:
    batch_id, job_ids = fill(client, 2)
    other, _ = fill(client, 2)
    finish(client, "failed", "failed", "failed", "failed")
    add_jobs(cli, delay_seconds=60)
    where = ("--batch", batch_id)
    assert {job["job_id"] for job in cli.done("job", "list", *where)["jobs"]} == set(job_ids)
    assert [cause["jobs"] for cause in cli.done("failures", *where)["causes"]] == [2]
    assert cli.done("job", "retry", *where, "--status", "failed", "--yes") == {"retried": 2, "rejected": {}}
    assert cli.done("job", "cancel", *where, "--yes")["cancelled"] == 2
    assert counts(client, other) == ("failed", 0, 0, 2)
    delayed, _ = fill(client, 1, delay_seconds=60)
    assert cli.done("job", "run-now", "--batch", delayed, "--status", "delayed", "--yes")["expedited"] == 1


@pytest.mark.parametrize("kept", [0, 1])
def test_retry_says_that_deleted_failures_doom_the_batch(cli: Cli, client: Client, clock: Clock, kept: int) -> None:
    batch_id, _ = fill(client, 3)
    ops = cli.queue.shampoo.ops
    ops.change_setting("keep_failed_seconds", 3_600)
    finish(client, "failed", "failed")
    clock.advance(7_200)
    cli.done("prune")
    finish(client, "failed" if kept else "completed")
    result = cli.done("job", "retry", "--batch", batch_id, "--status", "failed", "--yes")
    assert result["retried"] == kept
    assert [warning.partition(",")[0] for warning in result["warnings"]] == [f"batch {batch_id} cannot complete"]


def test_retry_of_a_batch_undoes_its_cancellation_but_not_that_of_one_job(cli: Cli, client: Client) -> None:
    batch_id, job_ids = fill(client, 4)
    finish(client, "failed")
    client.cancel(job_ids[1])
    client.batch_cancel(batch_id)
    result = cli.done("job", "retry", "--batch", batch_id, "--yes")
    assert (result["retried"], client.batch(batch_id).cancelled) == (3, False)
    assert "its other failures are retried (1)" in result["warnings"][0]
    (cause,) = cli.done("failures", "--batch", batch_id)["causes"]
    result = cli.done("job", "retry", "--batch", batch_id, "--cause", cause["cause"], "--yes")
    assert result == {"retried": 1, "rejected": {}}


@pytest.mark.costly
def test_retry_of_a_batch_undoes_an_interrupted_cancellation(cli: Cli, client: Client) -> None:
    batch_id, _ = fill(client, 250)
    client.job_claim()
    client.execute(cancel_some(client.caller, batch_id))
    assert cli.done("job", "retry", "--batch", batch_id, "--yes") == {"retried": 100, "rejected": {}}
    assert sum(len(client.claim_many(100)) for _ in range(3)) == 249  # the first job is still stopping


def test_retry_by_other_filters_leaves_cancelled_batches_alone(cli: Cli, client: Client) -> None:
    (wrong, _), (good, _) = fill(client, 3), fill(client, 2)
    finish(client, "failed")
    for batch_id in (wrong, good):
        client.batch_cancel(batch_id)
    assert json.loads(cli.run("job", "retry", "--kind", "k", "--yes").out)["rejected"] == {"batch_cancelled": 1}
    (cause,) = cli.done("failures", "--batch", good)["causes"]
    cli.done("job", "retry", "--cause", cause["cause"], "--yes")
    assert [(batch.pending, batch.cancelled) for batch in map(client.batch, (wrong, good))] == [(0, True), (2, False)]


@pytest.mark.costly
def test_cancel_says_how_many_jobs_are_still_stopping(anywhere: Cli, client: Client) -> None:
    batch_id, _ = fill(client, 150)
    client.claim_many(2)
    result = anywhere.run("batch", "cancel", batch_id)
    assert "2 jobs still stopping" in result.err
    assert counts(client, batch_id) == ("running", 2, 0, 148)


@pytest.mark.costly
def test_results_prints_every_page_as_lines_of_json(anywhere: Cli, client: Client) -> None:
    batch_id, _ = fill(client, 104)
    *claims, last, reference, null = client.claim_many(104)
    client.finish_many([JobOutcome(claim, "completed", result_json=f"[\n{n}]") for n, claim in enumerate(claims)])
    client.job_complete(job_id=reference.job_id, outcome="completed", result_ref="s3://a")
    finish_job = ["call", "job_finish", "--as", "c", "--outcome", "completed", "--job-id"]
    anywhere.done(*finish_job, null.job_id, "--result", "null")
    expected = [*(f"[{number}]" for number in range(101)), '"s3://a"', "null"]

    refused = anywhere.run("batch", "results", batch_id)
    assert (refused.status, refused.out, "has not ended" in refused.err) == (2, b"", True)
    assert anywhere.run("batch", "results", batch_id, "--partial").out.decode().splitlines() == expected
    client.complete(last, result=[101])
    assert anywhere.run("batch", "results", batch_id).out.decode().splitlines() == [
        *expected[:101],
        "[101]",
        *expected[101:],
    ]


def test_job_that_is_finished_without_the_option_has_no_result(cli: Cli, client: Client) -> None:
    batch_id, _ = fill(client, 1)
    cli.done("call", "job_finish", "--as", "c", "--outcome", "completed", "--job-id", client.job_claim().job_id)
    result = cli.run("batch", "results", batch_id)
    assert (result.status, result.out) == (0, b"")
