"""With the shipped roles and alerts, an operator sees why new work is rejected, and can empty a full server."""

import json
import re
import shlex
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.worker import Worker
from tests.conftest import program
from tests.project.deploy.helpers import DEPLOY, ROOT, create_user, read_rule, run, spawn
from tests.server.helpers import issue_token, read_metric, scrape
from tests.server.ui.helpers import Browser, check_page
from tests.support.cli import PROGRAM, Cli, on_terminal
from tests.support.http_server import RunningServer
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import HOST, Server, free_port, wait_until
from tests.system.faults import injection

pytestmark = pytest.mark.integration

PROFILE = "shop"


@contextmanager
def left_paused(server: Server) -> Iterator[None]:
    with Shampoo.connect(server.url, profile=PROFILE) as shampoo:
        shampoo.ops.pause_profile()
    yield


OUTAGES = {
    "memory": (injection.out_of_memory, "out of memory"),
    "disk": (injection.failed_snapshot, "cannot save to disk"),
    "replicas": (injection.too_few_replicas, "too few replicas"),
    "read_only": (injection.demoted, "is a replica"),
    "paused": (left_paused, "paused this profile"),
}


@pytest.fixture(params=["valkey", "redis"])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    with Server(program(request.param), tmp_path) as server:
        yield server


@pytest.fixture
def queue(server: Server) -> Iterator[Queue]:
    queue = open_queue(server.url, PROFILE)
    with closing(queue.shampoo):
        yield queue


def url_of(server: Server, role: str) -> str:
    return create_user(server, role, read_rule(role, PROFILE))


def assert_alerts(metrics: bytes, expected: list[str], folder: Path, selector: str = "") -> None:
    """Check the labels of the alerts that fire once a scrape has stayed the same for 20 minutes."""
    samples = re.findall(r"^(\w.*) (\S+)$", metrics.decode(), re.MULTILINE)
    firing = {
        "expr": f'count by (alertname, profile, cause) (ALERTS{{alertstate="firing",{selector}}})',
        "eval_time": "20m",
        "exp_samples": [{"labels": labels, "value": 1} for labels in expected],
    }
    series = [{"series": name, "values": f"{float(value):f}x20"} for name, value in samples]
    suite = {
        "rule_files": [str(DEPLOY / "prometheus" / "shampoo.rules.yml")],
        "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}],
    }
    (folder / "test.yml").write_text(json.dumps(suite))
    run(require("promtool"), "test", "rules", folder / "test.yml")


@pytest.mark.parametrize("cause", OUTAGES)
def test_alert_and_dashboard_name_the_cause(
    server: Server, queue: Queue, cause: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.server.metrics.CACHE_SECONDS", 0)
    outage, reason = OUTAGES[cause]
    scraper = issue_token(queue, "scraper", scope="metrics")
    with RunningServer(url_of(server, "server")) as http, closing(Browser(http.url)) as browser:
        browser.post("/ui/sign-in", token=issue_token(queue, "viewer", scope="ops:read"))
        assert_alerts(http.request("GET", "/metrics", token=scraper).body, [], tmp_path)
        assert "rejects new work" not in check_page(browser.get("/ui/")).text
        with outage(server):
            metrics = http.request("GET", "/metrics", token=scraper).body
            overview = browser.get("/ui/")
    alert = f'{{alertname="ShampooRejectsNewWork", profile="{PROFILE}", cause="{cause}"}}'
    assert_alerts(metrics, [alert], tmp_path, 'severity="critical"')
    assert overview.status_code == 200 and reason in check_page(overview).text


@pytest.mark.parametrize("role", ["read", "operator"])
@pytest.mark.parametrize("cause", OUTAGES)
def test_status_and_doctor_name_the_cause_without_retrying(server: Server, queue: Queue, cause: str, role: str) -> None:
    outage, reason = OUTAGES[cause]
    queue.create(queue.principal("c", "p", conductor=True), project="p")
    cli = Cli(queue)
    cli.env["SHAMPOO_URL"] = url_of(server, role)
    assert cli.done("status")["rejection"] is None
    assert "rejects new work" not in cli.run("doctor").err
    server.call("FUNCTION", "FLUSH")  # as if this version had never run here
    with outage(server):
        before = queue.contents()
        assert cli.done("status")["rejection"]["cause"] == cause
        assert reason in on_terminal(cli, "status")
        assert queue.contents() == before
        doctor = cli.run("doctor")
    assert doctor.status == 0 and reason in doctor.err
    assert server.call("INFO", "errorstats").get("errorstat_NOREPLICAS", {"count": 0})["count"] < 10


def test_on_call_guide_works_on_a_full_server(server: Server, queue: Queue) -> None:
    client = queue.principal("worker-1", "p", conductor=True)
    queue.create(client, 2, kind="render", project="p")
    client.fail(client.job_claim(), reason="timed out")
    (job_id,) = queue.create(client, kind="report", project="p")
    delayed = client.enqueue(kind="later", project="p", delay_seconds=600)
    cli = Cli(queue)
    cli.env["SHAMPOO_URL"] = url_of(server, "operator")
    guide = "".join((ROOT / "docs" / "how-to" / page).read_text("utf-8") for page in ("on-call.md", "free-memory.md"))
    guide = guide.replace("run-now JOB", f"run-now {delayed.job_id}").replace("JOB", job_id)
    commands = re.findall(r"(?:^|`)shampoo ([^`#\n]+)", guide, re.MULTILINE)
    assert len(commands) > 25
    server.call("FUNCTION", "FLUSH")
    with injection.out_of_memory(server):
        for command in commands:
            arguments = shlex.split(command)
            if re.match(r"job (retry|run-now) --", command):
                arguments.append("--yes")
            result = cli.run(*arguments)
            assert result.status == 0, (command, result.err)


def test_commands_in_the_error_empty_a_full_server(server: Server, queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    queue.create(client, 3, kind="KIND", project="p")
    client.complete(client.job_claim())
    cli = Cli(queue)
    cli.env["SHAMPOO_URL"] = url_of(server, "operator")
    with injection.out_of_memory(server):
        with pytest.raises(Unavailable) as raised:
            client.job_create(kind="k", project="p")
        for command in re.findall(r"`shampoo (.*?)`", str(raised.value)):
            confirmation = ["--yes"] if "cancel" in command else []
            with_limits = command.replace("keep_history=N", "keep_history=1").replace("=N", "=0")
            cli.done(*with_limits.split(), *confirmation)
        assert not any(cli.done("status")["jobs"].values())


def test_new_operator_signs_in_to_a_full_server(server: Server, queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    (job_id,) = queue.create(client, project="p")
    client.fail(client.job_claim())
    server.call("FUNCTION", "FLUSH")
    with injection.out_of_memory(server):
        token = issue_token(queue, "on-call", scope="ops:write", conductor=True)
        with RunningServer(url_of(server, "server")) as http, closing(Browser(http.url)) as browser:
            assert browser.post("/ui/sign-in", token=token).status_code == 303
            for action, state in (("retry", "queued"), ("cancel", "failed")):
                browser.submit(f"/ui/jobs/{job_id}/{action}")
                assert client.job(job_id).state == state
            assert browser.post("/ui/sign-out").status_code == 303


@pytest.mark.parametrize("over_http", [False, True])
@pytest.mark.parametrize("command", ["work --exec pwd --kind webhook", "pump --kind webhook"])
def test_worker_that_starts_on_a_full_server_is_ready_and_drains_it(
    server: Server, queue: Queue, command: str, over_http: bool
) -> None:
    token = issue_token(queue, "w", conductor=True)
    client = queue.shampoo.client("w")
    (job_id,) = queue.create(client, kind="webhook", project="p")
    port = free_port()

    def is_ready() -> bool:
        with urllib.request.urlopen(f"http://{HOST}:{port}/readyz", timeout=20) as response:
            return bool(response.status == 200)

    server.call("FUNCTION", "FLUSH")
    with injection.out_of_memory(server), RunningServer(url_of(server, "server")) as http:
        variables = {"SHAMPOO_URL": url_of(server, "client"), "SHAMPOO_PRINCIPAL": "w"}
        if over_http:
            variables = {"SHAMPOO_URL": http.url, "SHAMPOO_TOKEN": token}
        with spawn(*PROGRAM, *command.split(), "--health-port", str(port), env=Cli(queue).environment(variables)):
            wait_until(lambda: client.job(job_id).state in ("completed", "failed"), "the job is finished")
            wait_until(is_ready, "the worker is ready")


def test_remote_worker_claims_without_waiting_for_room_for_its_schedules(server: Server, queue: Queue) -> None:
    token = issue_token(queue, "w", conductor=True)
    (job_id,) = queue.create(queue.shampoo.client("w"), kind="k", project="p")
    worker = Worker()
    worker.schedule("k", "0 0 * * *", project="p")
    with injection.out_of_memory(server), RunningServer(url_of(server, "server")) as http:

        @worker.handles("k", concurrency=1)
        def count_rejections(_job: object) -> float:
            return read_metric(scrape(http, queue), "shampoo_tool_calls_total", "code")["unavailable"]

        with Shampoo.connect(http.url, token=token) as remote:
            worker.run(remote, burst=True, concurrency=1, claim_ahead=False)
    assert queue.shampoo.client("w").result(job_id) == 1


def test_server_without_room_for_a_large_job_counts_as_full(server: Server, queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    server.call("CONFIG", "SET", "latency-tracking", "no")  # it allocates memory for each new command
    server.call("SETRANGE", "ballast", 20_000_000, "x")
    memory = server.call("INFO", "memory")
    used = memory["used_memory"] - memory["mem_clients_normal"]  # the buffer that held the scripts is freed soon
    with injection.configured(server, "maxmemory", used + 3_000_000):
        assert queue.shampoo.ops.status().rejection is None
    with injection.configured(server, "maxmemory", used + 700_000):
        rejection = queue.shampoo.ops.status().rejection
        with pytest.raises(Unavailable, match="out of memory"):
            client.job_create(kind="k", project="p", payload="x" * 1_000_000)
    assert rejection and rejection["cause"] == "memory"
