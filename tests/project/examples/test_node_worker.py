"""examples/worker.mjs against a real server, while its processes are killed, frozen and stopped."""

import signal
import subprocess
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from scripts.generate import ROOT
from shampoo_queue import Client
from shampoo_queue.contract import limit
from tests.project.docs.pages import find_block
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import HOST, wait_until
from tests.system.interop import clients

pytestmark = pytest.mark.integration

TIMEOUT = 60
WORK = "await sleep(seconds * 1000, undefined, { signal });"  # what the example's handler does


class NodeWorker:
    def __init__(self, port: int, token: str, log: Path, lease_seconds: int, work: str) -> None:
        settings = {"SHAMPOO_URL": f"http://{HOST}:{port}", "SHAMPOO_TOKEN": token}
        settings |= {"LEASE_SECONDS": str(lease_seconds), "GRACE_SECONDS": "0.1"}
        self._log = log
        source = (ROOT / "examples/worker.mjs").read_text("utf-8")
        assert WORK in source
        if "graceOver" in work:
            source = source.replace("function handle(payload, signal, job)", "function handle(payload)")
        program = log.with_suffix(".mjs")
        program.write_text(source.replace(WORK, work), "utf-8")
        with log.open("w") as file:
            self.process = subprocess.Popen([clients.node(), program], env=settings, stderr=file)

    def await_line(self, text: str) -> None:
        wait_until(lambda: text in self._log.read_text(), f"the worker logs {text!r}", TIMEOUT)


Start = Callable[..., NodeWorker]


@pytest.fixture
def client(queue: Queue) -> Client:
    return queue.principal("app", "", conductor=True)


@pytest.fixture
def start(queue: Queue, tmp_path: Path) -> Iterator[Start]:
    """A function that starts a worker. All share one token, so only the fence tells them apart."""
    queue.principal("node", "", conductor=True)
    token = queue.shampoo.registry.issue_token("node").token

    def start_worker(lease_seconds: int = 3, work: str = WORK) -> NodeWorker:
        worker = NodeWorker(server.port, token, tmp_path / f"{uuid.uuid4()}.log", lease_seconds, work)
        stack.callback(worker.process.wait)
        stack.callback(worker.process.kill)
        return worker

    with RunningServer(queue.engine.url) as server, ExitStack() as stack:
        yield start_worker


def greet(client: Client, seconds: float) -> str:
    return client.enqueue(kind="greet", payload={"name": "Ada", "seconds": seconds}).job_id


def test_every_job_ends_once_while_workers_are_killed_and_frozen(queue: Queue, client: Client, start: Start) -> None:
    job_ids = []
    victims = []
    for fault in (signal.SIGSTOP, signal.SIGKILL):
        victims.append(start())
        job_ids.append(greet(client, seconds=4))  # longer than the lease
        victims[-1].await_line("started")
        victims[-1].process.send_signal(fault)
    successors = [start(), start()]
    wait_until(lambda: client.job(job_ids[0]).attempts > 1, "the frozen worker's job is claimed again", TIMEOUT)
    victims[0].process.send_signal(signal.SIGCONT)
    victims[0].await_line(f"job {job_ids[0]} lost")
    job_ids += [greet(client, seconds=0) for _ in range(20)]

    for job_id in job_ids:
        assert client.result(job_id, timeout=TIMEOUT) == {"greeting": "Hello, Ada"}
        assert queue.events(job_id).count("job.completed") == 1
    assert [worker.process.poll() for worker in successors] == [None, None]


def test_outcome_is_resent_after_an_outage(queue: Queue, client: Client, start: Start) -> None:
    job_id = greet(client, seconds=1)
    worker = start(lease_seconds=60)
    worker.await_line("started")
    queue.shampoo.ops.pause_profile()
    worker.await_line("job_finish got status 503")
    queue.shampoo.ops.resume_profile()

    job = client.wait(job_id, timeout=TIMEOUT)
    assert (job.status, job.attempts) == ("completed", 1)


def test_error_is_retried_later_and_fails_the_last_attempt(queue: Queue, client: Client, start: Start) -> None:
    job_id = client.enqueue(kind="greet", payload={}, max_attempts=2).job_id
    start(lease_seconds=60).await_line("released")
    assert client.job(job_id).errors[0].type == "TypeError"
    (release,) = (event for event in queue.shampoo.history() if event["event"] == "job.released")
    assert release["delay_ms"] == 5_000

    assert client.wait(job_id, timeout=TIMEOUT).status == "failed"


def test_result_that_is_too_large_fails_the_job(client: Client, start: Start) -> None:
    job_id = client.enqueue(kind="greet", payload={"name": "x" * (limit("payload") - 11)}).job_id
    start(lease_seconds=60)

    job = client.wait(job_id, timeout=TIMEOUT)
    assert job.status == "failed" and "result" in job.errors[0].message


def test_cancellation_stops_the_handler(client: Client, start: Start) -> None:
    cancelled = greet(client, seconds=600)
    start().await_line("started")
    client.cancel(cancelled)

    assert client.wait(greet(client, seconds=0), timeout=TIMEOUT).status == "completed"
    assert not client.job(cancelled).stopping_until


def await_question(client: Client, job_id: str) -> None:
    wait_until(lambda: client.job(job_id).waiting_for == "approval", "the job asks for an approval", TIMEOUT)


def test_fan_out_that_is_killed_halfway_creates_each_job_once(client: Client, start: Start) -> None:
    names = [f"guest {number % 100}" for number in range(120)]  # over a page of results, and some are equal
    job_id = client.enqueue(kind="greet", payload={"name": "all", "guests": names}).job_id
    work = """const { guests } = JSON.parse(payload);
      if (guests) return greetAll(guests, job);"""
    killing = """const { guests } = JSON.parse(payload);
      await job.batch("greetings", (function* () {
        yield* guests.slice(0, 60).map((name) => ({ kind: KIND, payload: { name } }));
        process.kill(process.pid, "SIGKILL");
      })());"""
    assert start(work=killing).process.wait(TIMEOUT) == -signal.SIGKILL
    assert [(batch.status, batch.total) for batch in client.batches().batches] == [("open", 60)]

    start(lease_seconds=60, work=work)
    await_question(client, job_id)
    client.send(job_id, "approval", True)
    assert client.result(job_id, timeout=TIMEOUT) == [{"greeting": f"Hello, {name}"} for name in names]
    assert [(batch.status, batch.total) for batch in client.batches().batches] == [("completed", 120)]


def test_refusal_is_no_approval(client: Client, start: Start) -> None:
    job_id = client.enqueue(kind="greet", payload={"names": ["Ada"]}, max_attempts=1).job_id
    start(lease_seconds=60)
    await_question(client, job_id)
    client.send(job_id, "approval", False)
    assert client.result(job_id, timeout=TIMEOUT) == "rejected"


def test_handler_that_catches_its_wait_still_waits(client: Client, start: Start) -> None:
    job_id = greet(client, seconds=0)
    start(lease_seconds=60, work='await job.receive("approval").catch(() => {});')
    await_question(client, job_id)
    assert client.job(job_id).attempts == 0


def test_one_answer_does_not_approve_a_second_question(client: Client, start: Start) -> None:
    job_id = greet(client, seconds=0)
    client.send(job_id, "approval", True)
    start(lease_seconds=60, work='await job.receive("approval"); await job.receive("approval").catch(() => {});')
    job = client.wait(job_id, timeout=TIMEOUT)
    assert (job.status, job.attempts) == ("failed", 1)
    assert job.errors[0].message.endswith("give each question its own name")


@pytest.mark.second_run
def test_guide_pays_the_quote_that_was_approved(client: Client, start: Start) -> None:
    functions = """const fetchQuote = async () => (globalThis.quote = globalThis.quote ? 4000 : 40);
      let paid; const pay = async (quote) => (paid = quote);"""
    job_id = greet(client, seconds=0)
    start(lease_seconds=60, work=functions + find_block("docs/how-to/other-languages.md", "js") + "return paid;")
    await_question(client, job_id)
    client.send(job_id, "approval", True)
    assert client.result(job_id, timeout=TIMEOUT) == 40


def test_failed_batch_fails_the_job_that_waits_for_it(client: Client, start: Start) -> None:
    job_id = client.enqueue(kind="greet", payload={"name": "all"}, max_attempts=1).job_id
    start(
        lease_seconds=60, work='await job.wait(await job.batch("b", [{ kind: KIND, payload: {}, max_attempts: 1 }]));'
    )
    job = client.wait(job_id, timeout=TIMEOUT)
    assert job.status == "failed"
    assert job.errors[0].message.endswith("has failed")


@pytest.mark.parametrize(
    ("work", "max_attempts", "expected"),
    [
        (WORK, 5, ("queued", 0)),
        (WORK, 1, ("failed", 1)),
        ("while (!signal.aborted) await sleep(10);", 5, ("queued", 0)),
        ("await new Promise((resolve) => (signal.onabort = resolve));", 5, ("queued", 0)),
        ("await sleep(600_000, undefined, { signal }).catch(() => {});", 5, ("queued", 0)),
        ("const any = AbortSignal.any([signal]); while (!any.aborted) await sleep(10);", 5, ("queued", 0)),
        ("while (!graceOver.signal.aborted) await sleep(10);", 5, ("completed", 1)),
    ],
    ids=["throws", "only attempt", "polls", "listens", "swallows", "combines", "takes no signal"],
)
def test_shutdown(client: Client, start: Start, work: str, max_attempts: int, expected: tuple[str, int]) -> None:
    job_id = client.enqueue(kind="greet", payload={"name": "Ada", "seconds": 600}, max_attempts=max_attempts).job_id
    worker = start(lease_seconds=60, work=work)
    worker.await_line("started")
    worker.process.terminate()

    assert worker.process.wait(TIMEOUT) == 0
    assert (client.job(job_id).status, client.job(job_id).attempts) == expected
