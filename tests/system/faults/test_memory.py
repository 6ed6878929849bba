"""A server at its memory limit rejects new work. The backlog still drains, and retention frees the memory."""

import asyncio
from contextlib import closing
from typing import Any

import pytest

from shampoo_queue import App, JobOutcome, current_job
from shampoo_queue.contract.errors import QuotaExceeded, Unavailable
from tests.support.load import full_history
from tests.support.retention import profile_fields, prune_jobs, set_retention, stored_job_ids
from tests.support.servers import Server, wait_until
from tests.support.writes import ALL_WRITES, JOB, Session
from tests.system.faults import injection
from tests.system.faults.helpers import OpenScenario, StartServer, both_servers, rejected, unchanged

pytestmark = pytest.mark.integration

MIB = 2**20
CREATING = {"job_create", "enqueue", "lane_create", "lane_note"}
REGISTERING = {"quorum_open", "add_task"}
ADMITTING = {"add_principal", "grant"}  # whoever is to empty the server may need access first
DRAINING = {"job_claim", "job_complete", "job_release", "renew", "release", "defer", "fail", "complete", "cancel"}
DRAINING |= {"send"}  # a job that waits for a message cannot finish otherwise
REVOKING = {"revoke", "set_conductor", "disable_principal", "quorum_close", "remove_participant", "close_task"}
BOUNDED = {"limit_kind", "add_participant"}  # each shares its script with a write that must work on a full server


def used_memory(server: Server) -> int:
    return int(server.call("INFO", "memory")["used_memory"])


@both_servers
def test_writes_that_add_data_are_rejected(server: Server, open_scenario: OpenScenario) -> None:
    for write in (write for write in ALL_WRITES if write.method in CREATING | REGISTERING):
        scenario = open_scenario(server.url)
        session = Session(scenario.queue.shampoo)
        write.prepare(scenario)
        with unchanged(scenario.queue), injection.out_of_memory(server), rejected("out of memory"):
            write.run(session, scenario)
        assert write.run(session, scenario) == write.expected(scenario), write.name


@both_servers
def test_writes_that_drain_work_or_change_access_succeed(server: Server, open_scenario: OpenScenario) -> None:
    for write in (write for write in ALL_WRITES if write.method in DRAINING | ADMITTING | REVOKING | BOUNDED):
        scenario = open_scenario(server.url)
        write.prepare(scenario)
        last_event = scenario.last_event_id()
        with injection.out_of_memory(server):
            assert write.run(Session(scenario.queue.shampoo), scenario) == write.expected(scenario), write.name
            assert scenario.events_after(last_event) == write.events, write.name


@both_servers
def test_values_stop_growing_on_a_server_that_is_over_its_limit(server: Server, open_scenario: OpenScenario) -> None:
    scenario = open_scenario(server.url)
    scenario.claim_job()
    arguments = {"job_id": scenario.job, "fence": scenario.claim.fence, "value": "x" * 6_000}
    for name in ("first", "second"):
        with (
            injection.out_of_memory(server),
            unchanged(scenario.queue),
            pytest.raises(QuotaExceeded, match="no memory"),
        ):
            scenario.worker.call("job_save", arguments | {"name": name, "step": True})
        scenario.worker.call("job_save", arguments | {"name": name})
        with injection.out_of_memory(server):
            scenario.worker.call("job_save", arguments | {"name": f"cursor of {name}", "value": 7})


@both_servers
@pytest.mark.parametrize("first_use", ["step", "load", "save"])
def test_job_without_values_waits_for_memory_and_one_with_values_finishes(server: Server, first_use: str) -> None:
    app, drafts = App(server.url), list[str]()

    @app.job(max_attempts=1)
    def article(title: str) -> None:
        job = current_job()
        if first_use != "step":
            getattr(job, first_use)("cursor", 0)
        job.step("draft", drafts.append, title)
        job.receive("approval")
        job.step("publish", lambda: "x" * 5_000)

    with closing(app):
        old = article.enqueue("old")
        app.run(burst=True)
        new = article.enqueue("new")
        with injection.configured(server, "maxmemory", used_memory(server) // 2):
            old.send("approval", True)
            app.run(burst=True)
            assert (old.info().status, new.info().status, new.info().attempts) == ("completed", "delayed", 0)
        assert drafts == ["old"]
        app.queue.ops.run_now(new.job_id)
        app.run(burst=True)
        assert (drafts, new.info().waiting_for) == (["old", "new"], "approval")


@both_servers
def test_async_job_without_values_waits_for_memory(server: Server) -> None:
    app, drafts = App(server.url), list[str]()

    @app.job(max_attempts=1)
    async def article() -> None:
        steps = [current_job().astep(title, drafts.append, title) for title in ("short", "long")]
        await asyncio.gather(*steps, return_exceptions=True)

    with closing(app):
        handle = article.enqueue()
        with injection.configured(server, "maxmemory", used_memory(server) // 2):
            app.run(burst=True)
        assert (handle.info().status, handle.info().attempts, drafts) == ("delayed", 0, [])


@both_servers
def test_large_create_near_the_limit_is_atomic(server: Server, open_scenario: OpenScenario) -> None:
    scenario = open_scenario(server.url)
    payload, outcomes = "x" * 1_000_000, set()
    for headroom in range(0, 3_200_000, 400_000):
        before = scenario.queue.contents()
        try:
            with injection.configured(server, "maxmemory", used_memory(server) + headroom):
                scenario.conductor.job_create(**JOB, payload=payload)
        except Unavailable:
            outcomes.add("rejected")
            assert scenario.queue.contents() == before
        else:
            outcomes.add("created")
            assert scenario.worker.job_claim().payload == payload
    assert outcomes == {"rejected", "created"}


@both_servers
@pytest.mark.parametrize(("payload_bytes", "headroom"), [(16_384, 4 * MIB), (200, MIB)])
def test_full_server_drains_and_pruning_frees_memory(
    payload_bytes: int, headroom: int, start_server: StartServer, open_scenario: OpenScenario
) -> None:
    server = start_server("--lazyfree-lazy-user-del", "no", "--latency-tracking", "no")
    scenario = open_scenario(server.url)
    queue, worker, clock = scenario.queue, scenario.worker, scenario.queue.stop_clock()
    scenario.load_scripts()
    # The defaults would shrink with the server, and leave little to prune.
    set_retention(queue, keep_jobs=None, keep_jobs_bytes=None, keep_history=None)
    job: dict[str, Any] = JOB | {"payload": "x" * payload_bytes}
    limit = used_memory(server) + headroom
    created = set()
    with injection.configured(server, "maxmemory", limit), rejected("out of memory"):
        while True:
            created.add(scenario.conductor.job_create(**job).job_id)
    assert len(created) > 100
    worker.claim_many(20, lease_seconds=1)
    clock.advance(1)

    # Client buffers come and go, so only the lowest limit keeps the server full throughout.
    with injection.out_of_memory(server):
        worker.release(worker.job_claim())
        while claims := worker.claim_many(50):
            worker.finish_many(JobOutcome(claim, "completed") for claim in claims)
        assert {event.entity_id for event in full_history(queue) if event.event == "job.completed"} == created
        assert scenario.ops.expire() == 0
        assert stored_job_ids(queue) == created
        set_retention(queue, keep_jobs=5, keep_history=100)
        # A change of a setting that is a hundredth event has run a step already, so the number left to prune varies.
        prune_jobs(queue)
        assert len(stored_job_ids(queue)) == 5

    with injection.configured(server, "maxmemory", limit):
        queue.create(scenario.conductor, 10, **job)


@both_servers
def test_draining_a_full_server_deletes_jobs_and_events(server: Server, open_scenario: OpenScenario) -> None:
    scenario = open_scenario(server.url)
    queue, worker = scenario.queue, scenario.worker
    set_retention(queue, keep_jobs=5, keep_failed=5, keep_history=100)
    scenario.conductor.create_many([JOB] * 500)
    with injection.out_of_memory(server):
        while claims := worker.claim_many(50):
            worker.finish_many(JobOutcome(claim, "completed") for claim in claims[1:])
            worker.fail(claims[0])
    assert len(stored_job_ids(queue)) <= 110
    assert len(full_history(queue)) <= 300
    assert "retention_error" not in profile_fields(queue)


def test_volatile_eviction_loses_no_job(start_server: StartServer, open_scenario: OpenScenario) -> None:
    server = start_server("--maxmemory-policy", "volatile-lru")
    scenario = open_scenario(server.url)
    assert any("noeviction" in warning for warning in scenario.queue.shampoo.warnings)
    job_ids = [scenario.conductor.job_create(**JOB, payload="x", request_id=f"mine-{n}").job_id for n in range(40)]
    with injection.out_of_memory(server):
        assert [scenario.worker.job_claim().job_id for _ in job_ids] == job_ids
    assert server.call("INFO", "stats")["evicted_keys"] > 0


def test_retention_bounds_memory_and_keeps_unfinished_jobs(server: Server, open_scenario: OpenScenario) -> None:
    scenario = open_scenario(server.url)
    queue = scenario.queue
    scenario.claim_job()
    set_retention(queue, keep_jobs=100, keep_jobs_bytes=MIB, keep_history=200)
    baseline = used_memory(server)
    scenario.conductor.create_many(JOB | {"kind": "other", "payload": payload} for payload in ["", "x" * 65_536] * 150)
    assert used_memory(server) > baseline + 9 * MIB
    scenario.worker.finish_many(
        JobOutcome(claim, "completed") for claim in scenario.worker.claim_many(300, kind="other")
    )
    wait_until(lambda: used_memory(server) < baseline + 4 * MIB, "the memory is freed")
    assert scenario.worker.complete(scenario.claim).state == "completed"
    assert scenario.worker.job_claim().job_id == scenario.other_job
