"""The client over HTTP. The tests in ``tests/worker`` also run through it."""

import asyncio
import json
import logging
import ssl
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx2
import pytest
from opentelemetry import trace

from shampoo_queue import App, AsyncShampoo, Shampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.contract import AttemptError, Progress, errors
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.operations.schedules import fire_schedules
from tests.server.helpers import issue_token, revoke, write_certificate
from tests.support.bulk import collect_results
from tests.support.cli import Cli
from tests.support.client_modes import MODES, ClientMode
from tests.support.http_server import Response, RunningServer
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention
from tests.support.servers import wait_until

JOB = {"kind": "k"}


class Network:
    """Records blocking requests, and applies the next fault to each: a canned response, another port or a loss."""

    def __init__(self) -> None:
        self.faults: list[httpx2.Response | int | str] = []
        self.requests: list[httpx2.Request] = []


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    network, send = Network(), httpx2.HTTPTransport.handle_request

    def intercept(transport: httpx2.HTTPTransport, request: httpx2.Request) -> httpx2.Response:
        network.requests.append(request)
        match network.faults.pop(0) if network.faults else "deliver":
            case httpx2.Response() as response:
                return response
            case int(port):
                request.url = request.url.copy_with(port=port)
            case "lose response":
                send(transport, request).read()
                raise httpx2.ReadError("lost")
            case "lose request":
                raise httpx2.ReadError("lost")
        return send(transport, request)

    monkeypatch.setattr(httpx2.HTTPTransport, "handle_request", intercept)
    return network


@pytest.fixture
def client(request: pytest.FixtureRequest, server: RunningServer, conductor: str) -> Iterator[Any]:
    with closing(ClientMode(getattr(request, "param", "sync"))) as mode:
        yield mode.connect(server.url, token=conductor, project="p").client(holder="h")


@pytest.fixture
def no_retries(server: RunningServer, conductor: str) -> Iterator[Any]:
    with Shampoo.connect(server.url, token=conductor, project="p", retry_seconds=0) as queue:
        yield queue.client()


def build_error(status: int, code: str, retry_after: int = 0) -> httpx2.Response:
    body = {"error": {"code": code, "message": f"remote {code}"}}
    return httpx2.Response(status, json=body, headers={"Retry-After": str(retry_after)})


def post(server: RunningServer, token: str, operation: str, /, **arguments: Any) -> Response:
    body = json.dumps({"request_id": "~abcdefghijkl.0.1", "arguments": arguments}).encode()
    return server.request("POST", f"/v1/client/{operation}", body, token=token)


@pytest.mark.parametrize("client", MODES, indirect=True)
def test_job_lifecycle(client: Any, queue: Queue) -> None:
    assert (client.principal, client.grants()) == ("boss", ["", "p"])
    job = client.enqueue(kind="k", payload={"a": 1}, max_attempts=3, group="g")
    later = client.enqueue(kind="k", run_at=datetime.now(UTC) + timedelta(hours=1), after=[job], after_any=[job])
    client.release(client.job_claim(), reason="\ud800", error=AttemptError("Oops", "\ud800"))
    client.defer(client.job_claim())
    claim = client.claim_wait("k", timeout=1)
    assert (claim.payload, claim.attempts, claim.meta.max_attempts, claim.meta.group) == ('{"a":1}', 2, 3, "g")
    assert client.renew(claim, lease_seconds=900).lease_until > claim.lease_until
    client.progress(claim, 0.5, "half")
    info = client.job(job.job_id)
    assert (info.progress, info.errors[0].type) == (Progress(0.5, "half"), "Oops")
    with pytest.raises(TimeoutError):
        client.wait(job.job_id, timeout=0.01)
    client.complete(claim, result=[1])
    assert client.result(job.job_id) == [1]
    assert not client.claim_wait(timeout=0.05)
    client.cancel(later.job_id)
    with pytest.raises(errors.JobAlreadyTerminal):
        client.fail(claim)
    assert {event["holder"] for event in queue.shampoo.history(job.job_id)} == {"h"}


@pytest.mark.costly
def test_large_batches_keep_their_order_and_errors(client: Any) -> None:
    created = collect_results(client.create_many, [{"kind": object()}, *[JOB] * 120, JOB | {"project": "hidden"}])
    assert (type(created[0]), type(created[-1])) == (errors.InvalidArgument, errors.Denied)
    claims = client.claim_many(500)
    assert [claim.job_id for claim in claims] == [job.job_id for job in created[1:-1]]
    assert [renewed.job_id for renewed in client.renew_many(claims)] == [claim.job_id for claim in claims]
    released, claims = client.finish_and_claim([JobOutcome(claim, "released") for claim in claims], 9)
    assert [result.state for result in released] == ["queued"] * 120
    assert client.finish_many([JobOutcome(claims.pop(), "completed", "ref")])[0].state == "completed"
    outcomes = [JobOutcome(claim, "completed", result_json=json.dumps("x" * (2**20 - 2))) for claim in claims]
    assert [result.state for result in client.finish_many(outcomes)] == ["completed"] * 8


def test_stop_frees_the_slot_of_a_cancelled_job_that_was_deleted(client: Any, queue: Queue) -> None:
    client.create_many([JOB | {"group": "g"}] * 2)
    claim = client.job_claim()
    client.cancel(claim.job_id)
    set_retention(queue, keep_failed=0)
    assert prune_jobs(queue) == 1
    client.finish_many([JobOutcome(claim, "stopped")])
    assert client.job_claim()


def test_schedules(client: Any, clock: Clock) -> None:
    declared = [{"kind": "k", "cron": "* * * * *", "project": "p"}]
    assert client.add_schedule("tick", "* * * * *", payload={"a": 1}, priority=3)
    client.execute(fire_schedules(client.caller, declared))
    clock.advance(60)
    assert len(client.execute(fire_schedules(client.caller, declared))["job_ids"]) == 2
    assert client.remove_schedule("tick")
    assert [schedule["owner"] for schedule in client.schedules()] == ["boss"]


@pytest.mark.costly
@pytest.mark.usefixtures("exporter")
def test_app_returns_results_and_continues_the_trace(
    server: RunningServer, conductor: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    with closing(App(server.url, token=conductor, project="p")) as app:

        @app.job(kind="k")
        def read_trace_id() -> int:
            return trace.get_current_span().get_span_context().trace_id

        with trace.get_tracer("test").start_as_current_span("request") as span:
            handle = read_trace_id.enqueue()
        app.run(burst=True, signals=False)
        assert handle.result() == asyncio.run(handle.aresult()) == span.get_span_context().trace_id
    assert conductor not in caplog.text


def test_cli_calls_tools_but_operator_commands_need_redis(server: RunningServer, queue: Queue, conductor: str) -> None:
    env = {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": conductor}
    assert Cli(queue).run("call", "job_create", "--kind", "k", "--project", "p", env=env).status == 0
    for command in (["status"], ["principal", "list"], ["doctor"], ["prune"], ["serve", "--port=0"]):
        result = Cli(queue).run(*command, env=env)
        assert result.status == 2 and "needs Redis access" in result.err, command


def test_the_commands_in_a_plans_remedies_work_with_a_token(server: RunningServer, queue: Queue) -> None:
    env = {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": issue_token(queue, "lead", conductor=True)}
    queue.shampoo.registry.grant("lead", "p")
    client = queue.shampoo.client("lead")
    lane_id = client.lane_create(quorum_id=client.quorum_open(project="p").quorum_id).lane_id
    client.lane_note(lane_id=lane_id, text="Use tabs.")
    job_id = client.job_create(kind="k", lane_id=lane_id).job_id
    client.cancel(job_id)

    shown = Cli(queue).run("lane", "show", lane_id, env=env)
    retried = Cli(queue).run("job", "retry", job_id, env=env)

    assert (shown.status, retried.status) == (0, 0), shown.err + retried.err
    assert [note["text"] for note in json.loads(shown.out)["notes"]] == ["Use tabs."]
    assert json.loads(retried.out)["status"] == client.job(job_id).status == "queued"


def test_errors_tell_a_token_holder_what_to_change(server: RunningServer, queue: Queue, conductor: str) -> None:
    env = {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": conductor}
    assert "`shampoo call`" in Cli(queue).run("lane", "list", env=env).err
    assert "name a project" in Cli(queue).run("call", "job_enqueue", "--kind", "k", env=env).err
    assert "?allow_http=true" in Cli(queue).run("call", "job_claim", "--url", "http://queue.example", env=env).err
    env["SHAMPOO_TOKEN"] = issue_token(queue, "operator", scope="ops:write")
    assert "a token with the tools scope, not ops:write" in Cli(queue).run("call", "job_claim", env=env).err


def test_token_without_an_http_url_never_acts_as_the_default_principal(queue: Queue, worker: str) -> None:
    queue.shampoo.registry.add_principal("default", conductor=True, grants=["default"])
    env = {"SHAMPOO_TOKEN": worker}
    for command in ("call job_create --kind k", "work --burst --kind k --exec true"):
        result = Cli(queue).run(*command.split(), env=env)
        assert result.status == 2 and "a token needs the https:// URL" in result.err, command
    assert Cli(queue).run("call", "job_claim", "--as", "default", env=env).status == 0
    assert Cli(queue).run("token", "list", env=env).status == 0


def test_identity_comes_from_the_token(server: RunningServer, queue: Queue, worker: str) -> None:
    with Shampoo.connect(server.url, token=worker) as remote, pytest.raises(errors.Unauthenticated, match="belongs to"):
        remote.client("boss").job_claim()
    conflicts: list[dict[str, Any]] = [{"principal": "boss"}, {"profile": "other"}, {"durability": "fsynced"}]
    for options in conflicts:
        with pytest.raises(errors.ConfigurationError):
            Shampoo.connect(server.url, token=worker, **options)
    with pytest.raises(errors.Unauthenticated):
        Shampoo.connect(server.url, token=revoke(queue, worker))


@pytest.mark.costly
@pytest.mark.parametrize("request_id", [None, "mine"])
def test_retries_reuse_the_request_id(client: Any, queue: Queue, network: Network, request_id: str | None) -> None:
    network.faults = ["lose request", "lose response", httpx2.Response(502), build_error(429, "rate_limited")]
    assert client.call("job_create", JOB, request_id=request_id).meta.replayed
    assert queue.events().count("job.created") == 1


@pytest.mark.costly
def test_retry_on_another_server_applies_a_batch_once(client: Any, queue: Queue, network: Network) -> None:
    with RunningServer(queue.engine.url) as other:
        network.faults = ["lose response", other.port]
        client.create_many({"kind": "k", "unique_key": f"{n:0500}"} for n in range(100))  # needs two script calls
        network.faults = ["lose response", other.port]
        assert [claim.replayed for claim in client.claim_many(2)] == [True, True]
    assert (queue.events().count("job.created"), queue.events().count("job.claimed")) == (100, 2)


@pytest.mark.costly
def test_resume_applies_nothing_twice(no_retries: Any, queue: Queue, network: Network) -> None:
    network.faults = ["deliver", "lose response"]
    results = collect_results(no_retries.create_many, [JOB] * 201)
    assert (results[100].outcome_unknown, results[200].outcome_unknown) == (True, False)
    assert len({job.job_id for job in no_retries.resend(results[200])}) == 201
    for call in (lambda: no_retries.claim_many(1), lambda: no_retries.finish_and_claim([], 1), no_retries.job_claim):
        network.faults = ["lose response"]
        with pytest.raises(errors.Unavailable) as caught:
            call()
        claim = no_retries.resend(caught.value)
    network.faults = ["lose response"]
    (error,), _ = no_retries.finish_and_claim([JobOutcome(claim, "released")], 1)
    (released,), (claim,) = no_retries.resend(error)
    assert released.replayed and claim.replayed
    assert (queue.events().count("job.created"), queue.events().count("job.claimed")) == (201, 4)


def test_delayed_copy_of_an_empty_claim_takes_no_job(client: Any, queue: Queue, network: Network) -> None:
    network.faults = ["lose request"]
    assert not client.job_claim()
    queue.create(queue.shampoo.client("boss"))
    with httpx2.Client() as http:
        assert http.send(network.requests[0]).status_code == 409


def test_cancelled_claim_is_deferred(client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    client.enqueue(kind="k")

    def interrupt(http: httpx2.Client, request: httpx2.Request, stream: bool) -> None:
        monkeypatch.undo()
        http.send(request)
        raise KeyboardInterrupt

    monkeypatch.setattr("shampoo_queue.transport.http.httpx2.Client.send", interrupt)
    with pytest.raises(KeyboardInterrupt):
        client.job_claim()
    assert client.claim_wait(timeout=30).attempts == 1


def test_last_failure_reports_whether_the_outcome_is_unknown(no_retries: Any, network: Network) -> None:
    for fault, unknown in ((build_error(503, "unavailable"), True), (build_error(429, "rate_limited"), False)):
        network.faults = [fault]
        with pytest.raises(errors.Unavailable) as caught:
            no_retries.job_claim()
        assert caught.value.outcome_unknown == unknown


def test_final_responses_are_not_retried(client: Any, network: Network) -> None:
    for response, message in (
        (build_error(429, "quota_exceeded"), "remote quota_exceeded"),
        (build_error(429, "rate_limited", retry_after=600), "remote rate_limited"),  # beyond the retry deadline
        (httpx2.Response(307, headers={"Location": "/elsewhere"}), "status 307"),
        (httpx2.Response(200, text="<html>"), "status 200"),
        (httpx2.Response(200, text="[]"), "status 200"),
    ):
        network.faults = [response]
        with pytest.raises(errors.ToolError, match=message):
            client.job_claim()


def test_durability_timeout_keeps_the_result(queue: Queue, conductor: str) -> None:
    with (
        RunningServer(
            queue.engine.url, environment=Environment(durability="replicated:1", durability_seconds=0.01)
        ) as server,
        Shampoo.connect(server.url, token=conductor) as remote,
        pytest.raises(errors.NotDurable) as caught,
    ):
        remote.client().job_create(kind="k")
    assert queue.events(caught.value.result.job_id) == ["job.created"]


def test_server_validates_after_authentication(server: RunningServer, queue: Queue, conductor: str) -> None:
    claim = {"claimed": True, "job_id": "j", "meta": {"fence": 1}}
    options: list[dict[str, Any]] = [{"request_id": 7}, {"request_id": "\ud800"}, {"fence": True}, {"arguments": []}]
    invalid: list[tuple[str, dict[str, Any]]] = [
        *(("tool.call.v1", {"name": "job_claim", **each}) for each in options),
        ("job.create.v1", {"arguments": JOB | {"job_id": "mine"}, "options": {}, "request_id": None}),
        ("job.create.v1", {"arguments": JOB, "options": {"run_at": "soon"}, "request_id": None}),
        ("batch.create.v1", {"new_jobs": [JOB] * 101}),
        ("batch.claim.v1", {"count": 101}),
        ("batch.finish.v1", {"outcomes": [[claim, "deleted"]]}),
        ("batch.progress.v1", {"reports": [[claim, {"fraction": 7}]]}),
        ("schedule.fire.v1", {"declared": [{}]}),
        ("schedule.list.v1", {"scope": "operator"}),
    ]
    assert post(server, conductor, "run_script").status == 404
    assert post(server, issue_token(queue, "reader", scope="tools:read"), "batch.claim.v1", count=1).status == 403
    for status in (422, 401):
        for operation, arguments in invalid:
            assert post(server, conductor, operation, **arguments).status == status, arguments
        revoke(queue, conductor)
    assert post(server, conductor, "batch.create.v1", new_jobs=[JOB]).status == 401


def test_backlog_check_takes_as_many_projects_as_a_claim(server: RunningServer, conductor: str) -> None:
    server.call("job_create", {"kind": "k", "project": "p"}, conductor)
    others = [f"other{n}" for n in range(999)]
    for projects, expected in ((others, False), ([*others, "p"], True)):
        assert post(server, conductor, "queue.has_due_jobs.v1", kinds=["k"], projects=projects).json == {
            "value": expected
        }


def test_waiters_are_private_to_a_principal(server: RunningServer, conductor: str, worker: str) -> None:
    assert post(server, conductor, "waiter.remove.v1", waiter="w", interrupt=True).status == 200
    assert post(server, worker, "waiter.wait.v1", waiter="w", timeout=0.05).json == {"value": False}
    assert post(server, conductor, "waiter.wait.v1", waiter="w", timeout=30).json == {"value": True}


@pytest.mark.anyio
async def test_abandoned_long_poll_costs_no_attempt(server: RunningServer, queue: Queue, conductor: str) -> None:
    async def await_waiters(count: int) -> None:
        await asyncio.to_thread(wait_until, lambda: queue.command("ZCARD", queue.key("sleepers")) == count, "waiters")

    async with AsyncShampoo.connect(server.url, token=conductor) as remote:
        gone, staying = (asyncio.create_task(remote.client().claim_wait()) for _ in range(2))
        await await_waiters(2)
        # A call that is cancelled before its first reply cannot unregister, so wait until both are polling.
        await asyncio.to_thread(wait_until, lambda: b"blocked_clients:2" in queue.command("INFO", "clients"), "polls")
        gone.cancel()
        await await_waiters(1)
        await remote.client().job_create(kind="k")
        assert (await staying).attempts == 1


def test_rate_limit_leaves_room_for_renewals(queue: Queue, conductor: str) -> None:
    queue.create(queue.shampoo.client("boss"))
    with (
        RunningServer(queue.engine.url, calls_per_second=0.01) as server,
        Shampoo.connect(server.url, token=conductor, retry_seconds=0) as remote,
    ):
        claims = remote.client().claim_many(1)
        with pytest.raises(errors.Unavailable, match="rate limited"):
            remote.client().claim_many(1)
        assert not isinstance(remote.client().renew_many(claims)[0], errors.ToolError)


@pytest.mark.anyio
async def test_certificate_must_be_trusted(tmp_path: Path) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"{}")
        writer.write(b"HTTP/1.1 418 Teapot\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    context, certificate = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), write_certificate(tmp_path)
    context.load_cert_chain(certificate)
    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as server:
        url = f"https://localhost:{server.sockets[0].getsockname()[1]}"
        for query, message in (("", "certificate"), (f"?ssl_ca_certs={certificate}", "status 418")):
            with pytest.raises(errors.Unavailable, match=message):
                await AsyncShampoo.connect(url + query, token="token").__aenter__()


def test_url_must_be_valid_and_protect_the_token(server: RunningServer) -> None:
    malformed = ["redis://host", "https://", "https://[::1", "https://host:99999", "https://host?ssl_ca_certs=missing"]
    unsafe = ["http://queue.example", "http://10.0.0.1", "https://u:secret@host", "https://host/?token=secret"]
    for url in malformed + unsafe:
        with pytest.raises(errors.ConfigurationError) as caught:
            AsyncShampoo.connect(url, token="secret")
        assert "secret" not in str(caught.value)
    for url in ("https://queue.example", "http://[::1]:1/base/", "http://queue.example?allow_http=true"):
        AsyncShampoo.connect(url, token="token")
    with pytest.raises(errors.Unavailable, match=r"cannot reach the queue through .*/elsewhere"):
        Shampoo.connect(f"{server.url}/elsewhere", token="token", retry_seconds=0)


def test_token_file_may_change(
    server: RunningServer, conductor: str, network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "token"
    file.write_text(f"{conductor}\n")
    monkeypatch.setenv("SHAMPOO_TOKEN_FILE", str(file))
    with Shampoo.connect(server.url) as remote:
        file.write_text("")
        assert remote.client().lane_list().count == 0
        file.write_text("another\n")
        with pytest.raises(errors.Unauthenticated):
            remote.client().lane_list()
    assert network.requests[-1].headers["authorization"] == "Bearer another"
