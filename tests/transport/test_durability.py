"""A write returns once it is as durable as requested. Otherwise it stays applied and raises `NotDurable`."""

from collections.abc import Iterator
from typing import Any

import pytest

from shampoo_queue import EngineError, JobOutcome, Shampoo
from shampoo_queue.contract.errors import Denied, JobNotFound, NotDurable
from tests.support.bulk import collect_results
from tests.support.client_modes import ClientMode
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Server, wait_until
from tests.transport.helpers import (
    StartServer,
    count_commands,
    replicate,
)

WEAK_SETTINGS = ["appendonly no", "appendfsync everysec", "no-appendfsync-on-rewrite yes"]


def confirmed_levels(shampoo: Any) -> set[str]:
    """Make single and batch writes of every kind, and return the durability levels they report."""
    client = shampoo.client("c")
    results = [client.job_create(kind="k"), claim := client.job_claim(), client.release(claim)]
    results += [claim := client.job_claim(), client.complete(claim), *client.create_many([{"kind": "k"}] * 30)]
    claims = client.claim_many(30)
    results += claims + client.finish_many([JobOutcome(claim, "completed") for claim in claims])
    assert len(results) == 95
    return {result.meta.durability for result in results}


@pytest.fixture
def unreplicated(private_queue: Queue) -> Iterator[Shampoo]:
    """A connection that waits for a replica that does not exist."""
    with private_queue.connect(durability="replicated:1", durability_seconds=0.01) as shampoo:
        yield shampoo


@pytest.fixture
def replica(server: Server, start_server: StartServer) -> Server:
    replica = start_server()
    replicate(replica, server.port)
    return replica


@pytest.mark.parametrize("level", ["fsynced", "replicated:1"])
def test_fakeredis_supports_only_memory(level: str) -> None:
    with pytest.raises(EngineError, match="neither disk nor replicas"):
        Shampoo.connect("memory://durable", durability=level)


@pytest.mark.costly
def test_default_level_does_not_wait(private_queue: Queue, server: Server) -> None:
    assert confirmed_levels(private_queue.shampoo) == {"memory"}
    assert count_commands(server, "wait") == 0


@pytest.mark.costly
def test_fsynced_writes_survive_a_crash(private_queue: Queue, server: Server, mode: ClientMode) -> None:
    assert confirmed_levels(mode.open(private_queue, durability="fsynced")) == {"fsynced"}
    server.kill()
    server.start()
    assert private_queue.events().count("job.completed") == 31


@pytest.mark.costly
@pytest.mark.parametrize("variant", ["waitaof", "info", "redis7"])
def test_fsynced_waits_for_the_first_file_but_not_for_a_later_rewrite(start_server: StartServer, variant: str) -> None:
    binary = require("redis-server") if variant == "redis7" else None
    server = start_server("--appendonly", "no", "--appendfsync", "always", binary=binary)
    if variant == "info":
        server.call("ACL", "SETUSER", "default", "-waitaof")
    with Shampoo.connect(server.url) as shampoo:
        shampoo.registry.add_principal("c", conductor=True, grants=[""])

    server.call("CONFIG", "SET", "rdb-key-save-delay", 10_000_000, "appendonly", "yes")
    with (
        Shampoo.connect(server.url, durability="fsynced", durability_seconds=0.1) as shampoo,
        pytest.raises(NotDurable, match="first append-only file"),
    ):
        shampoo.client("c").job_create(kind="k")
    server.call("CONFIG", "SET", "appendonly", "no")
    server.call("CONFIG", "SET", "rdb-key-save-delay", 0, "appendonly", "yes")
    wait_until(lambda: not server.call("INFO", "persistence")["aof_rewrite_in_progress"], "the file is written")
    server.call("CONFIG", "SET", "rdb-key-save-delay", 10_000_000)
    server.call("BGREWRITEAOF")
    with Shampoo.connect(server.url, durability="fsynced") as shampoo:
        assert shampoo.client("c").job_create(kind="k").meta.durability == "fsynced"
    server.call("CONFIG", "SET", "appendonly", "no")  # ends the rewriting process


@pytest.mark.costly
@pytest.mark.parametrize("setting", WEAK_SETTINGS)
def test_weak_fsync_setting_fails_writes_and_new_clients(private_queue: Queue, server: Server, setting: str) -> None:
    name, value = setting.split()
    with private_queue.connect(durability="fsynced") as shampoo:
        server.call("CONFIG", "SET", name, value)
        with pytest.raises(NotDurable, match="no longer fsyncs"):
            shampoo.client("c").job_create(kind="k")
    with pytest.raises(EngineError, match=f"CONFIG SET {name}") as refusal:
        private_queue.connect(durability="fsynced")
    assert ("Do not skip CONFIG SET" in str(refusal.value)) == (name == "appendonly")


@pytest.mark.costly
@pytest.mark.parametrize(("level", "command"), [("fsynced", "CONFIG"), ("replicated:1", "WAIT")])
def test_missing_permission_fails_writes_and_new_clients(
    private_queue: Queue, server: Server, level: str, command: str
) -> None:
    with private_queue.connect(durability=level) as shampoo:
        server.call("ACL", "SETUSER", "default", f"-{command}")
        with pytest.raises(NotDurable, match="rejected the check"):
            shampoo.client("c").job_create(kind="k")
    with pytest.raises(EngineError, match=f"needs {command}"):
        private_queue.connect(durability=level)


@pytest.mark.parametrize(("level", "command"), [("fsynced", "CONFIG"), ("replicated:1", "WAIT")])
def test_disabled_command_fails_on_connect(start_server: StartServer, level: str, command: str) -> None:
    server = start_server("--appendonly", "yes", "--rename-command", command, "")
    with pytest.raises(EngineError, match=f"needs {command}"):
        Shampoo.connect(server.url, durability=level)


@pytest.mark.costly
def test_missing_replica_is_a_warning_on_connect(unreplicated: Shampoo) -> None:
    (warning,) = unreplicated.warnings
    assert "has 0 of the 1 replicas" in warning


@pytest.mark.costly
def test_not_durable_includes_the_result_and_is_safe_to_retry(private_queue: Queue, unreplicated: Shampoo) -> None:
    client = unreplicated.client("c")
    with pytest.raises(NotDurable, match="applied but is not replicated:1: 0 of 1 replicas") as raised:
        client.job_create(kind="k")
    error = raised.value
    assert error.message.endswith("a crash or failover can undo it")
    assert (error.code, error.written, error.outcome_unknown, error.retryable) == ("unavailable", True, False, True)
    with pytest.raises(NotDurable) as retried:
        client.job_create(kind="k", request_id=error.request_id)
    assert retried.value.result.job_id == error.result.job_id
    assert private_queue.events().count("job.created") == 1
    with pytest.raises(NotDurable) as claimed:
        client.call("job_claim", {})
    assert claimed.value.result["job_id"] == error.result.job_id
    assert claimed.value.result.meta.fence


@pytest.mark.costly
def test_repeating_an_unconfirmed_revocation_does_not_report_success(unreplicated: Shampoo) -> None:
    for changed in (True, False):
        with pytest.raises(NotDurable) as raised:
            unreplicated.registry.revoke("c", "")
        assert raised.value.result is changed


@pytest.mark.costly
def test_calls_that_change_nothing_do_not_wait(unreplicated: Shampoo, server: Server) -> None:
    client = unreplicated.client("c")
    before = count_commands(server, "wait")
    client.lane_list()
    client.job_claim()
    client.claim_many(2)
    client.claim_wait(timeout=0.05)
    with pytest.raises(Denied):
        client.create_many([{"kind": "k", "project": "not granted"}])
    with pytest.raises(JobNotFound):
        client.job_release(job_id="none")
    assert count_commands(server, "wait") == before


@pytest.mark.costly
def test_batches_report_durability_per_item(unreplicated: Shampoo) -> None:
    client = unreplicated.client("c")
    applied, rejected = collect_results(client.create_many, [{"kind": "k"}, {"kind": "k", "project": "not granted"}])
    assert isinstance(applied, NotDurable)
    assert not isinstance(rejected, NotDurable)
    with pytest.raises(NotDurable) as raised:
        client.claim_many(2)
    with pytest.raises(NotDurable) as resumed:
        client.resend(raised.value)
    (claim,) = raised.value.result
    assert [again.fence for again in resumed.value.result] == [claim.fence]
    assert (claim.job_id, claim.durability) == (applied.result.job_id, "memory")


@pytest.mark.costly
def test_multi_step_operation_finishes_before_raising(private_queue: Queue, unreplicated: Shampoo) -> None:
    with pytest.raises(NotDurable) as raised:
        unreplicated.registry.issue_token("c")
    assert private_queue.command("EXISTS", f"shampoo:{{-}}:token:{raised.value.result.token_id}") == 1


@pytest.mark.integration
def test_replicated_write_is_on_the_replica_when_it_returns(
    private_queue: Queue, replica: Server, mode: ClientMode
) -> None:
    shampoo = mode.open(private_queue, durability="replicated:1", durability_seconds=30)
    assert shampoo.warnings == []
    assert confirmed_levels(shampoo) == {"replicated:1"}
    job_id = shampoo.client("c").job_create(kind="k").job_id
    assert replica.call("EXISTS", private_queue.key("job", job_id)) == 1


@pytest.mark.integration
def test_replayed_result_waits_for_another_connections_write(private_queue: Queue, replica: Server) -> None:
    with private_queue.connect(durability="replicated:1", durability_seconds=0.3) as shampoo:
        replica.pause()
        private_queue.shampoo.client("c").job_create(kind="k", request_id="r")
        with pytest.raises(NotDurable) as raised:
            shampoo.client("c").job_create(kind="k", request_id="r")
    assert raised.value.result.replayed
