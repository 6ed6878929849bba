"""Third-party tools validate the OpenAPI document and fuzz the API against it."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from shampoo_queue.contract import BY_NAME
from tests.server.helpers import read_metric, scrape
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.system.interop import clients

HERE = Path(__file__).parent

pytestmark = pytest.mark.slow


@pytest.fixture
def server(queue: Queue) -> Iterator[RunningServer]:
    with RunningServer(queue.engine.url, failed_per_minute=1_000_000) as server:
        yield server


def test_document_is_valid(server: RunningServer, tmp_path: Path) -> None:
    document = tmp_path / "openapi.json"
    document.write_bytes(server.request("GET", "/v1/openapi.json").body)
    result = clients.run(clients.program("openapi", "openapi-spec-validator"), document, home=tmp_path)
    assert (result.returncode, "OK" in result.stdout) == (0, True), result.stdout[:2000]


@pytest.mark.timeout(600)
def test_responses_match_the_document(server: RunningServer, queue: Queue, tmp_path: Path) -> None:
    """Run all Schemathesis checks on examples, boundary values, random calls and linked call sequences."""
    queue.principal("worker-1", "shared-ops")
    boss = queue.principal("boss", "", "p", "shared-ops", conductor=True)
    quorum_id = boss.quorum_open("shared-ops", ["boss"]).quorum_id
    lane_id = boss.lane_create(quorum_id=quorum_id).lane_id
    token = queue.shampoo.registry.issue_token("boss").token
    job_id = boss.job_create(kind="k", lane_id=lane_id).job_id
    last = queue.shampoo.history(job_id)[-1]["id"]
    result = clients.run(
        clients.program("schemathesis", "st"),
        *("--config-file", HERE / "schemathesis.toml"),
        *("run", f"{server.url}/v1/openapi.json", "-H", f"Authorization: Bearer {token}"),
        *("--checks", "all", "--seed", "1", "--no-color"),
        home=tmp_path,
        timeout=500,
        SCHEMATHESIS_HOOKS="schemathesis_hooks",
        PYTHONDONTWRITEBYTECODE="1",
        PYTHONPATH=str(HERE),
        QUORUM_ID=quorum_id,
        LANE_ID=lane_id,
        JOB_ID=job_id,
    )
    output = result.stdout.replace(token, "***")
    assert result.returncode == 0, output[-6000:]
    calls = read_metric(scrape(server, queue), "shampoo_tool_calls_total", "tool", "code")
    executed = {tool for tool, code in map(str.split, calls) if code not in ("invalid_argument", "unauthenticated")}
    assert executed >= BY_NAME.keys()
    covered = re.search(r"API Links: +(\d+) covered", output)
    assert covered is not None and int(covered[1]) >= 6, output[-6000:]
    recorded: set[str] = set()
    while events := queue.shampoo.history(after=last, limit=1000):
        recorded |= {event["event"] for event in events}
        last = events[-1]["id"]
    assert {"job.created", "job.claimed", "lane.created"} <= recorded, recorded
    assert {"job.completed", "job.failed", "job.released"} & recorded, recorded
