"""A command with credentials saves and waits, with `shampoo job save`, `load`, `receive` and `wait`."""

import os
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract import JobClaimResult
from tests.project.docs.pages import find_block
from tests.support.cli import PROGRAM, Cli, CliResult
from tests.support.http_server import RunningServer
from tests.support.programs import require
from tests.worker.helpers import Harness

WORK = ("work", "--as", "w", "--kind", "k", "--burst", "--concurrency", "1", "--exec")


@pytest.fixture(autouse=True)
def _use_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def enqueue(client: Client, **options: Any) -> str:
    return client.enqueue(kind="k", project="p", **options).job_id


def claim_job(harness: Harness) -> JobClaimResult:
    enqueue(harness.conductor)
    return harness.client.job_claim(kind="k")


def run_in(harness: Harness, claim: JobClaimResult, *arguments: str, stdin: bytes = b"") -> CliResult:
    variables = {"SHAMPOO_JOB_ID": claim.job_id, "SHAMPOO_JOB_FENCE": str(claim.fence)}
    return Cli(harness.queue).run("job", *arguments, "--as", "w", input=stdin, env=harness.env | variables)


def test_value_outlasts_its_run(harness: Harness) -> None:
    first = claim_job(harness)
    for arguments in (("row", "-1"), ("last", '"é"'), ("seen", "-"), ("nothing", "null")):
        saved = run_in(harness, first, "save", *arguments, stdin=b"\xef\xbb\xbf[1]\r\n")
        assert (saved.status, saved.out) == (0, b""), saved.err  # stdout would become part of the job's result
    harness.client.defer(first)
    second = harness.client.job_claim(kind="k")

    loads = [("row", "0"), ("last",), ("seen",), ("nothing", "5"), ("missing",), ("missing", "-2")]
    printed = [run_in(harness, second, "load", *arguments).out.decode() for arguments in loads]
    assert printed == ["-1\n", '"é"\n', "[1]\n", "null\n", "null\n", "-2\n"]
    for stale in (("save", "row", "7"), ("load", "row"), ("receive", "approval")):
        assert run_in(harness, first, *stale).err.startswith("lease_expired")


@pytest.mark.direct_only
def test_another_principal_is_told_to_use_the_workers(harness: Harness) -> None:
    enqueue(harness.conductor)
    claim = harness.conductor.job_claim(kind="k")
    for arguments in (("save", "row", "7"), ("load", "row"), ("receive", "approval")):
        refused = run_in(harness, claim, *arguments)
        assert refused.err.startswith("job_not_claimed") and "the worker's principal" in refused.err


def test_receive_keeps_the_lease_until_its_message_arrives(harness: Harness) -> None:
    claim = claim_job(harness)
    waiting = run_in(harness, claim, "receive", "approval")
    assert (waiting.status, waiting.out, harness.job(claim.job_id).status) == (75, b"", "claimed"), waiting.err
    harness.conductor.send(claim.job_id, "approval", False)
    received = run_in(harness, claim, "receive", "approval")
    assert (received.status, received.out) == (0, b"false\n")


@pytest.mark.direct_only
def test_bad_input_names_its_cure(harness: Harness) -> None:
    claim = claim_job(harness)
    for arguments in (("save", "name", "ada"), ("load", "name", "ada")):
        assert "with its quotes" in run_in(harness, claim, *arguments).err
    outside = Cli(harness.queue).run("job", "load", "row")
    assert outside.status == 2
    assert "shampoo work --exec" in outside.err


def format_receive(harness: Harness) -> str:
    return shlex.join([*PROGRAM, "--url", harness.queue.engine.url, "job", "receive", "approval", "--as", "w"])


@pytest.mark.costly
@pytest.mark.parametrize(
    "ending",
    ["exit 0", *(pytest.param(each, marks=pytest.mark.integration) for each in ("exit 1", "exit 65", "kill $$"))],
)
def test_run_that_goes_on_without_its_answer_fails_without_a_retry(harness: Harness, ending: str) -> None:
    job_id = enqueue(harness.conductor)
    command = f'if [ "$({format_receive(harness)})" = true ]; then echo published; else echo discarded; {ending}; fi'
    log = Cli(harness.queue).process(*WORK, command, env=harness.env).err
    job = harness.job(job_id)
    assert (job.status, job.attempts, [error.type for error in job.errors]) == ("failed", 1, ["CommandRefused"])
    assert ("discarded" in job.errors[0].detail) == (ending != "exit 0")
    assert "pass that status on" in str(job.reason)
    assert log.count("pass that status on") == 1


@pytest.mark.integration
@pytest.mark.parametrize("second", ["answer=$(RECEIVE)", '[ "$(RECEIVE)" = true ] || exit 0', "RECEIVE || exit 75"])
def test_one_answer_does_not_approve_a_second_question(harness: Harness, second: str) -> None:
    job_id = enqueue(harness.conductor)
    harness.conductor.send(job_id, "approval", True)
    command = f"answer=$(RECEIVE); echo trailer >> published; {second}; echo feature >> published"
    assert (
        Cli(harness.queue).run(*WORK, command.replace("RECEIVE", format_receive(harness)), env=harness.env).status == 0
    )
    job = harness.job(job_id)
    assert (job.status, job.attempts, Path("published").read_text()) == ("failed", 1, "trailer\n")
    assert "give each question its own name" in str(job.reason)


@pytest.mark.costly
@pytest.mark.second_run
def test_run_that_passes_on_status_75_waits_after_its_trap(harness: Harness) -> None:
    job_id = enqueue(harness.conductor, max_attempts=1, ttl_seconds=600)
    work = (*WORK, f"trap 'echo cleaned >> trap.log' EXIT; {format_receive(harness)}")
    log = Cli(harness.queue).process(*work, env=harness.env).err
    job = harness.job(job_id)
    assert (job.status, job.waiting_for, job.due_at, job.start_by) == ("delayed", "approval", None, None)
    assert (job.attempts, job.errors, job.result) == (0, [], None)
    assert f"job {job_id} waits for a message" in log
    assert "attempt 1" not in log
    assert Path("trap.log").read_text() == "cleaned\n"

    harness.conductor.send(job_id, "approval", {"by": "ada"})
    assert Cli(harness.queue).run(*work, env=harness.env).status == 0
    assert harness.conductor.result(job_id, timeout=0) == {"by": "ada"}


@pytest.mark.integration
@pytest.mark.direct_only
def test_run_that_gets_its_message_after_all_is_not_repeated(harness: Harness) -> None:
    job_id = enqueue(harness.conductor)
    send = shlex.join([*PROGRAM, "--url", harness.queue.engine.url, "job", "send", job_id, "approval", "true"])
    command = f"until {format_receive(harness)}; do {send} >&2; done"
    assert Cli(harness.queue).run(*WORK, command).status == 0
    assert harness.conductor.result(job_id, timeout=0) == "true"
    assert harness.events(job_id).count("claimed") == 1


def open_batch(harness: Harness, claim: JobClaimResult) -> str:
    """Give a claimed job a closed batch with one job of the kind `part`."""
    origin = {"from_job": claim.job_id, "fence": claim.fence}
    batch_id: str = harness.conductor.call("batch_create", {"name": "parts", **origin})["batch_id"]
    harness.conductor.call("job_enqueue", {"kind": "part", "batch_id": batch_id, **origin})
    harness.conductor.batch_close(batch_id)
    return batch_id


def end_part(harness: Harness, outcome: Literal["completed", "failed"] = "completed") -> None:
    harness.client.job_complete(job_id=harness.client.job_claim(kind="part").job_id, outcome=outcome)


def end_command(harness: Harness, claim: JobClaimResult, status: Literal[0, 75]) -> str:
    """Report a command's exit status as its worker does, and return the job's status."""
    harness.client.finish_many([JobOutcome(claim, "deferred" if status else "completed", unless_waiting=True)])
    return harness.job(claim.job_id).status


@pytest.mark.integration
def test_command_leaves_its_only_slot_to_the_batch_that_it_waits_for(harness: Harness) -> None:
    job_id = enqueue(harness.conductor, payload="whole", max_attempts=1)
    first = harness.client.job_claim(kind="k")
    batch_id = open_batch(harness, first)
    harness.client.defer(first)
    wait = shlex.join([*PROGRAM, "--url", harness.queue.engine.url, "job", "wait", batch_id, "--as", "w"])
    command = f'payload=$(cat); if [ "$payload" = whole ]; then {wait}; fi; echo "$payload" >> order'
    assert Cli(harness.queue).run(*WORK, command, "--kind", "part", env=harness.env).status == 0
    assert (harness.job(job_id).status, Path("order").read_text().split()) == ("completed", ["whole"])


def test_run_that_has_waited_for_its_batch_is_deferred_until_that_ends(harness: Harness) -> None:
    claim = claim_job(harness)
    batch_id = open_batch(harness, claim)
    waiting = run_in(harness, claim, "wait", batch_id)
    assert (waiting.status, waiting.out) == (75, b""), waiting.err
    assert end_command(harness, claim, 75) == "delayed"
    assert harness.job(claim.job_id).waiting_for_batch == batch_id

    end_part(harness)
    second = harness.client.job_claim(kind="k")
    assert (second.attempts, run_in(harness, second, "wait", batch_id).status) == (1, 0)
    assert end_command(harness, second, 0) == "completed"


@pytest.mark.parametrize(("asks_again", "status"), [(False, "queued"), (True, "completed")])
def test_batch_that_ends_during_the_run(harness: Harness, asks_again: bool, status: str) -> None:
    claim = claim_job(harness)
    batch_id = open_batch(harness, claim)
    assert run_in(harness, claim, "wait", batch_id).status == 75
    end_part(harness)
    if asks_again:
        assert run_in(harness, claim, "wait", batch_id).status == 0
    assert end_command(harness, claim, 0 if asks_again else 75) == status


def test_wait_takes_the_id_that_load_prints(harness: Harness) -> None:
    claim = claim_job(harness)
    batch_id = open_batch(harness, claim)
    run_in(harness, claim, "save", "batch", f'"{batch_id}"')
    assert run_in(harness, claim, "wait", run_in(harness, claim, "load", "batch").out.decode()).status == 75


def test_wait_fails_the_job_for_a_failed_or_foreign_batch(harness: Harness) -> None:
    claim = claim_job(harness)
    batch_id = open_batch(harness, claim)
    end_part(harness, "failed")
    failed = run_in(harness, claim, "wait", batch_id)
    assert (failed.status, "retry its jobs" in failed.err) == (65, True), failed.err
    foreign = run_in(harness, claim_job(harness), "wait", batch_id)
    assert (foreign.status, "has not opened that batch" in foreign.err) == (65, True), foreign.err


# Runs the real program. After the call that the file `kill-after` names, it kills the worker and the script.
KILLING_PROGRAM = f"""#!/bin/sh
{shlex.join(PROGRAM)} "$@" || exit
if [ "$1 $2" = "$(cat kill-after 2>/dev/null)" ]; then rm kill-after; kill -9 "$(cat worker.pid)" 0; fi
"""


@pytest.fixture
def guide_variables(harness: Harness, tmp_path: Path) -> Iterator[dict[str, str]]:
    """Write the guide's script and its files, and yield the variables that its worker needs."""
    require("jq")
    Path("translate.sh").write_text(find_block("docs/how-to/other-languages.md", "sh", title="translate.sh"))
    Path("shampoo").write_text(KILLING_PROGRAM)
    Path("shampoo").chmod(0o755)
    Path("price").write_text("3\n")
    Path("translate.token").write_text(harness.queue.shampoo.registry.issue_token(harness.conductor.principal).token)
    with RunningServer(harness.queue.engine.url) as server:
        yield {"QUEUE_URL": server.url, "PATH": f"{tmp_path}:{os.environ['PATH']}"}


def translate(harness: Harness, variables: dict[str, str]) -> int:
    """Run the script's worker until it is idle or killed, and return its exit status."""
    arguments = ("work", "--as", harness.conductor.principal, "--kind", "k", "--burst", "--exec", "bash translate.sh")
    with subprocess.Popen([*PROGRAM, *arguments], env=Cli(harness.queue).environment(variables)) as worker:
        Path("worker.pid").write_text(str(worker.pid))
    return worker.returncode


def count_words(harness: Harness) -> None:
    assert Cli(harness.queue).run("work", "--as", "w", "--kind", "count", "--burst", "--exec", "wc -w").status == 0


@pytest.mark.integration
@pytest.mark.second_run
@pytest.mark.direct_only
def test_script_of_the_guide_pays_the_approved_quote_under_a_kill(harness: Harness, guide_variables: Any) -> None:
    Path("book.txt").write_text("two words\n" * 120)  # over a page of results
    job_id = enqueue(harness.conductor, payload="book.txt")
    Path("kill-after").write_text("batch create")
    assert translate(harness, guide_variables) == -signal.SIGKILL
    harness.conductor.job_release(job_id=job_id)  # instead of waiting for its lease

    assert translate(harness, guide_variables) == 0
    (batch,) = harness.conductor.batches().batches
    assert (batch.total, harness.job(job_id).waiting_for_batch) == (120, batch.batch_id)
    count_words(harness)
    assert translate(harness, guide_variables) == 0
    assert harness.job(job_id).waiting_for == "approval"

    Path("price").write_text("300\n")
    harness.conductor.send(job_id, "approval", True)
    assert translate(harness, guide_variables) == 0
    assert harness.conductor.result(job_id, timeout=0) == "paid 720"


@pytest.mark.integration
@pytest.mark.direct_only
def test_script_of_the_guide_takes_neither_false_nor_an_error_for_approval(
    harness: Harness, guide_variables: Any
) -> None:
    Path("book.txt").write_text("word\n")
    job_id = enqueue(harness.conductor, payload="book.txt")
    harness.conductor.send(job_id, "approval", False)
    translate(harness, guide_variables)
    count_words(harness)
    translate(harness, guide_variables)
    assert harness.conductor.result(job_id, timeout=0) == "refused"

    locked_out = enqueue(harness.conductor, payload="book.txt")
    Path("translate.token").write_text("shp_revoked")
    translate(harness, guide_variables)
    job = harness.job(locked_out)
    assert (job.status, job.attempts, job.errors[0].type) == ("retrying", 1, "CommandFailed")
