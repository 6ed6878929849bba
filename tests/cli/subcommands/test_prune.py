"""`shampoo prune`: counts, and steps that cannot run."""

import pytest

from shampoo_queue.operations.manage.retention import Retention, Step
from shampoo_queue.storage.protocol import Operation
from tests.cli.helpers import add_jobs
from tests.support.cli import Cli
from tests.support.retention import profile_fields


def finish_jobs(cli: Cli, count: int) -> list[str]:
    job_ids, worker = add_jobs(cli, count), cli.queue.shampoo.client("w")
    while claim := worker.job_claim():
        worker.complete(claim)
    return job_ids


def stored_jobs(cli: Cli) -> set[str]:
    prefix = cli.queue.key("job", "")
    return {key.removeprefix(prefix) for key in cli.queue.snapshot() if key.startswith(prefix)}


def test_prune_runs_steps_until_the_limits_hold(cli: Cli) -> None:
    jobs = finish_jobs(cli, 250)
    cli.done("settings", "keep_jobs=2", "keep_history=4")
    events = cli.queue.command("XLEN", cli.queue.key("history"))
    report = cli.done("prune")
    trimmed = events - cli.queue.command("XLEN", cli.queue.key("history"))
    assert report == {"jobs": 248, "events": trimmed, "status": "done"}
    assert trimmed > 600
    assert stored_jobs(cli) == set(jobs[248:])
    assert cli.done("prune") == {"jobs": 0, "events": 0, "status": "done"}


def test_prune_ends_on_a_busy_queue(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    cli.done("settings", "keep_jobs=0")
    prune_step = Retention.prune_step
    arrivals = [3, 3, 3]

    def finish_jobs_first(retention: Retention) -> Operation[Step]:
        finish_jobs(cli, arrivals.pop())
        return prune_step(retention)

    monkeypatch.setattr(Retention, "prune_step", finish_jobs_first)
    assert cli.done("prune") == {"jobs": 3, "events": 0, "status": "done"}


@pytest.mark.costly
def test_prune_builds_a_listing_index_anew_that_is_out_of_step(cli: Cli) -> None:
    cli.queue.principal("boss", "a", conductor=True).create_many([{"kind": "k", "project": "a"}] * 500)
    cli.queue.command("HINCRBY", cli.queue.key("profile"), "listed", 1)
    assert cli.done("prune")["status"] == "done"
    assert profile_fields(cli.queue)["listed"] == "500"


def test_prune_fails_while_deletion_is_suspended(cli: Cli) -> None:
    finish_jobs(cli, 2)
    cli.done("settings", "keep_jobs=0")
    retention = Retention(cli.queue.shampoo.operator, cli.queue.profile)
    assert cli.queue.shampoo.execute(retention.acquire_lock("other", 60))
    result = cli.run("prune")
    assert (result.status, result.json) == (1, {"jobs": 0, "events": 0, "status": "suspended"})
    assert "shampoo doctor" in result.err
    cli.queue.shampoo.execute(retention.release_lock("other"))
    assert cli.done("prune")["jobs"] == 2


def test_prune_reports_a_failed_step(cli: Cli) -> None:
    index = cli.queue.key("finished", "failed")
    cli.queue.command("SET", index, "wrong type")
    result = cli.run("prune")
    assert (result.status, result.json["status"]) == (1, "failed")
    assert result.err.startswith("cannot prune: WRONGTYPE")
    cli.queue.command("DEL", index)
    assert cli.done("prune")["status"] == "done"
