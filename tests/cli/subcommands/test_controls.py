"""The pause, resume, kind and settings commands."""

import re
from unittest.mock import patch

import pytest

from shampoo_queue.operations.jobs.workers import send_heartbeat
from tests.cli.helpers import add_jobs
from tests.support.cli import Cli, on_terminal, plain
from tests.support.queue import Clock


def test_kind_limit_commands(cli: Cli) -> None:
    assert cli.done("kind", "limit", "render", "2") == {"kind": "render", "limit": 2, "changed": True}
    assert not cli.done("kind", "limit", "render", "2")["changed"]
    assert cli.done("kind", "limit", "a b:%", "1")["changed"]
    assert cli.done("kind", "list") == {
        "kinds": [{"kind": "a b:%", "limit": 1, "rate": None}, {"kind": "render", "limit": 2, "rate": None}],
        "count": 2,
    }
    assert cli.done("kind", "unlimit", "render") == {"kind": "render", "changed": True}
    assert not cli.done("kind", "unlimit", "render")["changed"]
    assert [kind["kind"] for kind in cli.done("kind", "list")["kinds"]] == ["a b:%"]


@pytest.mark.costly
def test_rate_and_concurrency_limits_are_independent(cli: Cli) -> None:
    assert cli.run("kind", "limit", "k").status == 2
    assert cli.run("kind", "limit", "k", "2", "--per", "group").status == 2
    for command, expected in (
        ("limit k --rate 100/min", [(None, "100/m")]),
        ("limit k 2", [(2, "100/m")]),
        ("unlimit k --rate", [(2, None)]),
        ("limit k 3 --rate 5/10s", [(3, "5/10s")]),
        ("unlimit k --concurrency", [(None, "5/10s")]),
        ("limit k --rate 2/m --per project", [(None, "5/10s, 2/m per project")]),
        ("unlimit k --per kind", [(None, "2/m per project")]),
        ("limit k --rate 3/m --per group", [(None, "3/m per group")]),
        ("limit k --rate 9/s", [(None, "9/s, 3/m per group")]),
        ("unlimit k", []),
    ):
        assert cli.done("kind", *command.split())["changed"]
        assert [(row["limit"], row["rate"]) for row in cli.done("kind", "list")["kinds"]] == expected
        assert not re.search("None|null", on_terminal(cli, "kind", "list"))


def test_settings_are_changed_and_reset(cli: Cli) -> None:
    cli.done("settings", "keep_jobs=5", "keep_history=none")
    data = {row["name"]: row["value"] for row in cli.done("settings", "keep_jobs=")["settings"]}
    assert (data["keep_jobs"], data["keep_history"]) == (100_000, "none")
    assert (data["keep_failed"], data["keep_failed_seconds"]) == (10_000, 30 * 86_400)
    output = plain(on_terminal(cli, "settings", columns=60)).splitlines()
    assert output[0].split()[:2] == ["setting", "value"] and max(map(len, output)) <= 60
    assert any(line.startswith("payload_max") and "1,048,576" in line for line in output)


def test_project_settings_are_changed_and_reset(cli: Cli) -> None:
    for assignment, expected in (("max_jobs=5", 5), ("max_jobs=", "none")):
        settings = cli.done("settings", "--project", "p", assignment)["settings"]
        assert {row["name"]: row["value"] for row in settings}["max_jobs"] == expected


@pytest.mark.parametrize("target", ["kind", "project", "principal", "holder"])
def test_pause_and_resume_take_the_same_targets(cli: Cli, target: str) -> None:
    assert cli.done("pause", f"--{target}", "w") == {target: "w", "paused": True, "changed": True}
    assert cli.done("resume", f"--{target}", "w") == {target: "w", "paused": False, "changed": True}
    assert not cli.done("resume", f"--{target}", "w")["changed"]


def test_pause_releases_only_the_jobs_of_its_kind(cli: Cli) -> None:
    client = cli.queue.principal("ada", "shop", conductor=True)
    job_ids = [client.enqueue(kind=kind, project="shop").job_id for kind in ("a", "b")]
    client.claim_many(2)
    assert cli.done("pause", "--kind", "a", "--release")["released"] == 1
    assert [client.job(job_id).state for job_id in job_ids] == ["queued", "claimed"]


def test_pause_warns_about_a_kind_without_jobs(cli: Cli) -> None:
    add_jobs(cli)
    assert "no jobs of this kind" not in cli.run("pause", "--kind", "k").err
    mistyped = cli.run("pause", "--kind", "kk")
    assert mistyped.json["paused"] and "no jobs of this kind" in mistyped.err


def test_pause_and_resume_the_whole_profile(cli: Cli) -> None:
    assert cli.done("pause", "--whole-profile", "--reason", "upgrade")["changed"]
    assert "PAUSED, all writes are rejected: upgrade" in on_terminal(cli, "status")
    assert cli.done("resume", "--whole-profile") == {"profile": cli.queue.profile, "paused": False, "changed": True}


def test_status_lists_pauses(cli: Cli) -> None:
    cli.done("pause", "--kind", "k")
    cli.done("pause", "--project", "")
    assert re.search(r"paused kinds: k\npaused projects?: \(untagged\)", plain(on_terminal(cli, "status")))


def test_drain_does_not_wait_for_expired_leases_but_hands_them_back(cli: Cli, clock: Clock) -> None:
    add_jobs(cli)
    cli.done("call", "job_claim", "--as", "w", "--holder", "h", "--lease-seconds", "60")
    clock.advance(61)
    waited = cli.run("pause", "--holder", "h", "--wait")
    assert (waited.err, waited.json["still_held"], waited.json["expired"]) == ("", 0, 1)
    released = cli.done("pause", "--holder", "h", "--release")
    assert (released["released"], released["expired"]) == (1, 0)


def claim_as(cli: Cli, *holders: str) -> None:
    """Give each holder a job."""
    producer = cli.queue.principal("ada", "shop", conductor=True)
    for holder in holders:
        producer.job_create(kind="k", project="shop")
        cli.done("call", "job_claim", "--as", "ada", "--holder", holder)


def test_pause_refuses_the_name_of_a_worker_with_several_processes(cli: Cli) -> None:
    claim_as(cli, "box.a+41", "box.a+42", "box-a+43")
    result = cli.run("pause", "--holder", "box.a", "--release")
    assert (result.status, result.out) == (2, b"")
    assert "Pause each of them: box.a+41, box.a+42\n" in result.err
    assert [worker["running"] for worker in cli.queue.shampoo.ops.workers().workers] == [1, 1, 1]
    assert not cli.done("resume", "--holder", "box.a")["changed"]
    assert cli.done("pause", "--holder", "box.a+41")["changed"]


@pytest.mark.parametrize("holders", [("ci", "ci+gpu"), ("ci+gpu",), ("ci+4gpu",), ("ci", "ci+41")], ids=" ".join)
def test_pause_accepts_a_name_beside_a_longer_one(cli: Cli, holders: tuple[str, ...]) -> None:
    claim_as(cli, *holders)
    assert cli.done("pause", "--holder", "ci")["changed"]


def test_drain_wait_reports_the_lease_once(cli: Cli, clock: Clock) -> None:
    add_jobs(cli)
    claim = cli.done("call", "job_claim", "--as", "w", "--lease-seconds", "3")
    with patch("shampoo_queue.cli.subcommands.manage.controls.time", sleep=clock.advance, monotonic=lambda: 0):
        result = cli.run("pause", "--principal", "w", "--wait")
    (line,) = result.err.splitlines()
    assert line.startswith(f"waiting for 1 lease; the last expires at {claim['lease_until']}")
    assert result.json["still_held"] == 0


@pytest.mark.parametrize(
    ("command", "name"), [("pause --holder", "h"), ("pause --project", "shop"), ("kind limit --rate 1/s", "k")]
)
def test_mistyped_target_gets_a_warning(cli: Cli, command: str, name: str) -> None:
    cli.queue.principal("ada", "shop", conductor=True)
    cli.done("call", "job_create", "--as", "ada", "--kind", "k", "--project", "shop")
    cli.done("call", "job_claim", "--as", "ada", "--holder", "h")
    assert cli.run(*command.split(), name).err == ""
    mistyped = cli.run(*command.split(), "typo")
    assert mistyped.json["changed"] and "check its name" in mistyped.err


def test_who_shows_the_leases_beyond_a_workers_slots_as_waiting(cli: Cli) -> None:
    producer = cli.queue.principal("producer", "p", conductor=True)
    producer.create_many([{"kind": "k", "project": "p"}] * 5)
    producer.claim_many(5)
    producer.execute(send_heartbeat(producer.caller, "worker", ["k"], concurrency=2, running=2))
    assert "2/2 +3 waiting" in plain(on_terminal(cli, "who"))
