"""HTTP servers are stateless: a call retried on another replica is applied once."""

import itertools
import json
import signal
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import httpx2
import pytest

from tests.server.helpers import issue_token
from tests.support.http_server import RunningServer
from tests.support.interfaces import MCP_2025, Http, McpHttp2025, Outcome, encode_mcp_call, spawn_server
from tests.support.queue import Queue

CLIENTS, ROUNDS = 4, 12


class RoundRobinClient:
    """Alternates between replicas, retrying with the same request ID until one responds."""

    def __init__(self, replicas: list[Http]) -> None:
        self._replicas = itertools.cycle(replicas)
        self.retries = 0

    def call(self, tool: str, fence: int | None = None, **arguments: Any) -> Outcome:
        request_id = str(uuid.uuid4())
        for replica in itertools.islice(self._replicas, 10):
            with suppress(httpx2.TransportError):
                outcome = replica.call("c", tool, json.dumps(arguments), request_id=request_id, fence=fence)
                if outcome.code == "ok":
                    return outcome
                assert outcome.code == "unavailable", outcome
            self.retries += 1
        raise AssertionError("no replica responds")


@pytest.mark.slow
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=lambda fault: fault.name)
def test_writes_apply_once_when_a_replica_fails(queue: Queue, server: RunningServer, fault: signal.Signals) -> None:
    tokens = {"c": issue_token(queue, "c", conductor=True)}
    quorum_id = queue.shampoo.registry.quorum_open("p", ["c"])
    inject_once = threading.Lock()

    def work(client: RoundRobinClient) -> None:
        for n in range(ROUNDS):
            injects = n == ROUNDS // 3 and inject_once.acquire(blocking=False)
            if injects:
                process.send_signal(fault)
            client.call("job_create", kind="k", project="p")
            claim = client.call("job_claim")
            if injects:
                process.send_signal(signal.SIGCONT)  # a frozen replica now runs requests that were already retried
            client.call("job_complete", claim.fence, job_id=claim.result["job_id"], outcome="completed")
            lane_id = client.call("lane_create", quorum_id=quorum_id).result["lane_id"]
            client.call("lane_set_state", lane_id=lane_id, state="in_progress")

    with spawn_server(queue) as (process, url), ExitStack() as cleanup, ThreadPoolExecutor(CLIENTS) as pool:
        cleanup.callback(process.send_signal, signal.SIGCONT)
        clients = []
        for _ in range(CLIENTS):
            failing = Http(queue, url, cleanup, tokens)
            failing.http.timeout = httpx2.Timeout(1)
            clients.append(RoundRobinClient([failing, Http(queue, server.url, cleanup, tokens)]))
        list(pool.map(work, clients))

    assert any(client.retries for client in clients)
    counts = Counter(event for event in queue.events() if event.startswith(("job.", "lane.")))
    expected = ("job.created", "job.claimed", "job.completed", "lane.created", "lane.state_changed")
    assert counts == dict.fromkeys(expected, CLIENTS * ROUNDS)


def test_mcp_claim_outlives_the_server_that_made_it(queue: Queue, server: RunningServer) -> None:
    (job_id,) = queue.create(queue.principal("c", "", conductor=True))
    with ExitStack() as cleanup:
        with RunningServer(queue.engine.url) as first:
            claim = McpHttp2025(queue, first.url, cleanup).call("c", "job_claim", request_id="r")
        second = McpHttp2025(queue, server.url, cleanup)
        assert second.call("c", "job_claim", request_id="r") == Outcome("ok", "", claim.result, claim.fence, True)
        message = encode_mcp_call(MCP_2025, "job_complete", json.dumps({"job_id": job_id, "outcome": "completed"}))
        headers = {"MCP-Protocol-Version": MCP_2025, "Mcp-Session-Id": "from-the-first-server"}
        response = second.post("/mcp", message, second.token("c"), headers)
    assert response.json()["result"]["structuredContent"] == {"job_id": job_id, "state": "completed"}
