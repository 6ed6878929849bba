"""Follow the guides that need several terminals, in a real shell and with default settings."""

import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from scripts.generate import ROOT
from tests.project.docs.pages import find_block, find_blocks, find_commands, find_printed, find_section
from tests.support.programs import require
from tests.support.servers import HOST, Server, free_port, is_listening, wait_until

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def _set_up_shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("SHAMPOO_URL", "embedded://./data")


def run(script: str) -> str:
    return subprocess.check_output(["bash", "-euc", script], text=True)


@contextmanager
def serve(script: str, port: int) -> Iterator[None]:
    """Run a script whose last line starts a server, with its output in server.log."""
    *setup, command = script.splitlines()
    with subprocess.Popen(["bash", "-euc", "\n".join([*setup, f"exec {command} > server.log"])]) as server:
        try:
            wait_until(lambda: is_listening(port), "the server listens", 90)
            yield
        finally:
            server.terminate()


def prepare_first_delivery(port: int) -> tuple[str, str]:
    """Save the webhook guide's receiver, and return the scripts that start it and send to it."""
    page = "docs/how-to/webhooks.md"
    Path("receiver.py").write_text(find_block(page, "python", title="receiver.py").replace("9000", str(port)))
    start_receiver, sender = find_blocks(page, "sh", heading="Send your first delivery")
    return start_receiver, sender.replace("9000", str(port))


def test_webhook_guide() -> None:
    page, port = "docs/how-to/webhooks.md", free_port()
    start_receiver, sender = prepare_first_delivery(port)
    receiver = find_block(page, "python", title="receiver.py")
    programs = [block.replace("9000", str(port)) for block in find_blocks(page, "python") if block != receiver]
    with serve(start_receiver, port):
        subprocess.run([sys.executable, "-c", "\n".join(programs)], check=True)
        run(sender)
    assert sorted(re.findall(r"order (\d+) shipped", Path("server.log").read_text())) == ["17", "18", "19", "20"]


def test_first_webhook_follows_the_tutorial_on_one_redis(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    start_receiver, sender = prepare_first_delivery(port)
    Path("tasks.py").write_text(find_block("docs/tutorial.md", "python", heading="Write a job"))
    with Server(require("redis-server"), tmp_path / "redis") as redis, serve(start_receiver, port):
        monkeypatch.setenv("SHAMPOO_URL", redis.url)
        subprocess.run([sys.executable, "-c", "import tasks; tasks.price.enqueue('tea')"], check=True)
        run(sender)
    assert Path("server.log").read_text() == "order 17 shipped\n"


def test_signing_guide() -> None:
    page, port = "docs/how-to/sign-webhooks.md", free_port()
    prepare_first_delivery(port)
    Path("hooks.py").write_text(find_block(page, "python", title="hooks.py"))
    with socket.socket() as old_address:  # never listens, so it refuses connections
        old_address.bind((HOST, 0))
        ports = {"9000": port, "9001": old_address.getsockname()[1]}
        start_receiver, send, change = (
            re.sub("900[01]", lambda match: str(ports[match[0]]), script)
            for script in find_blocks(page, "sh", heading="Watch a retry follow a change")
        )
        with serve(start_receiver, port):
            run(send)
            assert Path("server.log").read_text() == ""
            run(change)
    assert Path("server.log").read_text() == "order 22 shipped\n"


def test_readme_runs_twice_on_one_redis(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    core = find_block("README.md", "python", heading="The nine tools")
    tasks, caller = find_blocks("README.md", "python", heading="Run a job")
    (init,) = re.findall(r"`(shampoo init.*?)`", find_section("README.md", "The nine tools"))
    (work,) = re.findall(r"`(shampoo work.*?)`", find_section("README.md", "Run a job"))
    Path("core.py").write_text(core)
    Path("tasks.py").write_text(tasks)
    Path("caller.py").write_text(caller.replace("timeout=10", "timeout=90"))  # for a busy machine
    with Server(require("redis-server"), tmp_path / "redis") as redis:
        monkeypatch.setenv("SHAMPOO_URL", redis.url)
        for _ in range(2):
            assert run("python core.py") == find_printed(core)
            run(init)
            with subprocess.Popen(work.split()) as worker:
                try:
                    assert run("python caller.py") == find_printed(caller)
                finally:
                    worker.terminate()
        status, commands = (
            subprocess.check_output([require("redis-cli"), "-u", redis.url, *arguments], text=True)
            for arguments in find_commands("README.md", "redis-cli")
        )
    assert "greet in shop: 0 queued, 2 completed" in status
    assert {"explain", "retry", "cancel", "pause"} <= set(commands.split())


def test_readme_executor_in_another_language() -> None:
    require("npm")  # which comes with Node
    work = find_block("README.md", "sh", heading="Run an executor in another language")
    job_id = json.loads(run("shampoo call job_create --kind shout --payload hello"))["job_id"]
    run(f"{work.strip()} --burst")
    assert json.loads(run(f"shampoo call job_get --job-id {job_id}"))["result"] == '"HELLO"'


def test_readme_job_waits_for_its_approval() -> None:
    heading = "Resume a job, and wait for a person"
    Path("refunds.py").write_text(find_block("README.md", "python", heading=heading))
    quoted, _sent, paid = run(find_block("README.md", "sh", heading=heading)).splitlines()
    assert (quoted, paid) == ("quoting order 7", "paying 20")


def test_batch_guide() -> None:
    page = "docs/how-to/batches.md"
    Path("search.py").write_text(find_block(page, "python", title="search.py"))
    load, follow_up, watch, retry, find_open = find_blocks(page, "sh")
    batch_id = json.loads(run(load))["batch_id"]
    before, after = (run(script.replace("BATCH_ID", batch_id)) for script in (follow_up + watch, retry))
    assert json.loads(before.splitlines()[-1])["status"] == "failed" and "The index is ready" not in before
    assert json.loads(after.splitlines()[-1])["status"] == "completed" and "The index is ready" in after
    assert json.loads(run(find_open))["count"] == 0


def test_pipeline_of_the_batch_guide() -> None:
    page = "docs/how-to/batches.md"
    program = find_block(page, "python", title="documents.py")
    Path("documents.py").write_text(program)
    work, enqueue = re.findall(r"`((?:shampoo|python) .*?)`", find_section(page, "Split, process and combine"))
    with subprocess.Popen(work.split()) as worker:
        try:
            assert run(enqueue) == find_printed(program) == "[2, 4]\n"
        finally:
            worker.terminate()


def test_resume_guide() -> None:
    page = "docs/how-to/resume.md"
    Path("agent.py").write_text(find_block(page, "python", title="agent.py").replace("sleep(1)", "sleep(0.3)"))
    start, resume = find_blocks(page, "sh", heading="Deploy while it runs")
    enqueue, work = start.splitlines()
    variable = run(f'{enqueue}; echo "JOB_ID=$JOB_ID"')
    with subprocess.Popen(work.split(), stdout=subprocess.PIPE, text=True) as worker:
        assert worker.stdout
        before = worker.stdout.readline()
        worker.terminate()
        before += worker.stdout.read()
    after = run(variable + resume)
    assert "turn 4" not in before and re.findall(r"^turn (\d)$", before + after, re.MULTILINE) == list("01234")
    assert "waits for the message 'approval'" in after
    printed = run(variable + find_block(page, "sh", heading="Send the approval"))
    assert "approved 5 notes on tea" in printed and "turn" not in printed
