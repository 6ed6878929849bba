"""The commands that look: one JSON document for programs, tables for people, any size page by page."""

from __future__ import annotations

import json
import re
import uuid
from typing import Any

import pytest

from shampoo_queue.contract import limit
from shampoo_queue.operations.explain import CLAIM_REASONS
from tests.cli.conftest import cli  # noqa: F401
from tests.operations.queries.looks import spend
from tests.support.cli import Cli, on_terminal, plain

NOWHERE = str(uuid.UUID(int=0))


def lines(out: bytes) -> list[Any]:
    return [json.loads(line) for line in out.decode().splitlines()]


@pytest.fixture
def filled(cli: Cli) -> Cli:  # noqa: F811
    """Twelve queued jobs of kind ``k``, one claimed and one exhausted one of kind ``l``, in project ``p``."""
    conductor, worker = cli.queue.shampoo.client("c"), cli.queue.shampoo.client("w", holder="host/1")
    cli.queue.create(conductor, kind="l", project="p")
    spend(worker, "l", None)
    cli.queue.create(conductor, kind="l", project="p")
    assert worker.job_claim(kind="l")
    cli.queue.create(conductor, 12, project="p", payload="x")
    return cli


# Status, top, who -----------------------------------------------------------------------------------------------


def test_status_is_one_document(filled: Cli) -> None:
    found = filled.done("status")
    counted = {name: found["jobs"][name] for name in ("queued", "claimed", "exhausted", "delayed", "expired")}
    assert counted == {"queued": 12, "claimed": 1, "exhausted": 1, "delayed": 0, "expired": 0}
    assert [row["kind"] for row in found["kinds"]] == ["k", "l"]
    assert found["projects"] == [{"project": "p", "jobs": 14, "bytes": 12, "drained": False}]
    assert (found["partial"], found["profile"]) == (False, filled.queue.profile)
    assert found["engine"]["name"] == "valkey" and found["replication"]["role"] == "master"


def test_top_without_a_terminal_is_a_document_a_look(filled: Cli) -> None:
    ended = filled.process("top", "--count", "2", "--every", "0.2")
    assert ended.status == 0, ended.err
    first, second = lines(ended.out)
    assert first["jobs"] == second["jobs"] and first["now"] < second["now"]
    assert [(row["client_id"], row["holder"]) for row in second["holders"]] == [("w", "host/1")]


@pytest.mark.parametrize("line", ["top --count 0", "top --count x", "top --count 1 --every x", "job list --limit x"])
def test_a_number_is_a_number(cli: Cli, line: str) -> None:  # noqa: F811
    assert cli.run(*line.split()).error == "2 invalid_argument"


def test_top_ends_when_its_reader_leaves(filled: Cli) -> None:
    ended = filled.shell("shampoo top --every 0.2 | head -n 1 | grep -c exhausted; exit ${PIPESTATUS[0]}")
    assert (ended.status, ended.out, ended.err) == (0, b"1\n", "")


def test_who_tells_who_holds_what(filled: Cli) -> None:
    found = filled.done("who")
    (row,) = found["holders"]
    assert (row["client_id"], row["holder"], row["claimed"], row["expired"], row["kinds"]) == (
        "w",
        "host/1",
        1,
        0,
        ["l"],
    )
    assert (found["count"], found["more"]) == (1, False)
    assert row["earliest_lease_until"] > found["now"]


def test_people_see_tables(filled: Cli) -> None:
    filled.done("pause", "l")
    sent = on_terminal(filled, "top", "--count", "1", columns=120)
    shown = plain(sent)
    assert sent != shown
    assert re.search(r"^12 queued +0 delayed +1 claimed +0 expired +1 exhausted", shown, re.MULTILINE)
    assert re.search(r"^paused kinds: l *$", shown, re.MULTILINE)
    assert re.search(r"^k +█+ +12 ", shown, re.MULTILINE)
    assert re.search(r"^l .* paused *$", shown, re.MULTILINE)
    assert re.search(r"^w \(host/1\) +1 +0 +in 4 min", shown, re.MULTILINE)


def test_an_empty_profile_has_a_status(cli: Cli) -> None:  # noqa: F811
    found = cli.done("status")
    assert (found["kinds"], found["projects"], found["oldest_since"]) == ([], [], "")
    assert cli.done("who")["holders"] == []
    ascii_only = on_terminal(cli, "status", columns=40, env={"LC_ALL": "C", "PYTHONIOENCODING": "ascii"})
    assert "0 queued" in plain(ascii_only) and max(map(len, plain(ascii_only).splitlines())) <= 40


# Explain --------------------------------------------------------------------------------------------------------


def test_a_job_is_explained(filled: Cli) -> None:
    job_id = filled.done("job", "list", "--status", "exhausted")["jobs"][0]["job_id"]
    found = filled.done("explain", job_id)
    assert (found["claimable"], found["reason"], found["attempts"]) == (False, "exhausted", limit("attempts"))
    claimed = filled.done("job", "list", "--status", "claimed", "--owner", "w")["jobs"][0]["job_id"]
    shown = plain(on_terminal(filled, "explain", claimed))
    assert re.search(r"^until 20\S+Z, in 4 min \d+ s$", shown, re.MULTILINE) and "held by w (host/1)" in shown


def test_an_empty_claim_is_explained(filled: Cli) -> None:
    found = filled.done("explain", "--claim", "w", "--kind", "l")
    assert (found["reason"], found["message"]) == ("all_leased", CLAIM_REASONS["all_leased"])
    assert filled.done("explain", "--claim", "w", "--holder", "h")["claimable"]
    filled.done("drain", "--holder", "h")
    assert filled.done("explain", "--claim", "w", "--holder", "h")["reason"] == "holder_drained"
    shown = plain(on_terminal(filled, "explain", "--claim", "w", "--kind", "l"))
    assert re.search(r"^not claimable: all_leased$", shown, re.MULTILINE)
    assert re.search(r"^p +l +0 +1 +all_leased +([A-Z]\w\w \d\d )?\d\d:\d\d(:\d\d)?$", shown, re.MULTILINE)


@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("explain", 2),
        (f"explain {NOWHERE} --claim w", 2),
        (f"explain {NOWHERE} --kind k", 2),
        (f"explain {NOWHERE}", 1),
        ("job requeue", 2),
        (f"job requeue {NOWHERE} --exhausted", 2),
        (f"job requeue {NOWHERE} --kind k", 2),
        ("job cancel --reason x", 2),
        (f"job cancel {NOWHERE} --kind k --reason x", 2),
        (f"job cancel {NOWHERE} --project p --reason x", 2),
        ("history --after 1 --since 1h", 2),
        ("history --since yesterday", 2),
        ("job list --status tired", 2),
        ("job list --cursor x", 2),
        ("job list --all --limit 5", 2),
        ("lane list --state tired", 2),
        (f"lane show {NOWHERE}", 1),
    ],
)
def test_what_makes_no_sense_is_refused(cli: Cli, line: str, status: int) -> None:  # noqa: F811
    before = cli.queue.contents()
    ended = cli.run(*line.split())
    assert (ended.status, ended.out) == (status, b""), ended.err
    assert cli.queue.contents() == before


# Lists ----------------------------------------------------------------------------------------------------------


def test_jobs_are_listed_filtered_and_paged(filled: Cli) -> None:
    whole = filled.done("job", "list")
    assert (whole["count"], len(whole["jobs"]), whole["cursor"]) == (14, 14, "")
    assert [job["kind"] for job in filled.done("job", "list", "--kind", "l")["jobs"]] == ["l", "l"]
    assert filled.done("job", "list", "--project", "")["jobs"] == []
    found, cursor = [], "-"
    while cursor:
        page = filled.done("job", "list", "--limit", "5", *(["--cursor", cursor] if cursor != "-" else []))
        found += page["jobs"]
        cursor = page["cursor"]
    assert found == whole["jobs"]
    assert lines(filled.run("job", "list", "--all").out) == whole["jobs"]
    shown = plain(on_terminal(filled, "job", "list", "--limit", "3", columns=120))
    assert shown.splitlines()[-1] == "3 jobs"
    assert shown.count(" queued ") == 3


def test_lanes_are_listed_and_shown(cli: Cli) -> None:  # noqa: F811
    quorum_id = cli.queue.shampoo.registry.open_quorum("p")
    conductor = cli.queue.shampoo.client("c")
    lanes = [conductor.lane_create(quorum_id=quorum_id).lane_id for _ in range(3)]
    conductor.lane_set_state(lane_id=lanes[1], state="cancelled")
    found = cli.done("lane", "list")
    assert [lane["lane_id"] for lane in found["lanes"]] == lanes[::-1]
    assert [lane["lane_id"] for lane in cli.done("lane", "list", "--state", "cancelled")["lanes"]] == [lanes[1]]
    assert cli.done("lane", "list", "--quorum-id", quorum_id, "--project", "q")["lanes"] == []
    shown = cli.done("lane", "show", lanes[1], "--history")
    assert (shown["lane_id"], shown["state"]) == (lanes[1], "cancelled")
    assert [event["event"] for event in shown["history"]] == ["lane.created", "lane.state_changed"]


def test_a_job_is_shown_with_its_history(filled: Cli) -> None:
    job_id = filled.done("job", "list", "--status", "claimed", "--owner", "w")["jobs"][0]["job_id"]
    shown = filled.done("job", "show", job_id, "--history")
    assert [event["event"] for event in shown["history"]] == ["job.created", "job.claimed"]
    assert "history" not in filled.done("job", "show", job_id)
    people = plain(on_terminal(filled, "job", "show", job_id, "--history", columns=200))
    assert re.search(r"^status +claimed *$", people, re.MULTILINE) and "job.claimed" in people


def test_history_since_an_instant(filled: Cli) -> None:
    events = filled.done("history", "--limit", "1000")["events"]
    assert filled.done("history", "--since", "1h", "--limit", "1000")["events"] == events
    assert filled.done("history", "--since", "2999-01-01")["events"] == []
    middle = events[len(events) // 2]["at"]
    later = filled.done("history", "--since", middle, "--limit", "1000")["events"]
    assert later == [event for event in events if event["at"] >= middle]
    followed = filled.run("history", "--since", middle, "--follow", "--limit", str(len(later)))
    assert lines(followed.out) == later


# In bulk --------------------------------------------------------------------------------------------------------


def test_exhausted_jobs_are_queued_again_in_bulk(filled: Cli) -> None:
    worker = filled.queue.shampoo.client("w")
    filled.queue.create(filled.queue.shampoo.client("c"), kind="m", project="p")
    spend(worker, "m", None)
    assert filled.done("job", "requeue", "--exhausted", "--kind", "m") == {"requeued": 1, "refused": {}}
    assert [job["kind"] for job in filled.done("job", "list", "--status", "exhausted")["jobs"]] == ["l"]
    assert filled.done("job", "requeue", "--exhausted") == {"requeued": 1, "refused": {}}
    assert filled.done("job", "requeue", "--exhausted") == {"requeued": 0, "refused": {}}
    assert filled.queue.events().count("job.requeued") == 2


def test_failed_jobs_are_queued_again_in_bulk(filled: Cli) -> None:
    worker = filled.queue.shampoo.client("w")
    failed = filled.queue.create(filled.queue.shampoo.client("c"), 2, kind="m", project="p")
    for claim in worker.claim_many(2, kind="m"):
        worker.fail(claim)
    assert filled.done("job", "requeue", "--failed", "--kind", "m") == {"requeued": 2, "refused": {}}
    assert filled.done("job", "requeue", "--failed", "--kind", "m") == {"requeued": 0, "refused": {}}
    assert {claim.job_id for claim in worker.claim_many(9, kind="m")} == set(failed)


def test_a_kind_is_cancelled_in_bulk(filled: Cli) -> None:
    filled.queue.create(filled.queue.shampoo.client("c"), 120, kind="k", project="p")
    assert filled.done("job", "cancel", "--kind", "k", "--project", "q", "--reason", "none") == {
        "cancelled": 0,
        "refused": {},
    }
    assert filled.done("job", "cancel", "--kind", "k", "--reason", "spring clean") == {"cancelled": 132, "refused": {}}
    found = filled.done("job", "list", "--kind", "k", "--limit", "200")["jobs"]
    assert {(job["status"], job["reason"]) for job in found} == {("failed", "spring clean")} and len(found) == 132
    assert {job["status"] for job in filled.done("job", "list", "--kind", "l")["jobs"]} == {"claimed", "exhausted"}
    failed = [event for event in filled.queue.shampoo.history(limit=1000) if event.event == "job.failed"]
    assert {event.actor for event in failed} == {"operator"} and len(failed) == 132
