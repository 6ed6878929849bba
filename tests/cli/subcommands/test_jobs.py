"""The job, lane, explain and expire commands."""

import csv
import io
import json
import re
from collections.abc import Iterator
from unittest.mock import patch

import pytest

from shampoo_queue import JobOutcome
from shampoo_queue.contract import AttemptError, limit
from shampoo_queue.operations.queries.triage import Selection
from shampoo_queue.operations.reports.explain import CLAIM_REASONS
from tests.cli.helpers import add_exhausted_job, add_jobs, json_lines
from tests.support.cli import Cli, on_terminal, plain
from tests.support.queue import Clock, Queue


def test_job_list_filters_and_pages(populated: Cli) -> None:
    complete = populated.done("job", "list")
    assert (complete["count"], len(complete["jobs"]), complete["cursor"]) == (14, 14, "")
    assert [job["kind"] for job in populated.done("job", "list", "--kind", "l")["jobs"]] == ["l", "l"]
    assert populated.done("job", "list", "--project", "")["jobs"] == []
    data, cursor = [], "-"
    while cursor:
        page = populated.done("job", "list", "--limit", "5", *(["--cursor", cursor] if cursor != "-" else []))
        data += page["jobs"]
        cursor = page["cursor"]
    assert data == complete["jobs"]
    assert json_lines(populated.run("job", "list", "--all").out) == complete["jobs"]
    output = plain(on_terminal(populated, "job", "list", "--limit", "3", columns=120))
    assert output.splitlines()[-1] == "3 jobs"
    assert output.count(" queued ") == 3


def test_empty_project_selects_untagged_work(cli: Cli) -> None:
    add_jobs(cli)
    assert cli.done("job", "list", "--project", "")["count"] == 0
    assert cli.done("job", "cancel", "-y", "--kind", "k", "--project", "", "--reason", "x") == {
        "cancelled": 0,
        "rejected": {},
    }


def test_job_list_fits_80_columns(cli: Cli) -> None:
    job_id = add_jobs(cli, kind="render")[0]
    output = plain(on_terminal(cli, "job", "list", columns=80))
    assert job_id in output and "render" in output and "queued" in output
    assert max(map(len, output.splitlines())) <= 80


def test_job_show_prints_errors_without_terminal_escapes(cli: Cli) -> None:
    (job_id,) = add_jobs(cli)
    worker, detail = cli.queue.shampoo.client("w"), "[bold]one\r\n\x1b]0;two\x9b"
    worker.release(worker.job_claim(), error=AttemptError("HTTPError", "busy\x1b[2J", detail, 503, 12))
    (error,) = cli.done("job", "show", job_id)["errors"]
    assert error["detail"] == detail
    assert plain(on_terminal(cli, "job", "show", job_id)).splitlines()[-4:] == [
        f"attempt 1 failed at {error['at']} after 12 ms with status 503",
        r"  HTTPError: busy\x1b[2J",
        "  [bold]one",
        r"  \x1b]0;two\x9b",
    ]


def test_job_list_previews_and_searches_payloads(cli: Cli) -> None:
    client = cli.queue.shampoo.client("c")
    running = client.job_create(kind="k", project="p", payload="https://u:hunter2@example.com \x1b[2J").job_id
    client.progress(client.job_claim(), 0.25, "copying")
    later = client.job_create(kind="k", project="p", payload="second").job_id
    client.release(client.job_claim(), delay_seconds=7_230)
    lines = plain(on_terminal(cli, "job", "list")).splitlines()
    assert lines[1].startswith(later) and lines[2].startswith("  due in 2 h") and lines[2].endswith("second")
    assert lines[3].startswith(running) and lines[4] == r"  25% copying  https://***@example.com \x1b[2J"
    assert [job["job_id"] for job in cli.done("job", "list", "--search", "EXAMPLE")["jobs"]] == [running]
    assert cli.done("job", "list", "--search", "hunter")["jobs"] == []


def test_job_show_does_not_call_a_deferral_a_failure(cli: Cli) -> None:
    (job_id,) = add_jobs(cli)
    worker = cli.queue.shampoo.client("w")
    worker.finish_many([JobOutcome(worker.job_claim(), "deferred", error=AttemptError("Busy", "later"))])
    worker.release(worker.job_claim(), error=AttemptError("Broken", "now"))
    text = plain(on_terminal(cli, "job", "show", job_id))
    assert re.findall(r"^(deferred without using an attempt|attempt \d failed) at", text, re.MULTILINE) == [
        "deferred without using an attempt",
        "attempt 1 failed",
    ]


def test_job_show(cli: Cli) -> None:
    job_id = add_jobs(cli, payload="päy\nload")[0]
    cli.queue.shampoo.client("w").job_claim()
    output = cli.done("job", "show", job_id)
    expected = {"job_id": job_id, "kind": "k", "project": "p", "state": "claimed", "owner": "w", "attempts": 1}
    assert output.items() >= expected.items()
    assert output["payload"] is None
    assert cli.done("job", "show", job_id, "--payload") == {**output, "payload": "päy\nload"}


def test_explain_names_the_parent_whose_end_a_job_awaits(cli: Cli) -> None:
    parent = cli.queue.shampoo.client("c").enqueue(kind="k", project="p").job_id
    options = ["--as", "c", "--kind", "k", "--project", "p", "--after-any", f'["{parent}"]']
    job_id = cli.done("call", "job_enqueue", *options)["job_id"]
    assert cli.done("job", "show", job_id)["after_any"] == [parent]
    assert f"waiting for {parent}" in " ".join(plain(on_terminal(cli, "explain", job_id)).split())


def test_commands_show_a_jobs_deadline(cli: Cli, clock: Clock) -> None:
    options = ["--as", "c", "--kind", "k", "--project", "p", "--ttl-seconds", "90"]
    job_id = cli.done("call", "job_enqueue", *options)["job_id"]
    assert "TTL ends in" in plain(on_terminal(cli, "job", "list", columns=200))
    clock.advance(90)
    assert "ttl_seconds" in plain(on_terminal(cli, "explain", job_id))


def test_show_and_explain_include_job_options(cli: Cli) -> None:
    client = cli.queue.shampoo.client("c")
    job_id = client.enqueue(kind="k", project="p", priority=-3, max_attempts=2).job_id
    client.defer(client.job_claim(), group="g", group_limit=4)
    expected = {"priority": -3, "max_attempts": 2, "group": "g", "group_limit": 4}
    assert cli.done("job", "show", job_id).items() >= expected.items()
    text = " ".join(plain(on_terminal(cli, "explain", job_id)).split())
    for phrase in ("attempts 0 of 2", "priority -3", "group g, limited to 4 leases", "deferred"):
        assert phrase in text


def test_job_show_on_a_terminal(populated: Cli) -> None:
    job_id = populated.done("job", "list", "--status", "claimed", "--owner", "w")["jobs"][0]["job_id"]
    text = plain(on_terminal(populated, "job", "show", job_id, columns=200))
    assert re.search(r"^status +claimed *$", text, re.MULTILINE)


def test_only_a_terminal_omits_the_white_space_after_a_payload(cli: Cli) -> None:
    job_id = cli.queue.shampoo.client("c").enqueue(kind="k", project="p", payload="{} \t\t ").job_id
    text = plain(on_terminal(cli, "job", "show", job_id, "--payload", columns=200))
    assert re.search(r"^payload +{} *$", text, re.MULTILINE)
    assert cli.done("job", "show", job_id, "--payload")["payload"] == "{} \t\t "


def test_list_and_show_report_both_state_and_status(cli: Cli) -> None:
    job_id = add_jobs(cli)[0]
    worker = cli.queue.shampoo.client("w")
    for _ in range(limit("attempts")):
        claim = worker.job_claim()
        worker.job_release(job_id=job_id, fence=claim.meta.fence)
    (listed,) = cli.done("job", "list", "--status", "exhausted")["jobs"]
    output = cli.done("job", "show", job_id)
    assert {(job["status"], job["state"]) for job in (listed, output)} == {("exhausted", "queued")}
    assert cli.done("job", "list", "--status", "queued")["jobs"] == []


@pytest.mark.parametrize(
    "field, value",
    [
        ("attempts", b"many"),
        ("priority", b"-x"),
        ("state", b"lost"),
        ("lease_until", b"9" * 30),
        ("created_at", "²".encode()),
        ("kind", b"\xff"),
    ],
)
def test_job_show_tolerates_corrupt_fields(cli: Cli, field: str, value: bytes) -> None:
    job_id = add_jobs(cli)[0]
    key = cli.queue.key("job", job_id)
    cli.queue.command("COPY", key, cli.queue.key("test-clock"))  # a key that the audit ignores
    cli.queue.command("HSET", key, field, value)  # type: ignore[arg-type]
    result = cli.run("job", "show", job_id)
    cli.queue.command("RENAME", cli.queue.key("test-clock"), key)
    assert result.status == 0, result.err
    assert (result.json["job_id"], result.json["project"]) == (job_id, "p")


def test_lane_show_prints_every_note(cli: Cli) -> None:
    conductor = cli.queue.shampoo.client("c")
    lane_id = conductor.lane_create(quorum_id=cli.queue.shampoo.registry.quorum_open("p")).lane_id
    for _ in range(8):  # more than one page
        conductor.lane_note(lane_id=lane_id, text="x" * 16_384)
    note = ("--as", "c", "--lane-id", lane_id, "--key", "review", "--text", "-")
    assert cli.done("call", "lane_note", *note, input=b"first\nsecond\x1b[2J")["number"] == 9
    assert [note["number"] for note in cli.done("lane", "show", lane_id)["notes"]] == list(range(1, 10))
    output = on_terminal(cli, "lane", "show", lane_id)
    assert "note 9 (review) by c at " in plain(output)
    assert "  first\n  second" in output and "\x1b[2J" not in output


def test_lane_show_counts_the_jobs(cli: Cli) -> None:
    conductor = cli.queue.shampoo.client("c")
    lane_id = conductor.lane_create(quorum_id=cli.queue.shampoo.registry.quorum_open("p")).lane_id
    conductor.create_many([{"kind": "k", "lane_id": lane_id}] * 120)
    conductor.job_claim()
    counts = cli.done("lane", "show", lane_id)["jobs"]
    assert counts == cli.done("call", "lane_get", "--as", "c", "--lane-id", lane_id)["jobs"]
    assert "119 queued, 1 claimed" in plain(on_terminal(cli, "lane", "show", lane_id))


def test_lane_list_and_show(cli: Cli) -> None:
    quorum_id = cli.queue.shampoo.registry.quorum_open("p")
    conductor = cli.queue.shampoo.client("c")
    lanes = [conductor.lane_create(quorum_id=quorum_id).lane_id for _ in range(3)]
    conductor.lane_set_state(lane_id=lanes[1], state="cancelled")
    data = cli.done("lane", "list")
    assert [lane["lane_id"] for lane in data["lanes"]] == lanes[::-1]
    assert [lane["lane_id"] for lane in cli.done("lane", "list", "--state", "cancelled")["lanes"]] == [lanes[1]]
    assert cli.done("lane", "list", "--quorum-id", quorum_id, "--project", "q")["lanes"] == []
    output = cli.done("lane", "show", lanes[1])
    assert (output["lane_id"], output["state"]) == (lanes[1], "cancelled")
    assert [event["event"] for event in cli.done("history", lanes[1])["events"]] == [
        "lane.created",
        "lane.state_changed",
    ]


@pytest.mark.parametrize("columns", [80, 120])
def test_lane_list_shows_branches(cli: Cli, columns: int) -> None:
    quorum_id = cli.queue.shampoo.registry.quorum_open("p")
    conductor = cli.queue.shampoo.client("c")
    conductor.lane_create(quorum_id=quorum_id, branch="lanes/search/schema")
    conductor.lane_create(quorum_id=quorum_id)
    assert [lane["branch"] for lane in cli.done("lane", "list")["lanes"]] == ["", "lanes/search/schema"]
    assert "lanes/search/schema" in plain(on_terminal(cli, "lane", "list", columns=columns))
    assert "branch" not in cli.done("call", "lane_list", "--as", "c")["lanes"][1]


def test_lane_show_says_what_is_wrong_with_an_id(cli: Cli) -> None:
    lane_id = "7d0e7c0a-5a0e-4b3c-9a53-0d5d3f1f5f0e"
    assert "unknown_lane: there is no such lane" in cli.run("lane", "show", lane_id).err
    assert "invalid_argument: LANE_ID must be a full ID" in cli.run("lane", "show", lane_id[:8]).err
    assert cli.run("call", "lane_get", "--as", "c", "--lane-id", lane_id).err == "unknown_lane: unknown_lane\n"


def test_missing_entry_is_explained_without_repeating_the_code(cli: Cli) -> None:
    job_id = "00000000-0000-4000-8000-000000000000"
    assert cli.run("job", "show", job_id).err.startswith("job_not_found: there is no such job")
    assert cli.run("token", "issue", "nobody").err.startswith("unknown_principal: name one from")


def test_cancel_and_requeue_one_job(cli: Cli) -> None:
    job_id = add_jobs(cli)[0]
    assert cli.run("job", "retry", job_id).error == "1 job_not_retryable"
    cancelled = cli.done("job", "cancel", job_id, "--reason", "no\nlonger")
    assert cancelled == {"job_id": job_id, "state": "failed", "cancelled": True}
    assert cli.done("job", "show", job_id)["reason"] == "no\nlonger"
    assert cli.run("job", "cancel", job_id, "--reason", "again").error == "1 job_already_terminal"
    assert cli.done("job", "retry", job_id) == {"job_id": job_id, "state": "queued", "status": "queued"}
    assert cli.queue.events(job_id) == ["job.created", "job.failed", "job.requeued"]


@pytest.mark.parametrize("command", ["job show", "job retry", "job run-now", "job cancel", "explain"])
def test_shortened_id_is_not_reported_as_a_missing_job(cli: Cli, command: str) -> None:
    short_id = add_jobs(cli)[0][:8]
    result = cli.run(*command.split(), short_id)
    assert result.error == "2 invalid_argument"
    assert f"shampoo job list --search {short_id}" in result.err


def test_retry_of_a_retrying_job_points_to_run_now(cli: Cli) -> None:
    client = cli.queue.principal("c", "p", conductor=True)
    job_id = client.enqueue(kind="k", project="p").job_id
    client.release(client.job_claim(), delay_seconds=600)
    assert "shampoo job run-now" in cli.run("job", "retry", job_id).err


def test_retry_shows_that_a_job_is_still_delayed(cli: Cli) -> None:
    job_id = cli.queue.principal("c", "p", conductor=True).enqueue(kind="k", project="p", delay_seconds=600).job_id
    cli.done("job", "cancel", job_id)
    assert cli.done("job", "retry", job_id)["status"] == "delayed"


@pytest.mark.costly
def test_requeue_exhausted(populated: Cli) -> None:
    add_exhausted_job(populated, "m")
    assert populated.done("job", "retry", "-y", "--status", "exhausted", "--kind", "m") == {
        "retried": 1,
        "rejected": {},
    }
    assert [job["kind"] for job in populated.done("job", "list", "--status", "exhausted")["jobs"]] == ["l"]
    assert populated.done("job", "retry", "-y", "--status", "exhausted") == {"retried": 1, "rejected": {}}
    assert populated.done("job", "retry", "-y", "--status", "exhausted") == {"retried": 0, "rejected": {}}
    assert populated.queue.events().count("job.requeued") == 2


def test_requeue_failed(populated: Cli) -> None:
    worker = populated.queue.shampoo.client("w")
    failed = add_jobs(populated, 2, kind="m")
    for claim in worker.claim_many(2, kind="m"):
        worker.fail(claim)
    assert populated.done("job", "retry", "-y", "--status", "failed", "--kind", "m") == {"retried": 2, "rejected": {}}
    assert populated.done("job", "retry", "-y", "--status", "failed", "--kind", "m") == {"retried": 0, "rejected": {}}
    assert {claim.job_id for claim in worker.claim_many(9, kind="m")} == set(failed)


@pytest.mark.costly
def test_failures_are_listed_and_retried_by_cause(cli: Cli) -> None:
    add_jobs(cli, 3)
    worker = cli.queue.shampoo.client("w")
    for reason in ("HTTP 500 for 1", "HTTP 404 for 2", "HTTP 500 for 3"):
        worker.fail(worker.job_claim(), reason=reason)
    larger, smaller = cli.done("failures")["causes"]
    assert (larger["jobs"], larger["last_error"], smaller["jobs"]) == (2, "HTTP 500 for 3", 1)
    for command in ("failures", "job list"):
        assert "HTTP 404 for 2" in on_terminal(cli, *command.split(), columns=80)
    unconfirmed = cli.run("job", "retry", "--cause", larger["cause"])
    assert unconfirmed.status == 2 and "would retry 2 jobs" in unconfirmed.err
    assert cli.done("job", "retry", "--cause", larger["cause"], "--yes")["retried"] == 2
    assert cli.done("failures", "--all")["causes"] == [smaller]
    assert [cli.done("job", "retry", "--error", text, "--yes")["retried"] for text in ("500", "http 404")] == [0, 1]


def test_long_error_keeps_failures_in_a_table(cli: Cli) -> None:
    add_jobs(cli, 1)
    worker = cli.queue.shampoo.client("w")
    worker.fail(worker.job_claim(), reason="refused " * 20)
    (cause,) = cli.done("failures")["causes"]
    output = on_terminal(cli, "failures", env={"COLUMNS": "100"})
    assert f"{cause['cause']} 1 {cause['kind']} {cause['job_id']} refused" in " ".join(output.split())
    assert output.count("refused") == 20


def test_prompt_covers_only_the_jobs_that_it_counted(cli: Cli) -> None:
    add_jobs(cli, 2)
    with patch("shampoo_queue.cli.subcommands.jobs.actions.sys"):  # makes stdin look like a terminal
        declined = cli.run("job", "cancel", "--kind", "k", input=b"n\n")
        assert declined.status == 130 and "Cancel 2 jobs?" in declined.err
        with patch("click.confirm", lambda *_, **__: add_jobs(cli)):
            assert cli.done("job", "cancel", "--kind", "k")["cancelled"] == 2
    assert cli.done("job", "list", "--status", "queued")["count"] == 1


def test_run_now(cli: Cli) -> None:
    job_id = cli.queue.shampoo.client("c").enqueue(kind="k", project="p", delay_seconds=600).job_id
    cli.done("job", "run-now", job_id)
    assert cli.run("job", "run-now", job_id).error == "1 job_not_delayed"


@pytest.mark.costly
def test_run_now_by_filter_takes_delayed_jobs_only_by_their_status(cli: Cli) -> None:
    add_jobs(cli, 3)
    cli.queue.shampoo.client("c").enqueue(kind="k", project="p", delay_seconds=600)
    worker = cli.queue.shampoo.client("w")
    for reason in ("HTTP 500", "HTTP 404", "HTTP 500"):
        worker.release(worker.job_claim(), reason=reason, delay_seconds=600)
    larger, _ = cli.done("failures", "--status", "retrying")["causes"]
    assert (larger["jobs"], larger["retrying"]) == (2, 2)
    assert "would run 2 jobs now" in cli.run("job", "run-now", "--cause", larger["cause"]).err
    filters = (("--cause", larger["cause"]), ("--kind", "k"), ("--status", "delayed"))
    assert [cli.done("job", "run-now", "--yes", *each)["expedited"] for each in filters] == [2, 1, 1]


@pytest.mark.costly
def test_cancel_a_kind(populated: Cli) -> None:
    add_jobs(populated, 120, kind="k")
    assert populated.done("job", "cancel", "-y", "--kind", "k", "--project", "q", "--reason", "none") == {
        "cancelled": 0,
        "rejected": {},
    }
    assert populated.done("job", "cancel", "-y", "--kind", "k", "--reason", "spring clean") == {
        "cancelled": 132,
        "rejected": {},
    }
    data = populated.done("job", "list", "--kind", "k", "--limit", "200")["jobs"]
    assert {(job["status"], job["reason"]) for job in data} == {("failed", "spring clean")} and len(data) == 132
    assert {job["status"] for job in populated.done("job", "list", "--kind", "l")["jobs"]} == {"claimed", "exhausted"}
    failed = [event for event in populated.queue.shampoo.history(limit=1000) if event.event == "job.failed"]
    assert {event.actor for event in failed} == {"operator"} and len(failed) == 132


@pytest.mark.costly
def test_cancel_a_kind_includes_jobs_that_change_during_the_scan(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    conductor, worker = cli.queue.shampoo.client("c"), cli.queue.shampoo.client("w", holder="h")
    conductor.create_many([{"kind": "k", "project": "p"}] * 250)
    batches = Selection.chunks

    def claim_between_chunks(selection: Selection) -> Iterator[dict[str, int]]:
        for chunk in batches(selection):
            yield chunk
            if claim := worker.job_claim():
                worker.release(claim)

    monkeypatch.setattr(Selection, "chunks", claim_between_chunks)
    assert cli.done("job", "cancel", "-y", "--kind", "k", "--reason", "a bad batch") == {
        "cancelled": 250,
        "rejected": {},
    }


def test_bulk_rejections_are_counted_and_fail_the_command(cli: Cli) -> None:
    first, _ = add_jobs(cli, 2)
    batches = Selection.chunks

    def lose_race(selection: Selection) -> Iterator[dict[str, int]]:
        cli.queue.shampoo.ops.cancel(first, "another operator")
        return batches(selection)

    with patch.object(Selection, "chunks", lose_race):
        result = cli.run("job", "cancel", "-y", "--kind", "k", "--reason", "x")
    assert (result.status, result.json) == (1, {"cancelled": 1, "rejected": {"job_already_terminal": 1}})


@pytest.mark.costly
def test_repair_fails_the_remaining_dependents(cli: Cli) -> None:
    (parent,) = add_jobs(cli)
    cli.queue.shampoo.client("c").create_many([{"kind": "k", "project": "p", "after": [parent]}] * 150)
    ops = cli.queue.shampoo.ops
    ops.cancel(parent, "not needed")
    assert ops.jobs(status="blocked").entries
    cli.done("doctor", "--repair")
    assert not ops.jobs(status="blocked").entries


@pytest.mark.usefixtures("clock")
def test_explain_a_job(populated: Cli) -> None:
    job_id = populated.done("job", "list", "--status", "exhausted")["jobs"][0]["job_id"]
    data = populated.done("explain", job_id)
    assert (data["claimable"], data["reason"], data["attempts"]) == (False, "exhausted", limit("attempts"))
    claimed = populated.done("job", "list", "--status", "claimed", "--owner", "w")["jobs"][0]["job_id"]
    output = plain(on_terminal(populated, "explain", claimed))
    assert re.search(r"^until 20\S+Z, in 5 min$", output, re.MULTILINE) and re.search(r"held by +w \(host/1\)", output)
    queued = populated.done("job", "list", "--status", "queued")["jobs"][0]["job_id"]
    assert "with 11 ahead of it" in on_terminal(populated, "explain", queued)


@pytest.mark.usefixtures("clock")
def test_explain_a_claim(populated: Cli) -> None:
    data = populated.done("explain", "--claim", "w", "--kind", "l")
    assert (data["reason"], data["message"]) == ("all_leased", CLAIM_REASONS["all_leased"])
    assert populated.done("explain", "--claim", "w", "--holder", "h")["claimable"]
    populated.done("pause", "--holder", "h")
    assert populated.done("explain", "--claim", "w", "--holder", "h")["reason"] == "holder_drained"
    output = plain(on_terminal(populated, "explain", "--claim", "w", "--kind", "l"))
    assert re.search(r"^not claimable: all_leased$", output, re.MULTILINE)
    assert re.search(r"^p +l +0 +1 +all_leased +in 5 min$", output, re.MULTILINE)


def test_explain_describes_a_full_group(cli: Cli) -> None:
    client = cli.queue.shampoo.client("c")
    jobs = [client.enqueue(kind="k", project="p", group="g") for _ in range(2)]
    client.job_claim()
    text = plain(on_terminal(cli, "explain", jobs[1].job_id))
    assert "at the latest, unless renewed" in text and "claimable by" not in text
    assert "1 delayed, retrying or claimed" in plain(on_terminal(cli, "explain", "--claim", "c"))


def test_verify_labels_its_summary(cli: Cli) -> None:
    assert re.search(r"problems found +0", plain(on_terminal(cli, "doctor", "--history-only")))


def test_group_delay_is_displayed(cli: Cli) -> None:
    client = cli.queue.shampoo.client("c")
    job_id = client.enqueue(kind="k", project="p", group="g").job_id
    client.finish_many([JobOutcome(client.job_claim(kind="k"), "released", delay_seconds=60, group_delay_seconds=600)])
    until = cli.done("job", "show", job_id)["group_delayed_until"]
    assert until in plain(on_terminal(cli, "explain", job_id))
    assert "group_delay_ms" in plain(on_terminal(cli, "history", job_id))


def add_retrying_jobs(cli: Cli, *projects: str) -> None:
    """Leave one job in each project waiting for a retry."""
    client = cli.queue.principal("everywhere", *projects, conductor=True)
    for project in projects:
        client.job_create(kind="k", project=project)
        client.release(client.job_claim(), delay_seconds=600, error=AttemptError("Error", "declined"))


@pytest.mark.parametrize(
    ("projects", "own_project", "question"),
    [
        (["shop"], None, "Cancel 1 job?"),
        (["shop"], "shop", "Cancel 1 job?"),
        (["Shop"], "staging", "Cancel 1 job in 1 project (Shop)?"),
        (["shop", ""], None, "Cancel 2 jobs in 2 projects ((untagged), shop)?"),
        ([f"p{n:02}" for n in range(100)], None, "Cancel 100 jobs in 100 projects (p00, p01, p02, p03, p04, ...)?"),
    ],
)
def test_prompt_names_unexpected_projects(
    cli: Cli, projects: list[str], own_project: str | None, question: str
) -> None:
    add_retrying_jobs(cli, *projects)
    with patch("shampoo_queue.cli.subcommands.jobs.actions.sys"):  # makes stdin look like a terminal
        result = cli.run("job", "cancel", "--kind", "k", input=b"y\n", env={"SHAMPOO_PROJECT": own_project})
    assert question in result.err
    assert cli.done("job", "list", "--status", "retrying")["count"] == 0


@pytest.mark.parametrize(("action", "label"), [("retry", "retried"), ("cancel", "cancelled"), ("run-now", "expedited")])
def test_yes_does_not_reach_beyond_the_environments_project(cli: Cli, action: str, label: str) -> None:
    add_retrying_jobs(cli, "staging", "shop", "blog")
    if action == "retry":
        client = cli.queue.shampoo.client("everywhere")
        cli.done("job", "run-now", "--kind", "k", "--yes")
        while claim := client.job_claim():
            client.fail(claim)
    command = ("job", action, "--kind", "k", "--yes")
    staging = {"SHAMPOO_PROJECT": "staging"}
    history = cli.queue.shampoo.history()

    refused = cli.run(*command, env=staging)
    assert (refused.status, cli.queue.shampoo.history()) == (2, history)
    assert "--project staging" in refused.err and "unset SHAMPOO_PROJECT" in refused.err

    assert cli.done(*command, "--project", "staging", env=staging)[label] == 1
    assert cli.done(*command, "--project", "shop", env=staging)[label] == 1
    assert cli.done(*command, env={"SHAMPOO_PROJECT": "blog"})[label] == 1


def test_prioritize_one_job_or_those_that_match(cli: Cli) -> None:
    client = cli.queue.principal("boss", "p", conductor=True)
    running, first, second, other = (client.enqueue(kind=kind, project="p").job_id for kind in "kkkl")
    client.job_claim()
    assert cli.run("job", "prioritize", running, "--priority", "1").error == "1 job_not_waiting"
    for mistake in ([first], [first, "--priority", "101"], ["--priority", "1"], ["--kind", "k", "--priority", "1"]):
        assert cli.run("job", "prioritize", *mistake).status == 2
    assert cli.done("job", "prioritize", "--kind", "k", "--priority", "-5", "-y") == {"prioritized": 2, "rejected": {}}
    assert cli.done("job", "prioritize", second, "--priority", "5") == {"job_id": second, "priority": 5}
    assert [claim.job_id for claim in client.claim_many(3)] == [second, other, first]


def test_csv_has_every_matching_job_with_its_result_and_error(cli: Cli) -> None:
    client = cli.queue.principal("boss", "p", conductor=True)
    client.create_many({"kind": kind, "project": "p"} for kind in "k" * 120 + "l")
    done, failed = client.claim_many(2)
    client.complete(done, result={"é": "a,b"})
    client.fail(failed, reason='no "such"\nfile')
    rows = {row["job_id"]: row for row in read_csv(cli, "--all", "--kind", "k")}
    assert len(rows) == 120
    assert (json.loads(rows[done.job_id]["result"]), rows[done.job_id]["last_error"]) == ({"é": "a,b"}, "")
    assert (rows[failed.job_id]["status"], rows[failed.job_id]["last_error"]) == ("failed", 'no "such"\nfile')
    assert "only 50 jobs; use --all" in cli.run("job", "list", "--csv").err
    assert cli.run("job", "list", "--csv", "--kind", "none").out.startswith(b'\xef\xbb\xbf"job_id","status"')
    assert cli.run("job", "list", "--csv", "--status", "wrong").out == b""


@pytest.mark.parametrize(
    "text",
    [
        "=1+1",
        "+1",
        "-1+2",
        "-007",
        "-1e5",
        "-" + "9" * 16,
        "@SUM(A1)",
        " =1",
        "\t1",
        "\n=1",
        "\uff1d1",
        "007",
        "1e5",
        "9" * 16,
    ],
)
def test_csv_cells_stay_text(cli: Cli, text: str) -> None:
    client = cli.queue.principal("boss", "p", conductor=True)
    client.enqueue(kind="k", project="p")
    client.job_complete(job_id=client.job_claim().job_id, outcome="completed", result_ref=text)
    assert [row["result_ref"] for row in read_csv(cli)] == ["'" + text]


@pytest.mark.parametrize("number", [-5, -0.25, 7])
def test_csv_leaves_a_plain_number_as_it_is(cli: Cli, number: float) -> None:
    client = cli.queue.principal("boss", "p", conductor=True)
    client.enqueue(kind="k", project="p")
    client.complete(client.job_claim(), result=number)
    assert [row["result"] for row in read_csv(cli)] == [str(number)]


def read_csv(cli: Cli, *options: str) -> list[dict[str, str]]:
    return list(
        csv.DictReader(io.StringIO(cli.run("job", "list", "--csv", *options).out.decode("utf-8-sig"), newline=""))
    )


def test_send_and_retry_from_start(queue: Queue, cli: Cli) -> None:
    client = queue.principal("sender", "", conductor=True)
    job_id = client.enqueue(kind="k").job_id
    assert "must be JSON" in cli.run("job", "send", job_id, "approval", "yes").err
    assert not cli.done("job", "send", job_id, "approval", "-", input=b'\xef\xbb\xbf{"by": "ada"}\r\n')["duplicate"]
    cli.done("job", "send", job_id, "go", "null")
    for selection in ([job_id], [job_id, "--from-start"], ["--kind", "k", "--from-start", "--yes"]):
        client.send(job_id, "go")
        client.fail(client.job_claim())
        cli.done("job", "retry", *selection)
        kept = {} if "--from-start" in selection else {"approval": {"by": "ada"}, "go": None}
        assert client.call("job_load", {"job_id": job_id})["messages"] == kept
