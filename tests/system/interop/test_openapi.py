"""Third-party tools validate the OpenAPI document and fuzz the API against it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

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
    queue.principal("boss", "", "p", "shared-ops", conductor=True)
    token = queue.shampoo.registry.issue_token("boss").token
    result = clients.run(
        clients.program("schemathesis", "st"),
        *("run", f"{server.url}/v1/openapi.json", "-H", f"Authorization: Bearer {token}"),
        *("--checks", "all", "-n", "15", "--seed", "1", "--no-color"),
        home=tmp_path,
        timeout=500,
        SCHEMATHESIS_HOOKS="schemathesis_hooks",
        PYTHONDONTWRITEBYTECODE="1",
        PYTHONPATH=str(HERE),
        QUORUM_ID=queue.shampoo.registry.open_quorum("shared-ops", ["boss"]),
    )
    output = result.stdout.replace(token, "***")
    assert result.returncode == 0, output[-6000:]
    covered = re.search(r"API Links: +(\d+) covered", output)
    assert covered is not None and int(covered[1]) >= 6, output[-6000:]
    recorded: set[str] = set()
    last: int | str | None = None
    while events := queue.shampoo.history(after=last, limit=1000):
        recorded |= {event["event"] for event in events}
        last = events[-1]["id"]
    assert {"job.created", "job.claimed", "lane.created"} <= recorded, recorded
    assert {"job.completed", "job.failed", "job.released"} & recorded, recorded
