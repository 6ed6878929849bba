"""Finding the jobs that wait for a message, reading their question, and answering it."""

import re
import shlex

import pytest

from shampoo_queue import Client
from tests.engine.batches.helpers import fill, finish, follow, statuses
from tests.support.cli import Cli, on_terminal, plain
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue
from tests.support.waiting import ask


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


def test_waiting_jobs_are_listed_with_their_message_and_age(cli: Cli, boss: Client, clock: Clock) -> None:
    def list_ids(*options: str) -> list[str]:
        return [job["job_id"] for job in cli.done("job", "list", *options)["jobs"]]

    first = ask(boss)
    clock.advance(7_200)
    second = ask(boss, "finance")
    boss.enqueue(kind="k", project="p", delay_seconds=60)
    assert list_ids("--waiting") == list_ids("--waiting", "--kind", "k") == [first, second]
    assert list_ids("--waiting", "finance") == [second]
    assert cli.run("job", "list", "--waiting", "").error == "2 invalid_argument"
    assert b'"finance"' in cli.run("job", "list", "--waiting", "--csv").out
    assert re.search("has waited 2 h.* for approval", plain(on_terminal(cli, "job", "list", "--waiting")))
    assert "2 waiting for a message" in plain(on_terminal(cli, "status"))
    for command in (["job", "list", "--waiting"], ["job", "show", first], ["explain", first]):
        assert not re.search(r"\bdue\b|due.at|until", plain(on_terminal(cli, *command)))


def test_history_shows_no_delay_for_a_wait_without_an_end(cli: Cli, boss: Client) -> None:
    job_id = ask(boss)
    shown = plain(on_terminal(cli, "history", job_id))
    assert "claimed -> queued" in shown
    assert "delay_ms" not in shown
    boss.send(job_id, "approval", True)
    boss.call("job_defer", {"job_id": job_id, "fence": boss.job_claim().fence, "delay_seconds": 60})
    assert re.findall(r"delay_ms\s+([0-9]+)", plain(on_terminal(cli, "history", job_id))) == ["60000"]


def test_job_show_prints_each_entry_whole_and_masked(cli: Cli, boss: Client) -> None:
    steps = {"quote": {"why": "\x1b" + "x" * 5_000, "amount": 4711}, "model": {"shampoo:error": ["OSError", "down"]}}
    job_id = ask(boss, steps=steps, values={"account": {"api_key": "hunter2hunter2"}})
    boss.send(job_id, "a note", False)
    saved = cli.done("job", "show", job_id)["saved"]
    names = [("step", "quote"), ("failed step", "model"), ("value", "account"), ("message", "a note")]
    assert [(entry["type"], entry["name"]) for entry in saved] == names
    assert [entry["text"] for entry in saved[1:]] == ["OSError: down", '{"api_key": "***"}', "false"]
    assert "x" * 5_000 + '", "amount": 4711}' in plain(on_terminal(cli, "job", "show", job_id))


def test_result_that_looks_like_a_stored_error_is_no_failed_step(cli: Cli, boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    step = {"name": "model", "value": {"shampoo:error": ["OSError", "down"]}, "step": True}
    boss.call("job_save", {"job_id": job_id, "fence": boss.job_claim().fence, **step})
    assert [entry["type"] for entry in cli.done("job", "show", job_id)["saved"]] == ["step"]


def test_send_needs_a_value_and_points_out_another_name(cli: Cli, boss: Client) -> None:
    job_id = ask(boss)
    for value in ([], [""]):
        refused = cli.run("job", "send", job_id, "approval", *value)
        assert refused.status == 2 and "JSON" in refused.err
    assert boss.job(job_id).messages == []
    assert "still waits for another message: 'approval'" in cli.run("job", "send", job_id, "aproval", "true").err
    assert cli.run("job", "send", job_id, "approval", "null").err == ""


@pytest.mark.parametrize("remote", [False, True])
def test_send_can_name_the_version_that_it_answers(queue: Queue, cli: Cli, boss: Client, remote: bool) -> None:
    job_id = ask(boss)
    seen = cli.done("job", "show", job_id)["last_event"]
    queue.shampoo.ops.run_now(job_id)
    send = ("job", "send", job_id, "approval", "true", "--last-event")
    with RunningServer(queue.engine.url) as server:
        token = queue.shampoo.registry.issue_token("boss").token
        env = {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": token} if remote else {}
        assert cli.run(*send, str(seen), env=env).error == "1 job_changed"
        assert not cli.done(*send, str(boss.job(job_id).last_event), env=env)["duplicate"]


@pytest.mark.parametrize("parent", ["job", "batch"])
def test_advice_for_a_failed_parent_runs_the_whole_pipeline(cli: Cli, boss: Client, parent: str) -> None:
    batch_id, (page,) = fill(boss, 1)
    combine = follow(boss, after=[page if parent == "job" else batch_id])
    publish = follow(boss, after=[combine])
    finish(boss, "failed")
    (command,) = re.findall("`shampoo (.*?)`", cli.done("explain", publish)["message"])
    cli.done(*shlex.split(command), "--yes")
    assert statuses(boss, page, combine, publish) == ["queued", "blocked", "blocked"]
