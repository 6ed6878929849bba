"""Connecting through the caller's own redis-py client."""

from typing import Any
from urllib.parse import urlsplit

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.cache import CacheConfig

from shampoo_queue import ConfigurationError, Shampoo
from shampoo_queue.contract.errors import JobNotFound, Unavailable
from tests.support.client_modes import ClientMode
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Queue
from tests.support.servers import HOST, Server
from tests.transport.helpers import (
    run_one_job,
)


def library_for(mode: ClientMode) -> Any:
    return redis if mode.name == "sync" else redis.asyncio


def close_client(client: Any, mode: ClientMode) -> None:
    if mode.name == "sync":
        client.close()
    else:
        mode.runner.run(client.aclose())


def read_everything(shampoo: Any) -> list[Any]:
    """Return the results of reads that cover the different reply shapes."""
    history = shampoo.history()
    job_id = history[-1].entity_id
    client, registry, ops = shampoo.client("c"), shampoo.registry, shampoo.ops
    jobs = [ops.job(job_id), ops.job(job_id, payload=True).payload, ops.status().jobs]
    return [
        history,
        jobs,
        registry.principals(),
        registry.tokens(),
        client.lane_list().lanes,
        client.claim_wait(timeout=0.01).claimed,
    ]


@pytest.mark.costly
@pytest.mark.parametrize("protocol", [2, 3])
def test_protocol_and_decoding_do_not_change_results(
    private_queue: Queue, server: Server, mode: ClientMode, protocol: int
) -> None:
    url = f"{server.url}?protocol={protocol}&decode_responses=true"
    client = library_for(mode).Redis.from_url(url)
    for target in (url, client):
        shampoo = mode.connect(target, profile=private_queue.profile, durability="fsynced")
        shampoo.registry.issue_token("c")
        run_one_job(shampoo)
        assert read_everything(shampoo) == read_everything(private_queue.shampoo)
    close_client(client, mode)


@pytest.mark.parametrize("engine", ["cluster", "sentinel"], indirect=True)
def test_cluster_and_sentinel_clients(queue: Queue, mode: ClientMode) -> None:
    library = library_for(mode)
    port = int(urlsplit(queue.engine.url).netloc.rpartition(":")[2])
    if queue.engine.name == "cluster":
        client = library.RedisCluster(host=HOST, port=port, protocol=3, decode_responses=True)
    else:
        client = library.Sentinel([(HOST, port)]).master_for("shampoo", protocol=3, decode_responses=True)
    shampoo = mode.connect(client, profile=queue.profile)
    run_one_job(shampoo)
    assert read_everything(shampoo) == read_everything(queue.shampoo)
    close_client(client, mode)


def test_fakeredis_client(mode: ClientMode) -> None:
    import fakeredis

    client = fakeredis.FakeRedis() if mode.name == "sync" else fakeredis.FakeAsyncRedis()
    run_one_job(mode.connect(client))
    close_client(client, mode)


def test_client_that_the_server_cannot_support_fails_on_connect(server: Server) -> None:
    """redis-py caches only with Redis 7.4 or later, and not with Valkey."""
    client = redis.Redis.from_url(server.url, protocol=3, cache_config=CacheConfig())
    with client, pytest.raises(ConfigurationError, match="cache_config"):
        Shampoo.connect(client)


def test_close_leaves_the_callers_connections_open(server: Server) -> None:
    with redis.Redis.from_url(server.url) as client:
        connection_id = client.client_id()
        with Shampoo.connect(client) as shampoo:
            run_one_job(shampoo)
        assert client.client_id() == connection_id


def test_client_of_the_wrong_mode_is_rejected(mode: ClientMode) -> None:
    client, hint = (redis.asyncio.Redis(), "AsyncShampoo") if mode.name == "sync" else (redis.Redis(), "Shampoo")
    with pytest.raises(ConfigurationError, match=f"to {hint}.connect"):
        mode.connect(client)


@pytest.mark.costly
def test_pool_with_one_connection_is_enough(private_queue: Queue, server: Server, mode: ClientMode) -> None:
    library = library_for(mode)
    client = library.Redis.from_pool(library.BlockingConnectionPool.from_url(server.url, max_connections=1))
    conductor = mode.connect(client, profile=private_queue.profile, durability="fsynced").client("c")
    with pytest.raises(JobNotFound):
        conductor.job_release(job_id="none")
    assert {job.state for job in conductor.create_many([{"kind": "k"}] * 60)} == {"queued"}
    close_client(client, mode)


@pytest.mark.costly
def test_clients_own_retry_policy_is_bypassed(private_queue: Queue, proxy: Proxy, mode: ClientMode) -> None:
    library = library_for(mode)
    client = library.Redis.from_url(proxy.url, protocol=2, retry=library.retry.Retry(NoBackoff(), 5))
    conductor = mode.connect(client, profile=private_queue.profile, retry_seconds=0).client("c")
    proxy.plan(Kind.LOSE_REQUEST)
    with pytest.raises(Unavailable):
        conductor.job_create(kind="k")
    assert "job.created" not in private_queue.events()
    close_client(client, mode)
