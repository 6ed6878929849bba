"""Under `shampoo work --exec`, the commands that create jobs and batches act for the claimed job."""

import json
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.cli import Cli, CliResult
from tests.support.http_server import RunningServer


class Command:
    """Runs `shampoo` with the environment of a job in the project ``acme``."""

    def __init__(self, cli: Cli) -> None:
        self.cli = cli
        self.client = cli.queue.shampoo.client("c")
        self.job_id = self.client.enqueue(kind="split", project="acme").job_id
        self.claim()

    def claim(self) -> None:
        self._claim = self.client.job_claim(kind="split")

    def crash(self) -> None:
        self.client.release(self._claim)
        self.claim()

    def retry(self) -> None:
        self.client.fail(self._claim)  # tells the queue that a cancelled run has stopped
        self.client.retry(self.job_id)
        self.claim()

    def run(self, line: str, input: bytes = b"", **env: str) -> CliResult:
        claim = {"SHAMPOO_JOB_ID": self.job_id, "SHAMPOO_JOB_FENCE": str(self._claim.fence)}
        return self.cli.run(*shlex.split(line), input=input, env=claim | env)

    def load(self, lines: str, options: str = "", **env: str) -> CliResult:
        return self.run(f"batch create --name pages --kind page {options} -", "\n".join(lines).encode(), **env)

    def list_payloads(self) -> list[Any]:
        return sorted(claim.payload for claim in self.client.claim_many(1_000, kind="page"))


@pytest.fixture(params=["direct", "http"])
def command(request: pytest.FixtureRequest, cli: Cli) -> Iterator[Command]:
    for project in ("acme", "default", ""):
        cli.queue.shampoo.registry.grant("c", project)
    if request.param == "direct":
        cli.env["SHAMPOO_PRINCIPAL"] = "c"
        yield Command(cli)
        return
    with RunningServer(cli.queue.engine.url) as server:
        cli.env |= {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": cli.queue.shampoo.registry.issue_token("c").token}
        yield Command(cli)


def test_next_run_loads_only_the_missing_lines_in_any_order(command: Command) -> None:
    lines = "aab" * 70
    stopped = command.load(lines[:150] + "\0")
    assert (stopped.status, "line 151" in stopped.err) == (2, True)
    for _ in range(2):
        command.crash()
        batch = command.load(lines[::-1]).json
        assert (batch["status"], batch["total"], batch["project"]) == ("running", 210, "acme")
    assert command.list_payloads() == sorted(lines)


@pytest.mark.costly
def test_run_with_other_lines_fails_its_job(command: Command) -> None:
    command.load("ab\0")
    command.crash()
    result = command.load("ac")
    assert (result.status, result.json["cancelled"], command.list_payloads()) == (1, True, [])
    assert "earlier run" in (command.client.job(command.job_id).reason or "")
    command.retry()
    assert command.load("ac").status == 65


@pytest.mark.costly
def test_load_continues_what_its_run_has_begun(command: Command) -> None:
    batch_id = command.run("call batch_create --name pages").json["batch_id"]
    follow_up = command.run(f"""call job_enqueue --kind combine --after '["{batch_id}"]'""").json["job_id"]
    assert (command.load("ab").json["status"], command.client.job(follow_up).status) == ("running", "blocked")


@pytest.mark.costly
def test_closed_batch_refuses_a_new_line(command: Command) -> None:
    command.load("ab")
    result = command.load("abc")
    assert (result.status, "line 3: its job has closed it" in result.err) == (65, True)
    assert command.list_payloads() == ["a", "b"]


@pytest.mark.costly
def test_retry_repeats_only_the_jobs_outside_a_batch(command: Command) -> None:
    for _ in range(2):
        command.crash()
        batch_id = command.run("call batch_create --name pages").json["batch_id"]
        command.run(f"call job_enqueue --kind page --payload a --batch-id {batch_id}")
        command.run(f"""call job_enqueue --kind page --payload b --after-any '["{batch_id}"]'""")
        command.run("call job_enqueue --kind page --payload c")
    assert command.run(f"call batch_close --batch-id {batch_id}").status == 0
    assert len(command.cli.queue.shampoo.ops.jobs(kind="page").entries) == 4
    assert command.list_payloads() == ["a", "c", "c"]


@pytest.mark.costly
@pytest.mark.parametrize("close", ["call batch_close --batch-id", "batch close"])
def test_close_that_cancels_the_batch_exits_with_an_error(command: Command, close: str) -> None:
    for payload in "ab":
        command.crash()
        batch_id = command.run("call batch_create --name pages").json["batch_id"]
        command.run(f"call job_enqueue --kind page --payload {payload} --batch-id {batch_id}")
    result = command.run(f"{close} {batch_id}")
    assert (result.status, "--from-start" in result.json["reason"]) == (1, True)


@pytest.mark.parametrize(
    ("options", "env", "project"),
    [
        ("", {}, "acme"),
        ("--project p", {}, "p"),
        ("--project ''", {}, ""),
        ("", {"SHAMPOO_PROJECT": "p"}, "p"),
        ("--lane-id LANE", {}, "p"),
    ],
)
def test_project_of_the_job_is_only_the_default(
    command: Command, options: str, env: dict[str, str], project: str
) -> None:
    client = command.client
    options = options.replace("LANE", client.lane_create(quorum_id=client.quorum_open("p").quorum_id).lane_id)
    job_id = command.run(f"call job_enqueue --kind k {options}", b"", **env).json["job_id"]
    assert (client.job(job_id).project, command.load("a", options, **env).json["project"]) == (project, project)


@pytest.mark.costly
def test_claim_is_left_out_if_the_caller_cannot_see_the_job(command: Command) -> None:
    command.job_id = command.cli.queue.principal("other", "x", conductor=True).enqueue(kind="k", project="x").job_id
    assert command.run("call job_enqueue --kind k --project p").status == 0
    assert len({command.load("a", "--project p").json["batch_id"] for _ in range(2)}) == 2
    missing_parent = command.run(f"""call job_enqueue --kind k --project p --after '["{command.job_id}"]'""")
    assert missing_parent.error == "1 job_not_found"


@pytest.mark.integration
def test_command_that_fails_after_its_batch_repeats_no_job(cli: Cli, tmp_path: Path) -> None:
    client = cli.queue.shampoo.client("c")
    job_id = client.enqueue(kind="split", project="p").job_id
    shampoo = shlex.join([sys.executable, "-m", "shampoo_queue.cli"])
    script = tmp_path / "split.sh"
    script.write_text(
        f"printf 'a\\na\\n' | {shampoo} batch create --url {cli.queue.engine.url} --as c --name pages --kind page -\n"
        'test "$SHAMPOO_JOB_ATTEMPT" = 2\n'
    )
    work = ["work", "--as", "c", "--kind", "split", "--exec", f"sh -e {script}", "--burst"]
    cli.process(*work)
    if client.job(job_id).status == "retrying":
        cli.queue.shampoo.ops.run_now(job_id)
        cli.process(*work)
    assert (client.job(job_id).status, client.job(job_id).attempts) == ("completed", 2)
    assert [(batch.project, batch.total) for batch in client.batches().batches] == [("p", 2)]


@pytest.mark.parametrize("close", ["batch close", "call batch_close --batch-id"])
def test_close_of_a_lost_command_changes_nothing(command: Command, close: str) -> None:
    batch_id = json.loads(command.run("call batch_create --name pages").out)["batch_id"]
    stale = str(command.client.job(command.job_id).fence)
    command.crash()
    refused = command.run(f"{close} {batch_id}", SHAMPOO_JOB_FENCE=stale)
    assert (refused.status, "lease" in refused.err, command.client.batch(batch_id).status) == (1, True, "open")
    assert (command.run(f"{close} {batch_id}").status, command.client.batch(batch_id).status) == (0, "completed")


@pytest.mark.costly
@pytest.mark.parametrize("command", ["direct"], indirect=True)
def test_doctor_advises_to_close_a_batch_only_once_its_filling_job_has_finished(command: Command) -> None:
    batch_id = command.run("call batch_create --name pages").json["batch_id"]
    command.client.defer(command._claim)  # as a deploy does
    advice = command.cli.run("doctor").err
    assert f"leave it open, because job {command.job_id}" in advice and "batch close" not in advice

    command.claim()
    command.client.complete(command._claim)
    assert f"shampoo batch close {batch_id}" in command.cli.run("doctor").err
    command.cli.done("settings", "keep_jobs=0")
    command.cli.done("prune")
    assert command.cli.run("job", "show", command.job_id).error == "1 job_not_found"
    assert f"shampoo batch close {batch_id}" in command.cli.run("doctor").err
