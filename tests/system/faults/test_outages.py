"""A server is busy, read-only, frozen or loading. Calls fail cleanly or wait, and the same client then recovers."""

import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, suppress

import pytest

from shampoo_queue.contract.errors import Unavailable
from tests.support.load import RetryingLoad
from tests.support.proxy import Kind, Proxy
from tests.support.servers import HOST, Server, wait_until
from tests.support.writes import TOOL_WRITES, call_every_tool
from tests.system.faults import injection
from tests.system.faults.helpers import (
    Connect,
    OpenScenario,
    StartServer,
    both_modes,
    both_servers,
    rejected,
    unchanged,
)

pytestmark = pytest.mark.slow

Outage = Callable[[Server], AbstractContextManager[None]]

# Outages that the client waits out, by the text of their error.
TRANSIENT: dict[str, Outage] = {
    "busy with a long script": injection.busy,
    "too few replicas": injection.too_few_replicas,
    "replica and takes no writes": injection.demoted,
}
REJECTING = TRANSIENT | {"cannot save to disk": injection.failed_snapshot}


@both_servers
@pytest.mark.parametrize("reason", REJECTING)
def test_every_write_is_rejected_until_the_outage_ends(
    reason: str, server: Server, open_scenario: OpenScenario, connect: Connect
) -> None:
    scenario = open_scenario(server.url)
    session = connect(scenario, retry_seconds=0)
    scenario.claim_job()
    scenario.start_lane()
    with unchanged(scenario.queue), REJECTING[reason](server):
        for write in TOOL_WRITES:
            with rejected(reason):
                write.run(session, scenario)
        if "busy" not in reason:
            assert session.conductor.lane_list().count == 1
    scenario.cancel_jobs()
    call_every_tool(session, scenario)


def test_stale_replica_rejects_reads(server: Server, open_scenario: OpenScenario, connect: Connect) -> None:
    session = connect(open_scenario(server.url), retry_seconds=0)
    server.call("CONFIG", "SET", "replica-serve-stale-data", "no")
    with injection.demoted(server), rejected("lost its primary"):
        session.worker.lane_list()
    assert session.worker.lane_list().count == 0


@both_modes
@pytest.mark.parametrize("reason", TRANSIENT)
def test_call_waits_out_a_short_outage(
    reason: str, server: Server, open_scenario: OpenScenario, connect: Connect, cleanup: ExitStack
) -> None:
    scenario = open_scenario(server.url)
    scenario.create_jobs()
    scenario.load_scripts()
    proxy = cleanup.enter_context(Proxy((HOST, server.port)))
    session = connect(scenario, proxy.url)
    attempt = proxy.plan(Kind.HOLD_REPLY)
    attempt.release()
    with ThreadPoolExecutor(1) as pool, TRANSIENT[reason](server):
        claim = pool.submit(session.worker.job_claim)
        attempt.wait_triggered()
    assert attempt.reply.startswith(b"-")
    assert claim.result().job_id == scenario.job


@both_modes
def test_call_waits_for_a_server_that_is_loading(
    start_server: StartServer, open_scenario: OpenScenario, connect: Connect
) -> None:
    server = start_server(
        "--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024", "--rdbcompression", "no"
    )
    scenario = open_scenario(server.url)
    scenario.create_jobs()
    without_retries, with_retries = connect(scenario, retry_seconds=0), connect(scenario)
    server.call("EVAL", "for n = 1, 3000 do redis.call('SET', 'filler:' .. n, ('x'):rep(1024)) end", 0)
    server.call("SAVE")
    server.kill()
    with ThreadPoolExecutor(2) as pool:
        pool.submit(server.start)
        wait_until(lambda: server.call("INFO", "persistence")["loading"], "the server is loading")
        with suppress(Unavailable):  # May only discover that the old connection is closed.
            without_retries.worker.lane_list()
        with rejected("loading"):
            without_retries.worker.job_claim()
        errors = server.call("INFO", "commandstats")["cmdstat_fcall"]
        claim = pool.submit(with_retries.worker.job_claim)
        wait_until(lambda: server.call("INFO", "commandstats")["cmdstat_fcall"] != errors, "the claim is rejected")
        server.call("CONFIG", "SET", "key-load-delay", 0)
    assert claim.result().job_id == scenario.job


@both_servers
def test_load_survives_a_series_of_outages(server: Server, open_scenario: OpenScenario) -> None:
    queue = open_scenario(server.url).queue
    outages = TRANSIENT | {"out of memory": injection.out_of_memory, "timed out": injection.frozen}
    with RetryingLoad(f"{server.url}?socket_timeout=1", queue.profile) as load:
        for reason in random.Random(0).sample(list(outages) * 2, 2 * len(outages)):
            with outages[reason](server):
                load.wait_for_error(reason)
            for command in [("FUNCTION", "FLUSH"), ("CLIENT", "KILL", "TYPE", "normal")] * 5:
                server.call(*command)
            load.wait_for_progress(2)
    load.drain_and_check(queue)
