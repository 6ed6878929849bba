"""Pumps beside one another, beside the lanes, and when they stop."""

from __future__ import annotations

import hashlib
import json
import logging
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.pump import Limits
from shampoo_queue.transport import scripts
from shampoo_queue.worker import Job
from tests.conftest import REAL
from tests.pump.queue import QUICK_PATIENCE, Sender, pump, pumping
from tests.pump.sink import Sink, after, silence
from tests.support.queue import Queue
from tests.support.servers import wait_until

pytestmark = pytest.mark.parametrize("engine", REAL, indirect=True)


def test_two_pumps_side_by_side_make_each_delivery_once(queue: Queue) -> None:
    with Sink() as sink:
        sender = Sender(queue)
        sink.on("/", after(0.01, 200))
        host_policy = replace(QUICK_PATIENCE, max_waiting=4)
        with pumping(queue, pump(host_policy=host_policy, concurrency=4), pump(host_policy=host_policy, concurrency=4)):
            jobs = [sender.create(sink.uri()) for _ in range(200)]
            assert {sender.ended(job_id).state for job_id in jobs} == {"completed"}
        assert Counter(one.job_id for one in sink.requests) == Counter(jobs)
        holders = {
            event["holder"] for job_id in jobs for event in sender.events(job_id) if event.get("to") == "claimed"
        }
        assert holders == {"pump-0", "pump-1"}


def test_a_queue_that_is_away_costs_no_job_its_last_attempt(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    acheck, outage = Job.acheck, iter([True, True])

    async def flaky_acheck(job: Job) -> None:
        if next(outage, False):
            raise Unavailable("the connection failed")
        await acheck(job)

    monkeypatch.setattr(Job, "acheck", flaky_acheck)
    with Sink() as sink:
        sender = Sender(queue)
        job_id = sender.create(sink.on("/ok", 200))
        worker = queue.shampoo.client("w")
        for _ in range(4):
            worker.release(worker.job_claim())
        with pumping(queue, pump()):
            assert sender.ended(job_id).state == "completed"
        assert len(sink.requests) == 1


def _lane_keys(queue: Queue) -> dict[str, Any]:
    return {key: fields for key, fields in queue.contents().items() if key.split(":")[2].startswith(("lane", "quorum"))}


def test_the_pump_touches_no_lane_and_runs_no_script_but_those_of_a_workers_jobs(queue: Queue) -> None:
    with Sink() as sink:
        sender = Sender(queue)
        quorum = queue.shampoo.registry.open_quorum("p", ["c"])
        lane = sender.client.lane_create(quorum_id=quorum).lane_id
        paths = [sink.on("/ok", 200), sink.on("/no", 400), sink.on("/again", 503, 200), "http://10.0.0.1/", "no uri"]
        for uri in paths:
            sender.client.job_create(kind="delivery", lane_id=lane, payload=json.dumps({"uri": uri}))
        before = _lane_keys(queue)
        assert before
        queue.command("SCRIPT", "FLUSH")
        with pumping(queue, pump()):
            wait_until(lambda: not _open_jobs(queue), "every job has ended")
        ran = _loaded(queue)
        maintenance = {"maintenance_take", "maintenance_end", "job_scan", "job_prune", "history_trim"}
        assert ran - maintenance <= {"jobs_turn", "job_claim", "job_renew", "job_wait", "job_get"}
        assert {"jobs_turn", "job_renew"} <= ran
        assert _lane_keys(queue) == before
        assert sender.client.lane_list(project="p").lanes[0].state == "open"


def _open_jobs(queue: Queue) -> int:
    # Read from the raw keys, since a move of ours would be taken for the pump's.
    states = [fields[1]["state"] for key, fields in queue.contents().items() if key.split(":")[2] == "job"]
    return sum(state not in ("completed", "failed") for state in states)


def _loaded(queue: Queue) -> set[str]:
    """The scripts that the server was given since it was told to forget all."""
    names = [path.stem for path in scripts.folder().glob("[a-z]*.lua")]
    shas = [hashlib.sha1(scripts.script(name).text.encode()).hexdigest() for name in names]
    found = queue.command("SCRIPT", "EXISTS", *shas)
    return {name for name, there in zip(names, found, strict=True) if there}


def test_a_stop_gives_back_at_once_what_waits_for_its_host_and_lets_the_rest_end(queue: Queue) -> None:
    with Sink() as sink:
        sender = Sender(queue)
        jobs = [sender.create(sink.on("/", after(1.0, 200))) for _ in range(6)]
        one = pump(limits=Limits(), host_policy=replace(QUICK_PATIENCE, per_host=2))
        with pumping(queue, one):
            sink.wait_for(2)
            one.worker.stop()
            wait_until(lambda: one.worker.stats().state == "stopped", "the pump has stopped")
        states = Counter(sender.client.job(job_id).state for job_id in jobs)
        assert states == {"completed": 2, "queued": 4}
        assert Counter(reason for job_id in jobs for reason in sender.reasons(job_id)) == {
            "drained: the pump is stopping": 4
        }


def test_a_host_that_comes_back_gets_its_jobs_without_having_burnt_their_attempts(queue: Queue) -> None:
    with Sink() as sink:
        sender = Sender(queue)
        sink.on("/", *[500] * 8, 200)
        jobs = [sender.create(sink.uri()) for _ in range(100)]
        host_policy = replace(QUICK_PATIENCE, first_pause_seconds=0.3)
        with pumping(queue, pump(host_policy=host_policy, backoff_seconds=(0.3,))):
            attempts = [sender.ended(job_id).attempts for job_id in jobs]
        assert sum(attempts) == len(sink.requests) == 108
        assert max(attempts) <= 3


def test_a_cancelled_jobs_delivery_is_cut_at_the_next_renewal(queue: Queue) -> None:
    with Sink() as sink:
        sender = Sender(queue)
        job_id = sender.create(sink.on("/", silence))
        with pumping(queue, pump(limits=Limits(), lease_seconds=3)):
            sink.wait_for(1)
            queue.shampoo.ops.cancel(job_id, "no longer wanted")
            wait_until(lambda: not sink.open_now, "the delivery is cut")
        assert sender.client.job(job_id).state == "failed"


def test_neither_payloads_nor_receivers_words_reach_the_log_or_the_history(
    queue: Queue, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    with Sink() as sink:
        sender = Sender(queue)
        fields: dict[str, Any] = {"headers": {"Authorization": "Bearer MARKER"}, "body": "MARKER"}
        jobs = [
            sender.create(sink.on("/MARKER?MARKER", 500, 400), **fields),
            sender.create("http://MARKER:MARKER@example.com/", **fields),
            sender.create(sink.uri(), headers={"Host": "MARKER"}),
            sender.create_raw('{"uri": MARKER'),
        ]
        with pumping(queue, pump()):
            assert {sender.ended(job_id).state for job_id in jobs} == {"failed"}
        said = caplog.text + repr([sender.events(job_id) for job_id in jobs])
        assert "outcome" in caplog.text
        assert "MARKER" not in said
