"""`Signer.lookup` and ``--secrets-from``: the application provides the secret of each delivery."""

import asyncio
import base64
import json
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from shampoo_queue import Job, current_job
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.pump import Pump, Sender, Signer
from tests.pump.helpers import LOOPBACK, LoopClock, Producer, arun_pump, enqueue, in_event_loop, run_pump, until
from tests.pump.sink import Request, Sink
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.servers import wait_until

ANN, BOB = ("whsec_" + base64.b64encode(name * 10).decode() for name in (b"ann", b"bob"))
PUMP = ("pump", "--as", "w", "--allow-network", "127.0.0.0/8", "--burst")

MakeSigner = Callable[[Callable[[Job], Any]], Signer]


@pytest.fixture(params=["plain", "async", "wrapped async"])
def make_signer(request: pytest.FixtureRequest) -> MakeSigner:
    def make(function: Callable[[Job], Any]) -> Signer:
        async def find(job: Job) -> Any:
            return function(job)

        forms: dict[str, Any] = {"plain": function, "async": find, "wrapped async": lambda job: find(job)}
        return Signer.lookup(forms[request.param])

    return make


class Database:
    """Its queries hang until `is_up` is set."""

    def __init__(self) -> None:
        self.is_up = threading.Event()
        self.threads: list[threading.Thread] = []

    def find(self, _job: Job) -> str:
        self.threads.append(threading.current_thread())
        self.is_up.wait(100)
        return ANN


@pytest.fixture
def database() -> Iterator[Database]:
    database = Database()
    yield database
    database.is_up.set()


def list_signers(request: Request) -> list[str]:
    signers = []
    for secret in (ANN, BOB):
        with suppress(WebhookVerificationError):
            Webhook(secret).verify(request.body, request.headers)
            signers.append(secret)
    return signers


def send_due(queue: Queue, signer: Signer, **options: Any) -> None:
    Pump(signer, sender=Sender(allowed=LOOPBACK), **options).run(queue.shampoo, "w", burst=True)


def test_each_endpoint_has_its_own_secret(
    queue: Queue, producer: Producer, sink: Sink, make_signer: MakeSigner, caplog: pytest.LogCaptureFixture
) -> None:
    secrets = {"ann": ANN, "bob": BOB}
    for name in secrets:
        enqueue(producer, sink.uri(f"/{name}"), group=name)
    send_due(queue, make_signer(lambda job: secrets[str(job.group)]))
    assert {request.target: list_signers(request) for request in sink.requests} == {"/ann": [ANN], "/bob": [BOB]}
    assert "unsigned" not in caplog.text


def test_each_attempt_sees_a_rotation_or_deletion(queue: Queue, producer: Producer, sink: Sink) -> None:
    results: list[Any] = [ANN, [BOB, ANN], [BOB], None]
    job_id = producer.create(sink.on("/", 500))  # its first claim only moves it to a group
    send_due(queue, Signer.lookup(lambda _: results.pop(0)), retry_schedule=[0] * 4)
    assert list(map(list_signers, sink.requests)) == [[ANN], [ANN, BOB], [BOB]]
    job = producer.client.job(job_id)
    assert (job.state, job.attempts, job.reason) == (
        "failed",
        4,
        "signing: the secret lookup returned None for this job",
    )


def test_any_other_result_is_retried_unsent(
    queue: Queue, producer: Producer, sink: Sink, caplog: pytest.LogCaptureFixture
) -> None:
    queue.stop_clock()
    results: list[Any] = ["", "whsec_", [], False, [None], [ANN, ""], [ANN] * 3, (ANN,), ANN.encode(), f"{ANN}!"]
    jobs = enqueue(producer, sink.uri(), len(results))
    send_due(queue, Signer.lookup(lambda _: results.pop()))
    for job in map(producer.client.job, jobs):
        assert (job.status, job.attempts) == ("retrying", 1)
        assert job.errors[0].message.startswith("signing: the secret lookup returned an invalid ")
    assert not sink.connections
    assert ANN not in caplog.text


@pytest.mark.parametrize("error", [KeyError, TimeoutError, SystemExit, asyncio.CancelledError])
def test_exception_is_reported_without_its_message(
    queue: Queue,
    producer: Producer,
    sink: Sink,
    make_signer: MakeSigner,
    caplog: pytest.LogCaptureFixture,
    error: type[BaseException],
) -> None:
    def find(_job: Job) -> None:
        raise error(ANN)

    queue.stop_clock()
    job_id = producer.create(sink.uri())
    send_due(queue, make_signer(find))
    job = producer.client.job(job_id)
    message = (
        f"signing: the secret lookup raised {error.__name__} (test_secret_lookup.py:{find.__code__.co_firstlineno + 1})"
    )
    assert (job.status, job.errors[0].message, sink.connections) == ("retrying", message, 0)
    assert message in caplog.text
    assert ANN not in caplog.text + repr(job) + repr(producer.events(job_id))


class LazySecret:
    def __getattribute__(self, _name: str) -> Any:
        raise KeyError(ANN)


@pytest.mark.parametrize(
    "function, message",
    [
        (lambda _: json.loads(""), "JSONDecodeError (test_secret_lookup.py:"),
        (partial(lambda _: json.loads("")), "JSONDecodeError (test_secret_lookup.py:"),
        (lambda _: LazySecret(), "KeyError (test_secret_lookup.py:"),
        (lambda _project, _group: ANN, "TypeError (it must take one argument, the job)"),
    ],
    ids=["library", "partial", "lazy", "signature"],
)
def test_error_points_to_the_users_code(
    queue: Queue, producer: Producer, sink: Sink, function: Any, message: str
) -> None:
    (job_id,) = enqueue(producer, sink.uri(), max_attempts=1)
    send_due(queue, Signer.lookup(function))
    assert message in str(producer.client.job(job_id).reason)


def test_function_runs_in_its_jobs_context(queue: Queue, producer: Producer, sink: Sink) -> None:
    producer.create(sink.uri())
    send_due(queue, Signer.lookup(lambda job: ANN if current_job() is job else None))
    assert len(sink.requests) == 1


def test_short_secrets_get_one_warning(
    queue: Queue, producer: Producer, sink: Sink, caplog: pytest.LogCaptureFixture
) -> None:
    enqueue(producer, sink.uri(), 3)
    send_due(queue, Signer.lookup(lambda _: "c2hvcnQ="))
    assert (len(sink.requests), caplog.text.count("shorter than 24 bytes")) == (3, 1)


@pytest.mark.costly
@in_event_loop
async def test_hung_queries_hold_a_few_threads_and_cost_the_waiting_deliveries_nothing(
    queue: Queue,
    producer: Producer,
    sink: Sink,
    database: Database,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    server_clock = queue.stop_clock()
    clock = LoopClock(monkeypatch)
    async with arun_pump(queue, Signer.lookup(database.find), concurrency=10) as pump:
        jobs = [enqueue(producer, sink.uri(), group=str(number))[0] for number in range(10)]
        await until(lambda: len(database.threads) == 8 and pump._in_flight == 10)
        await clock.advance(10)
        await until(lambda: pump.worker.stats().released == 8)
        assert producer.reasons(jobs[0]) == ["signing: the secret lookup took over 10 s"]
        assert not queue.shampoo.ops.explain(jobs[0]).group_delayed_until

        await clock.advance(20)
        await until(lambda: pump.worker.stats().deferred == 2)
        assert "no turn for the lookup of its secret" in queue.shampoo.ops.explain(jobs[-1]).message
        assert not sink.connections

        database.is_up.set()
        server_clock.advance(10)
        producer.create(sink.uri())  # wakes the pump
        await until(lambda: pump.worker.stats().completed == 11)
    assert [producer.client.job(job_id).attempts for job_id in jobs] == [2] * 8 + [1] * 2
    assert not [record for record in caplog.records if record.name == "asyncio"]  # about the late results
    assert len(set(database.threads)) == 8
    wait_until(lambda: not any(thread.is_alive() for thread in database.threads), "the threads have ended")


@in_event_loop
async def test_async_query_is_given_up_even_if_its_cancellation_hangs(
    queue: Queue, producer: Producer, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = []

    async def find(_job: Job) -> None:
        for step in ("query", "cancel"):
            steps.append(step)
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    clock = LoopClock(monkeypatch)
    async with arun_pump(queue, Signer.lookup(find)):
        (job_id,) = enqueue(producer, sink.uri(), max_attempts=1)
        await until(lambda: steps)
        await clock.advance(9)
        assert steps == ["query"]
        await clock.advance(1)
        await until(lambda: producer.client.job(job_id).ended)
    assert steps == ["query", "cancel"]


@pytest.mark.costly
def test_stop_returns_the_deliveries_that_wait_for_a_thread(
    queue: Queue, producer: Producer, sink: Sink, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.pump.secret_lookup.LOOKUP_SECONDS", 200)
    jobs = enqueue(producer, sink.uri(), 9, group="all", group_limit=9)
    with run_pump(queue, Signer.lookup(database.find), per_host=9) as pump:
        wait_until(lambda: pump._in_flight == 9, "all have started")
        pump.worker.stop()
        wait_until(lambda: pump.worker.stats().deferred > 0, "one has returned")
        assert producer.client.job(jobs[-1]).last_error == "the pump is stopping"


def test_subclass_still_signs_in_its_own_way(queue: Queue, producer: Producer, sink: Sink) -> None:
    class OwnSigner(Signer):
        def headers(self, project: str, delivery_id: str, body: bytes) -> list[tuple[str, str]]:
            return [("X-Project", project)]

    producer.create(sink.uri())
    send_due(queue, OwnSigner({}))
    assert sink.requests[0].headers["x-project"] == "p"


def test_lookup_needs_a_function() -> None:
    with pytest.raises(ConfigurationError, match="needs a function"):
        Signer.lookup(None)  # type: ignore[arg-type]


# The command

HOOKS = f"""
import asyncio, threading
from shampoo_queue.pump import secret_lookup

def find(job):
    return {ANN!r}

def hang(job):
    threading.Event().wait()

async def hang_in_executor(job):
    await asyncio.to_thread(hang, job)
"""


@pytest.fixture
def hooks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("hooks.py").write_text(HOOKS)
    yield Path("hooks.py")
    sys.modules.pop("hooks", None)


@pytest.mark.costly
@pytest.mark.usefixtures("hooks")
@pytest.mark.parametrize("options", [(), pytest.param(("--processes", "2"), marks=pytest.mark.integration)])
def test_variable_names_the_function(queue: Queue, producer: Producer, sink: Sink, options: tuple[str, ...]) -> None:
    producer.create(sink.uri())
    result = Cli(queue).process(*PUMP, *options, env={"SHAMPOO_PUMP_SECRETS_FROM": "hooks:find"})
    assert (result.status, list(map(list_signers, sink.requests))) == (0, [[ANN]])


@pytest.mark.usefixtures("hooks")
@pytest.mark.parametrize(
    "arguments, message",
    [
        (["missing:find"], "module 'missing' cannot be imported"),
        (["hooks:missing"], "there is no function 'missing' in module 'hooks'"),
        (["hooks:asyncio"], "there is no function 'asyncio'"),
        (["hooks"], "MODULE:FUNCTION"),
        ([""], "MODULE:FUNCTION"),
        (["hooks.py:find"], "is a path"),
        (["hooks:find", "--secrets", "secrets.json"], "not both"),
    ],
)
def test_mistake_is_a_configuration_error(queue: Queue, arguments: list[str], message: str) -> None:
    result = Cli(queue).run(*PUMP, "--secrets-from", *arguments)
    assert result.error == "2 configuration"
    assert message in result.err


@pytest.mark.integration
@pytest.mark.parametrize("function, status", [("hang", 0), ("hang_in_executor", 1)])
def test_hung_function_does_not_prevent_the_exit(
    queue: Queue, producer: Producer, sink: Sink, hooks: Path, function: str, status: int
) -> None:
    hooks.write_text(f"{HOOKS}\nsecret_lookup.LOOKUP_SECONDS = 0.5")
    enqueue(producer, sink.uri(), max_attempts=1)
    result = Cli(queue).process(*PUMP, "--secrets-from", f"hooks:{function}")
    assert (result.status, "took over" in result.err) == (status, True)
