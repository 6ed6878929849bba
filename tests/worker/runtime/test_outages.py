"""Lost and late replies, server restarts and failovers."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.worker import Job, Worker
from tests.support.programs import require
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Engine
from tests.support.servers import Server, valkey, wait_until
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, WorkerClock, make_worker

pytestmark = pytest.mark.direct_only


@pytest.fixture
def proxy(harness: Harness) -> Iterator[Proxy]:
    """Route the workers through a fault proxy, with client-level retries off."""
    harness.client.claim_many(1)  # loads the script, so that a planned fault does not hit a NOSCRIPT reply
    with (
        # Their calls would take a fault that is meant for a claim.
        patch("shampoo_queue.worker.runtime.profile_run.ProfileRun._send_heartbeat"),
        patch("shampoo_queue.worker.runtime.profile_run.ProfileRun._check_grants"),
        Proxy(harness.queue.connection_options["path"]) as proxy,
        Shampoo.connect(proxy.url, profile=harness.queue.profile, retry_seconds=0) as harness.shampoo,
    ):
        yield proxy


def test_claim_whose_reply_outlasts_its_lease_is_not_started(
    harness: Harness, proxy: Proxy, worker_clock: WorkerClock
) -> None:
    worker = Worker()
    attempts = []
    worker.handles("k")(lambda job: attempts.append(job.attempts))
    job_id = harness.create()
    fault = proxy.plan(Kind.HOLD_REPLY)
    with harness.run(worker, burst=True) as run:
        fault.wait_triggered()
        worker_clock.advance(300)
        fault.release()
        run.join()
    assert attempts == [1]
    assert harness.events(job_id) == ["created", "claimed", "deferred", "claimed", "completed"]


def test_check_raises_unavailable_when_the_reply_is_lost(harness: Harness, proxy: Proxy) -> None:
    worker = Worker()

    @worker.handles("k", concurrency=1, attempts=1)
    def handle(job: Job) -> None:
        proxy.plan(Kind.LOSE_REPLY)
        with pytest.raises(Unavailable):
            job.check()

    harness.create()
    assert harness.burst(worker).completed == 1


def test_claims_with_a_lost_reply_are_recovered(harness: Harness, proxy: Proxy) -> None:
    jobs = harness.create_many(5)
    fault = proxy.plan(Kind.LOSE_REPLY)
    assert harness.burst(make_worker()).completed == 5
    fault.wait_triggered()
    assert {harness.job(job_id).attempts for job_id in jobs} == {1}


def test_claims_with_a_lost_reply_are_deferred_at_shutdown(harness: Harness, proxy: Proxy) -> None:
    jobs = harness.create_many(5)
    fault = proxy.plan(Kind.LOSE_REPLY)
    with harness.run(make_worker()) as run:
        fault.wait_triggered()
        run.stop()
    assert {(job.state, job.attempts) for job in map(harness.job, jobs)} <= {("queued", 0), ("completed", 1)}


def test_wakeup_with_a_lost_reply_is_recovered(harness: Harness, proxy: Proxy) -> None:
    with harness.run(make_worker()):
        harness.await_idle()
        fault = proxy.plan(Kind.LOSE_REPLY)
        assert harness.wait(harness.create()).attempts == 1
        fault.wait_triggered()


def test_combined_result_and_claim_with_a_lost_reply_is_recovered(harness: Harness, proxy: Proxy, gate: Gate) -> None:
    jobs = harness.create_many(2, "wait", gate.path)
    with harness.run(make_worker(concurrency=1), burst=True) as run:
        gate.await_arrival()
        fault = proxy.plan(Kind.LOSE_REPLY)
        gate.open()
        assert run.join().completed == 2
        fault.wait_triggered()
    assert {harness.job(job_id).attempts for job_id in jobs} == {1}


def test_forced_stop_during_an_outage_reports_unsent_results(
    harness: Harness, proxy: Proxy, gate: Gate, worker_clock: WorkerClock
) -> None:
    harness.create("wait", gate.path)
    with harness.run(make_worker(concurrency=1)) as run:
        gate.await_arrival()
        proxy.close()
        worker_clock.advance(100)
        wait_until(lambda: run.worker.stats().state == "reconnecting", "the renewal has failed")
        stats = run.stop(now=True)
    assert (stats.unsent, stats.lost) == (1, 0)


@pytest.mark.integration
class TestNewPassword:
    @pytest.fixture
    def server(self, tmp_path: Path) -> Iterator[Server]:
        with Server(require("redis-server"), tmp_path) as server:
            yield server

    @pytest.fixture
    def engine(self, server: Server) -> Engine:
        return Engine("dedicated", server.url, lambda: None)

    def test_worker_waits_while_redis_requires_a_password(
        self, harness: Harness, server: Server, caplog: pytest.LogCaptureFixture
    ) -> None:
        with (
            harness.queue.connect(retry_seconds=0) as harness.shampoo,
            harness.run(make_worker()),
            server.client(single_connection_client=True) as admin,
        ):
            harness.await_idle()
            admin.config_set("requirepass", "new")
            admin.client_kill_filter(_type="normal")
            wait_until(lambda: "password" in caplog.text, "the worker reports the password")
            admin.config_set("requirepass", "")
            assert harness.wait(harness.create()).state == "completed"
        assert "internal error" not in caplog.text


@pytest.mark.integration
class TestDedicatedServer:
    @pytest.fixture
    def server(self, tmp_path: Path) -> Iterator[Server]:
        with Server(valkey(), tmp_path, "--appendonly", "yes", "--appendfsync", "always") as server:
            yield server

    @pytest.fixture
    def engine(self, server: Server) -> Engine:
        return Engine("dedicated", server.url, lambda: None)

    def test_worker_survives_restarts(
        self, harness: Harness, server: Server, tmp_path: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        with harness.queue.connect(retry_seconds=0) as harness.shampoo, harness.run(make_worker()) as run:
            for restart in range(2):
                gate = Gate(str(tmp_path / f"gate-{restart}"))
                interrupted = harness.create("wait", gate.path)
                gate.await_arrival()
                jobs = harness.create_many(30, "sleep", 0.02)
                server.stop()
                gate.open()
                wait_until(lambda: run.worker.stats().state == "reconnecting", "the outage is noticed")
                server.start()
                assert harness.wait(interrupted).attempts == 1
                assert {harness.wait(job_id).state for job_id in [*jobs, harness.create()]} == {"completed"}
        assert 2 <= caplog.text.count("retrying until") == caplog.text.count("reconnected to the queue") <= 6
        wait_until(lambda: str(server.call("CLIENT", "LIST")).count("lib-name=redis-py") <= 2, "no connection leaks")

    def test_logged_outage_includes_the_time_before_it_was_noticed(
        self, harness: Harness, server: Server, gate: Gate, worker_clock: WorkerClock, caplog: pytest.LogCaptureFixture
    ) -> None:
        worker_clock.freeze()
        worker = make_worker(concurrency=1)
        with (
            patch("shampoo_queue.worker.runtime.outage.now", worker_clock.now),
            harness.queue.connect(retry_seconds=0) as harness.shampoo,
            harness.run(worker),
        ):
            harness.await_idle()
            worker_clock.advance(40)  # not part of the outage
            harness.create("wait", gate.path)
            gate.await_arrival()
            server.stop()
            worker_clock.advance(10)
            gate.open()
            wait_until(lambda: worker.stats().state == "reconnecting", "the outage is noticed")
            server.start()
            worker_clock.advance(5)
            wait_until(lambda: "reconnected" in caplog.text, "the outage ends")
            worker_clock.thaw()
        assert "reconnected to the queue 15.0 s after" in caplog.text

    def test_worker_waits_while_the_server_is_a_replica(self, harness: Harness, server: Server) -> None:
        with harness.queue.connect(retry_seconds=0) as harness.shampoo, harness.run(make_worker()) as run:
            harness.await_idle()
            server.call("REPLICAOF", "127.0.0.1", 1)
            wait_until(lambda: run.worker.stats().state == "reconnecting", "the demotion is noticed")
            server.call("REPLICAOF", "NO", "ONE")
            assert harness.wait(harness.create()).state == "completed"
