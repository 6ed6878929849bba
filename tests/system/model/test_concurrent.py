"""Concurrent calls on the real clock are linearizable with respect to the model of the whole queue.

The soak test checks each job separately. This also checks which job every claim returned.
"""

import pickle
import random
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import zip_longest
from math import inf
from typing import Any

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.admin.checks.replay import replay
from tests.support.queue import Queue
from tests.system.model.harness import call_tool, capture, find_new_id, parse_time, read_history
from tests.system.model.model import Model, Response
from tests.system.model.registry import Fields

GRANTS = {"conductor": ("p", "q"), "narrow": ("p",), "wide": ("p", "q"), "wildcard": ("*",)}
SECONDS = 1.6  # longer than the one-second leases


@dataclass(eq=False)
class Call:
    """A call and its response or error code, timed in monotonic nanoseconds and in epoch milliseconds."""

    client_id: str
    tool: str
    arguments: Fields
    options: Fields
    response: Any
    start: int
    end: int
    start_ms: int
    end_ms: int

    @property
    def wrote(self) -> bool:
        response = self.response
        return isinstance(response, Response) and response.result.get("claimed", True) and not response.replayed

    def apply(self, model: Model, now: int) -> Any:
        model.set_time(now)
        model.tick += 1
        new_id = find_new_id(self.response)
        return capture(lambda: model.call(self.client_id, self.tool, self.arguments, new_id=new_id, **self.options))


class Recorder:
    """Makes calls from any thread and records them."""

    def __init__(self, shampoo: Shampoo) -> None:
        self._shampoo = shampoo
        self.calls: list[Call] = []

    def call(self, client_id: str, tool: str, fence: int | None = None, **arguments: Any) -> Call:
        options = {"fence": fence, "request_id": uuid.uuid4().hex}
        start, start_ms = time.monotonic_ns(), time.time_ns() // 1_000_000
        response = capture(lambda: call_tool(self._shampoo.client(client_id), tool, arguments, **options))
        end, end_ms = time.monotonic_ns(), time.time_ns() // 1_000_000
        self.calls.append(call := Call(client_id, tool, arguments, options, response, start, end, start_ms, end_ms))
        return call


def run_client(recorder: Recorder, client_id: str, seed: int, job_ids: list[str]) -> None:
    """Claim jobs, finish or abandon them, and try to finish those of other clients."""
    rng = random.Random(seed)
    claims: list[tuple[str, int]] = []
    deadline = time.monotonic() + SECONDS
    while time.monotonic() < deadline:
        if client_id == "conductor" and rng.random() < 0.2:
            recorder.call(client_id, "job_create", kind=rng.choice("kl"), project=rng.choice("pq"))
        elif rng.random() < 0.4 or not claims:
            call = recorder.call(client_id, "job_claim", kind=rng.choice((None, "k", "l")), lease_seconds=1)
            if call.wrote and rng.random() < 0.8:
                claims.append((call.response.result["job_id"], call.response.fence))
        else:
            job_id, fence = claims.pop(rng.randrange(len(claims))) if rng.random() < 0.7 else (rng.choice(job_ids), 5)
            if outcome := rng.choice((None, None, "completed", "failed")):
                recorder.call(client_id, "job_complete", rng.choice((None, fence)), job_id=job_id, outcome=outcome)
            else:
                recorder.call(client_id, "job_release", rng.choice((None, fence)), job_id=job_id)
        if rng.random() < 0.2:
            time.sleep(rng.uniform(0, 0.1))


def assert_linearizable(model: Model, calls: list[Call], events: list[Any]) -> None:
    """Replay the writes in event order. Every other call must match the model at some point while it was in flight."""
    by_request = {call.options["request_id"]: call for call in calls if call.wrote}
    assert Counter(event.request_id for event in events) == Counter(by_request.keys())
    writes = [by_request[event.request_id] for event in events]
    times = [parse_time(event.at) for event in events]
    unexplained = {call for call in calls if not call.wrote}
    latest_start = 0
    for index, (write, now, next_ms) in enumerate(zip_longest(writes, times, times[1:])):
        assert write.end > latest_start, f"{write} returned before an earlier write started"
        assert write.apply(model, now) == write.response, write
        model.events.clear()  # keeps the copies below small
        latest_start = max(latest_start, write.start)
        earliest_end = min((later.end for later in writes[index + 1 :]), default=inf)
        snapshot = pickle.dumps(model)
        for call in [call for call in unexplained if call.end >= latest_start and call.start <= earliest_end]:
            bounds = (call.start_ms, min(call.end_ms, next_ms or call.end_ms))
            if any(call.apply(pickle.loads(snapshot), max(now, ms)) == call.response for ms in bounds):
                unexplained.remove(call)
    assert not unexplained


@pytest.mark.integration
def test_concurrent_calls_are_linearizable(queue: Queue) -> None:
    model, recorder = Model(0), Recorder(queue.shampoo)
    for client_id, grants in GRANTS.items():
        queue.principal(client_id, *grants, conductor=client_id == "conductor")
        model.add_principal(client_id, client_id == "conductor", grants)
    for n in range(12):
        recorder.call("conductor", "job_create", kind="kl"[n % 2], project="pq"[n % 3 == 0])
    job_ids = [find_new_id(call.response) for call in recorder.calls]
    # This job is reclaimed however the threads are scheduled: by one of them, or by the last call.
    recorder.call("conductor", "job_create", kind="abandoned", project="p")
    recorder.call("narrow", "job_claim", kind="abandoned", lease_seconds=1)

    with ThreadPoolExecutor(2 * len(GRANTS)) as pool:
        clients = [pool.submit(run_client, recorder, name, seed, job_ids) for seed, name in enumerate([*GRANTS] * 2)]
        for client in clients:
            client.result()
    recorder.call("wide", "job_claim", kind="abandoned")

    events = [event for event in read_history(queue.shampoo) if event.event.startswith("job.")]
    assert any(event.event == "job.reclaimed" for event in events)
    assert_linearizable(model, recorder.calls, [event for event in events if event.event != "job.reclaimed"])
    for job_id, state in replay(events).items():
        stored = dict(queue.shampoo.ops.job(job_id))
        assert {name: stored.get(name) or type(value)() for name, value in state.items()} == state
