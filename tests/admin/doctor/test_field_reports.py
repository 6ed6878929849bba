"""Field report 5: a claimed entry with no expiry record is found, by the doctor too, and never lost to a repair."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.admin.doctor.scene import Scene
from tests.admin.doctor.test_drifts import job, no_deadline_anywhere, ready, running_lost
from tests.conftest import REAL
from tests.support.queue import Engine
from tests.support.servers import Server, valkey

every_engine = pytest.mark.parametrize("engine", REAL, indirect=True)


def claim_again(stage: Scene, job_id: str) -> int:
    """Let the lease pass, claim, and give the number of the attempt."""
    key = stage.key("job", job_id)
    facts = stage.jobs()[job_id]
    for index, member in (("ready", ready(facts, job_id)), ("running", job_id)):
        parts = (facts["project"], facts["kind"]) if index == "ready" else (facts["kind"],)
        stage.command("ZADD", stage.key(index, *parts), 1, member)
    stage.command("HSET", key, "lease_until", 1)
    assert stage.repair() == []
    attempts = 0
    while (claim := stage.shampoo.client("star").job_claim(kind=facts["kind"])).claimed:
        attempts = (claim.attempts or 0) if claim.job_id == job_id else attempts
    return attempts


@every_engine
@pytest.mark.parametrize("lost", ["the index entry", "the lease", "both", "the entry of what runs"])
def test_a_claim_without_a_record_of_its_end_is_found_and_claimable_again(stage: Scene, lost: str) -> None:
    job_id, facts = job(stage, "claimed", "build")
    if lost == "the index entry":
        stage.command("ZREM", stage.key("ready", facts["project"], "build"), ready(facts, job_id))
    elif lost == "the lease":
        stage.command("HDEL", stage.key("job", job_id), "lease_until")
    elif lost == "both":
        no_deadline_anywhere(stage)
    else:
        running_lost(stage)
    assert stage.walk()
    assert stage.repair() == []
    assert lost == "both" or stage.jobs()[job_id]["lease_until"] == facts["lease_until"]
    assert claim_again(stage, job_id) == int(facts["attempts"]) + 1


@pytest.mark.slow
def test_a_server_that_evicts_what_may_expire_costs_no_entry(tmp_path: Path) -> None:
    """The policy volatile-lru under pressure: nothing but passing keys goes, so the doctor finds nothing."""
    server = Server(valkey(), tmp_path, "--maxmemory-policy", "volatile-lru")
    server.start()
    try:
        stage = Scene(Engine("evicting", server.url, server.stop))
        stage.fill()
        boss = stage.shampoo.client("boss")
        for number in range(200):
            boss.job_create(kind="build", project="q:r", payload="x" * 500, request_id=f"mine-{number}")
        used = int(server.call("INFO", "memory")["used_memory"])
        server.call("CONFIG", "SET", "maxmemory", used - 50_000)
        stage.drain()
        server.call("CONFIG", "SET", "maxmemory", 0)
        assert int(server.call("INFO", "stats")["evicted_keys"]) > 0
        assert stage.walk() == []
        stage.shampoo.close()
    finally:
        server.stop()
