"""Run the examples in docs/redis-cli.md, and handle other incidents with the commands in its table."""

import asyncio
import os
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from scripts.generate import ROOT
from shampoo_queue import AttemptError
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.worker import Job, Worker
from tests.project.docs.pages import find_section
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Cluster, Server, wait_until
from tests.support.waiting import ask

PAGE = "docs/redis-cli.md"


def find_examples(heading: str | None = None) -> list[tuple[str, str]]:
    """Return the commands and the expected output of each example in a section, or on the whole page."""
    return re.findall(r"```sh\n(.*?)```\n\n```text\n(.*?)```", find_section(PAGE, heading), re.DOTALL)


class Reader:
    """Follows the page, and knows only the IDs and fences that its commands have printed."""

    def __init__(self, port: int) -> None:
        self.not_run = find_examples()
        self.ids: dict[str, str] = {}
        self.port = port

    def run(self, *examples: tuple[str, str]) -> None:
        """Run examples of the page."""
        assert examples
        for commands, expected in examples:
            self.not_run.remove((commands, expected))
            self.check(commands, *expected.splitlines())

    def call(self, command: str, *expected: str) -> None:
        """Run a command of the page's table, which is given without its prefix and profile."""
        name, _, arguments = command.partition(" ")
        self.check(f"redis-cli FCALL shampoo_{name} 1 default {arguments}", *expected)

    def check(self, script: str, *expected: str) -> None:
        """Run a script. The expected lines must appear in order."""
        setup = f'redis-cli() {{ {require("redis-cli")} -c -p {self.port} "$@"; }}\n'
        shell = ["bash", "-euc", setup + script]
        output = subprocess.check_output(shell, env=os.environ | self.ids, text=True, timeout=60)
        lines = iter(output.splitlines())
        for line in expected:
            pattern = re.sub(r"\\\$([A-Z]+)", r"(?P<\1>[0-9a-f-]{36}|[0-9]+)", re.escape(line).replace("…", ".+"))
            match = next(filter(None, map(re.compile(pattern).fullmatch, lines)), None)
            assert match, f"{script}\ndid not print {line!r}:\n{output}"
            self.ids |= match.groupdict()


@contextmanager
def run_worker(queue: Queue) -> Iterator[None]:
    """Run a worker that hangs the first time that it gets order 17."""
    worker = Worker()
    hangs_on = {"order 17"}

    @worker.handles("delivery", concurrency=2)
    async def deliver(job: Job) -> None:
        if job.payload in hangs_on:
            hangs_on.clear()
            await asyncio.Event().wait()

    thread = threading.Thread(
        target=lambda: worker.run(queue.shampoo, principal="app", holder="host-1/4711", signals=False)
    )
    thread.start()
    try:
        wait_until(lambda: any(row["concurrency"] for row in queue.shampoo.ops.workers().workers), "a heartbeat")
        yield
    finally:
        worker.stop()
        thread.join()


def follow_incidents(queue: Queue, reader: Reader) -> None:
    client = queue.principal("app", "shop", conductor=True)

    def order(number: int) -> str:
        return client.job_create(kind="delivery", project="shop", payload=f"order {number}").job_id

    def wait_for(job_id: str, status: str) -> None:
        wait_until(lambda: client.job(job_id).status == status, f"the job is {status}")

    queue.shampoo.ops.limit_kind("delivery", 1)
    first, second = order(15), order(16)
    reader.run(*find_examples("Run a command"))
    warning = "warning: no worker serves this kind in this project"
    reader.run(*find_examples("Incident: a kind without a worker"))
    reader.call("status", "profile: running", "live workers: 0", "  oldest waiting: $WAITING due … ago")
    reader.call("explain $WAITING", "reason: claimable", warning)
    with run_worker(queue):
        wait_for(second, "completed")
        reader.call("job $WAITING", "status: completed")

        hung, behind = order(17), order(18)
        wait_for(hung, "claimed")
        *cancellation, retry = find_examples("Incident: a hung handler")
        reader.run(*cancellation)
        wait_for(behind, "completed")
        reader.run(retry)
        wait_for(hung, "completed")
    assert reader.ids == {"WAITING": first, "NEXT": behind, "HUNG": hung}


def follow_dead_executor_incident(queue: Queue, reader: Reader) -> None:
    client = queue.shampoo.client("app", holder="host-2/815")
    job_id = client.job_create(kind="build", project="shop").job_id
    client.job_claim(kind="build", lease_seconds=3600)
    reader.run(*find_examples("Incident: a dead executor"))
    client.release(client.job_claim(kind="build"), delay_seconds=3600)
    reader.call("run_now_kind build", "due now: 1")
    assert client.complete(client.job_claim(kind="build")).job_id == job_id


def follow_full_redis_incident(queue: Queue, reader: Reader, primary: Server) -> None:
    client = queue.shampoo.client("app")
    status, remedy = find_examples("Incident: a full Redis")
    primary.call("CONFIG", "SET", "maxmemory", 1)
    with pytest.raises(Unavailable, match="out of memory"):
        client.job_create(kind="build", project="shop")
    reader.run(status)
    with patch.object(reader, "port", primary.port):
        reader.run(remedy)
    client.job_create(kind="build", project="shop")
    client.complete(client.job_claim(kind="build"))


def follow_lane_incident(queue: Queue, reader: Reader) -> None:
    client = queue.shampoo.client("app")
    quorum_id = client.quorum_open("shop").quorum_id
    lane_id = client.lane_create(quorum_id=quorum_id, assignee_client_id="app", branch="search").lane_id
    client.lane_set_state(lane_id=lane_id, state="in_progress")
    client.lane_set_state(lane_id=lane_id, state="done")
    client.lane_review(lane_id=lane_id, decision="submit")
    job_id = client.job_create(kind="review", lane_id=lane_id).job_id
    client.fail(client.job_claim(), reason="the model is overloaded")
    reader.call("lanes done", "$LANE: project shop, state done, review pending, merge -, assignee app, branch search")
    reader.call(
        "lane $LANE",
        "review_state: pending",
        "newest jobs: 1 shown",
        "  $REVIEW review: failed, the model is overloaded",
    )
    assert (reader.ids["LANE"], reader.ids["REVIEW"]) == (lane_id, job_id)


def test_table_lists_every_command() -> None:
    commands = re.findall(r"usage = '(\w+)", (ROOT / "lua/cli/commands.lua").read_text("utf-8"))
    first_column = "".join(re.findall(r"^\|.*?\|", find_section(PAGE, "Commands"), re.MULTILINE))
    assert set(re.findall(r"`shampoo_(\w+)", first_column)) == {"help", *commands}


@pytest.mark.integration
@pytest.mark.parametrize("topology", [Server, Cluster])
def test_examples_print_the_documented_output(tmp_path: Path, topology: type[Server | Cluster]) -> None:
    with topology(require("redis-server"), tmp_path) as server, closing(open_queue(server.url, "default")) as queue:
        client = queue.principal("billing", "shop", conductor=True)
        nodes = server.nodes if isinstance(server, Cluster) else [server]
        entry = min(nodes, key=lambda node: node.call("DBSIZE"))  # in a cluster, one that must redirect
        reader = Reader(entry.port)
        follow_incidents(queue, reader)
        follow_dead_executor_incident(queue, reader)
        follow_full_redis_incident(queue, reader, max(nodes, key=lambda node: node.call("DBSIZE")))
        follow_lane_incident(queue, reader)

        client.job_create(kind="invoice", project="shop")
        error = AttemptError("TimeoutError", "no response", "Traceback (most recent call last):\n  ...")
        client.fail(client.job_claim(), error=error)
        reader.call("failures", "$FAILED invoice: TimeoutError: no response")
        reader.call("job $FAILED", "status: failed", "detail: Traceback (most recent call last):")
        reader.call("retry_kind invoice BY ada", "requeued: 1")
        (newest_events,) = re.findall(r"`(XREVRANGE .*?)`", find_section(PAGE, "Commands"))
        reader.check(f"redis-cli {newest_events}", "event", "job.failed", "entity", "$FAILED")
        reader.call("pause delivery", "delivery: paused")
        reader.call("resume delivery", "delivery: running")
        reader.call("pause_profile investigating", "profile: paused")
        reader.call("resume_profile", "profile: running")

        ask(client, kind="refund", project="shop", steps={"quote": {"amount": 40}})
        reader.call("waiting", "$ASKING refund: waits for approval since … ago")
        reader.call("job $ASKING", 'step quote: {"amount": 40}')
        reader.call("send $ASKING approval true BY ada", "$ASKING: sent")

        for node in nodes:
            node.call("ACL", "SETUSER", "default", "-fcall", "-function")
        client.job_claim()
        for node in nodes:
            node.call("SCRIPT", "FLUSH")
        reader.run(*find_examples("Without Functions"))
        assert reader.not_run == []
        events = [event.event for event in queue.shampoo.history(limit=1_000) if event["actor"] == "ada"]
        answer = ["job.message_sent", "job.expedited"]
        assert events == ["job.failed", "job.requeued", "job.released", "job.requeued", *answer, "kind.paused"]
        assert queue.problems() == []
