"""The retry state machine, driven by canned replies and a fake clock."""

from collections import deque
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import hiredis
import pytest
from redis import exceptions

from shampoo_queue.contract.errors import Internal, JobNotFound, NotDurable, Unavailable
from shampoo_queue.storage.protocol import BlockingPop, Effect, ScriptCall, Step, Stream, run_step
from shampoo_queue.transport import executor, locator, pipeline, retry
from shampoo_queue.transport.base import run_blocking
from shampoo_queue.transport.durability import DurabilityLevel
from shampoo_queue.transport.sync_io import SyncTransport

OK = [b"written"]
NEWEST_EVENT = [[b"0-1", []]]
LOST = exceptions.ConnectionError("reset")
BUSY = exceptions.ResponseError("BUSY running a script")
NOT_LOADED = exceptions.ResponseError("Function not found")


class Simulator:
    """A server without I/O. Its last canned reply repeats forever."""

    def __init__(self) -> None:
        self.now = 0.0
        self.connect_seconds = 0.0
        self.reachable = True
        self.recoveries = 0
        self.commands: list[list[str]] = []

    @property
    def names(self) -> list[str]:
        return [command[0] for command in self.commands]

    def run(self, step: Step, *replies: Any, retry_seconds: float = 10, durability: str = "memory") -> Any:
        self._replies = deque(replies)
        level = DurabilityLevel.parse(durability, 1)
        transport = SyncTransport("memory://simulated", "p", retry_seconds, level)
        with (
            patch.multiple(transport, _send_pipeline=self._send_pipeline, _sleep=self._sleep),
            patch.object(transport.locator, "recover", self._recover),
        ):
            return run_blocking(transport.run(run_step(step)))

    async def _sleep(self, seconds: float) -> None:
        self.now += seconds

    async def _recover(self, _error: Exception) -> None:
        self.recoveries += 1

    async def _send_pipeline(self, attempt: pipeline.Pipeline) -> None:
        self.now += self.connect_seconds
        if not self.reachable:
            attempt.fail(LOST)
            return
        try:
            await attempt.run(self, self._write, self._read)
        except Exception as error:
            attempt.fail(error)

    async def _write(self, data: bytes) -> None:
        reader = hiredis.Reader(encoding="utf-8")
        reader.feed(data)
        self.commands += iter(reader.gets, False)

    async def _read(self) -> Any:
        reply = self._replies.popleft() if len(self._replies) > 1 else self._replies[0]
        if isinstance(reply, Exception):
            raise reply
        return reply


@pytest.fixture
def simulator(monkeypatch: pytest.MonkeyPatch) -> Simulator:
    simulator = Simulator()
    for module in (executor, locator, retry):
        monkeypatch.setattr(module, "now", lambda: simulator.now)
    return simulator


def write(request_id: str = "r", **options: Any) -> ScriptCall:
    return ScriptCall("job_create", (request_id,), request_id, **options)


def test_retry_sends_the_same_command(simulator: Simulator) -> None:
    call = write()
    assert simulator.run(call, LOST, BUSY, OK) == OK
    first, *retries = simulator.commands
    assert retries == [first, first]
    assert call.unanswered


@pytest.mark.parametrize(("replies", "unknown"), [([BUSY], False), ([LOST], True), ([LOST, BUSY], True)])
def test_outcome_is_unknown_if_any_reply_was_lost(simulator: Simulator, replies: list[Any], unknown: bool) -> None:
    with pytest.raises(Unavailable) as raised:
        simulator.run(write(), *replies)
    assert (raised.value.outcome_unknown, raised.value.request_id) == (unknown, "r")
    assert 9 <= simulator.now <= 10


@pytest.mark.parametrize("sent_before", [False, True])
def test_failure_to_connect_keeps_the_earlier_outcome(simulator: Simulator, sent_before: bool) -> None:
    simulator.reachable = False
    with pytest.raises(Unavailable) as raised:
        simulator.run(write(unanswered=sent_before))
    assert raised.value.outcome_unknown == sent_before


def test_former_primary_without_the_library_does_not_cause_a_switch_to_evalsha(simulator: Simulator) -> None:
    read_only = exceptions.ReadOnlyError("You can't write against a read only replica.")
    assert simulator.run(write(), NOT_LOADED, read_only, NOT_LOADED, b"library", OK) == OK
    assert (simulator.recoveries, simulator.names.count("FCALL")) == (1, 3)


def test_retry_seconds_zero_fails_fast_but_updates_the_route(simulator: Simulator) -> None:
    with pytest.raises(Unavailable):
        simulator.run(write(), exceptions.MovedError("1 host:1"), OK, retry_seconds=0)
    assert (simulator.now, len(simulator.commands), simulator.recoveries) == (0, 1, 1)


def test_retry_is_not_sent_if_connecting_outlasts_the_deadline(simulator: Simulator) -> None:
    simulator.connect_seconds = 6
    with pytest.raises(Unavailable):
        simulator.run(write(), LOST, OK)
    assert simulator.names == ["FCALL"]


@pytest.mark.parametrize(
    ("message", "expected"), [("JOB_NOT_FOUND x", JobNotFound), ("MISCONF x", Unavailable), ("ERR secret", Internal)]
)
def test_final_errors_are_not_retried(simulator: Simulator, message: str, expected: type[Exception]) -> None:
    with pytest.raises(expected) as raised:
        simulator.run(write(), exceptions.ResponseError(message), OK)
    assert "secret" not in str(raised.value)


def test_missing_script_is_loaded_once_without_using_retry_time(simulator: Simulator) -> None:
    assert simulator.run([write(), write()], NOT_LOADED, NOT_LOADED, b"sha", OK, retry_seconds=0) == [OK, OK]
    assert simulator.names == ["FCALL", "FCALL", "FUNCTION", "FCALL", "FCALL"]


def test_script_is_not_uploaded_again_after_a_lost_reply(simulator: Simulator) -> None:
    assert simulator.run(write(), NOT_LOADED, LOST, OK) == OK
    assert simulator.names == ["FCALL", "FUNCTION", "FCALL", "FCALL"]


def test_library_that_never_loads_times_out(simulator: Simulator) -> None:
    with pytest.raises(Unavailable, match="could not be loaded"):
        simulator.run(write(), NOT_LOADED)


def test_pipeline_retries_only_calls_without_a_reply(simulator: Simulator) -> None:
    assert simulator.run([write(name) for name in "abc"], [1], LOST, [2], [3]) == [[1], [2], [3]]
    assert [command[-1] for command in simulator.commands] == list("abcbc")


def test_blocking_pop_does_not_block_again_on_retry(simulator: Simulator) -> None:
    assert simulator.run([BlockingPop("wake", "w", 2), write()], LOST, None, OK) == [None, OK]
    assert [command[-1] for command in simulator.commands] == ["2.000", "r", "0.001", "r"]


def test_stream_sends_each_call_before_producing_the_next(simulator: Simulator) -> None:
    def calls() -> Iterator[ScriptCall]:
        for number in range(250):
            assert len(simulator.commands) == number
            yield write()

    replies = [[number] for number in range(250)]
    assert simulator.run(Stream(calls()), *replies) == replies


def test_stream_that_raises_does_not_return_fewer_replies(simulator: Simulator) -> None:
    with pytest.raises(Internal):
        simulator.run(Stream(map(write, ["a", "\ud800", "c"])), OK)


def test_stream_resumes_after_a_dropped_connection(simulator: Simulator) -> None:
    assert simulator.run(Stream(write() for _ in range(50)), OK, LOST, OK) == [OK] * 50
    assert (len(simulator.commands), simulator.recoveries) == (58, 1)


def test_stream_skips_its_remaining_calls_after_a_timeout(simulator: Simulator) -> None:
    errors = simulator.run(Stream(write() for _ in range(50)), LOST)
    assert [error.outcome_unknown for error in errors] == [True] * 8 + [False] * 42
    assert simulator.now <= 10


@pytest.mark.parametrize(
    ("effect", "check"),
    [
        (Effect.UNCHANGED, []),
        (Effect.WRITTEN, ["XREVRANGE", "WAIT"]),
        (Effect.REPLAYED, ["XREVRANGE", "HINCRBY", "WAIT"]),
    ],
)
def test_effect_selects_the_durability_check(simulator: Simulator, effect: Effect, check: list[str]) -> None:
    simulator.run(write(), [effect.value], NEWEST_EVENT, 1, durability="replicated:1")
    assert simulator.names == ["FCALL", *check]


def test_one_replica_does_not_count_as_two(simulator: Simulator) -> None:
    with pytest.raises(NotDurable, match="1 of 2 replicas"):
        simulator.run(write(), OK, NEWEST_EVENT, 1, durability="replicated:2")


@pytest.mark.parametrize("failure", [LOST, exceptions.ResponseError("UNBLOCKED by a role change")])
def test_interrupted_durability_check_retries_the_write(simulator: Simulator, failure: Exception) -> None:
    reply = simulator.run(write(), OK, NEWEST_EVENT, failure, OK, NEWEST_EVENT, 0, 1, durability="replicated:1")
    assert reply.durability == "replicated:1"
    assert simulator.names[3:] == ["FCALL", "XREVRANGE", "HINCRBY", "WAIT"]


def test_integers_never_reach_hiredis(monkeypatch: pytest.MonkeyPatch) -> None:
    """hiredis crashes the process if a signal handler raises while it formats one."""
    monkeypatch.setattr(pipeline, "pack_command", lambda arguments: repr(arguments).encode())
    assert pipeline.encode_command(("SCAN", 0)) == b"('SCAN', '0')"
