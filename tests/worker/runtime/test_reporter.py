"""How long the end of a run waits for job hooks."""

import logging
import threading
from collections.abc import Iterator

import pytest

from shampoo_queue.util import systemd
from shampoo_queue.util.clock import now
from shampoo_queue.worker.runtime import dispatcher, reporter
from tests.support.servers import wait_until
from tests.worker.helpers import Harness, make_worker

pytestmark = pytest.mark.direct_only


class SlowHook:
    """An `on_done` hook whose calls end when the test says so, and the clock of the wait for them."""

    def __init__(self) -> None:
        self.worker = make_worker()
        self.worker.on_done(self._call)
        self.permits = threading.Semaphore(0)
        self.calls = 0
        self.started_at = float(int(now()))  # a whole number keeps the sums exact
        self.seconds = 0.0
        self._reads = 0

    def _call(self, *_: object) -> None:
        self.calls += 1
        self.permits.acquire()

    def now(self) -> float:
        self._reads += 1
        return self.started_at + self.seconds

    def expect_wait(self, seconds: float) -> None:
        """Let time pass. The worker must go on waiting, which it shows by reading the clock."""
        self.seconds += seconds
        reads = self._reads
        wait_until(lambda: self._reads > reads + 10, "the worker still waits")

    def finish_call(self) -> None:
        calls = self.calls
        self.permits.release()
        wait_until(lambda: self.calls > calls, "the next call begins")
        self.expect_wait(0)


@pytest.fixture
def hook(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowHook]:
    harness.create_many(3)
    hook = SlowHook()
    monkeypatch.setattr(reporter, "now", hook.now)
    monkeypatch.setattr(dispatcher, "now", lambda: hook.started_at + hook.seconds)
    monkeypatch.setattr(reporter, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(reporter, "LAST_LINE_SECONDS", 60)
    yield hook
    hook.permits.release(3)


def list_errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


def test_burst_waits_while_hooks_make_progress_and_feeds_the_watchdog(
    harness: Harness, hook: SlowHook, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    states: list[str] = []
    monkeypatch.setattr(systemd, "watchdog_seconds", lambda: 0.01)
    monkeypatch.setattr(systemd, "notify", states.append)
    with harness.run(hook.worker, burst=True) as run:
        hook.expect_wait(0)
        for _ in range(2):
            hook.expect_wait(29)
            hook.finish_call()
        states.clear()
        wait_until(lambda: "WATCHDOG=1" in states, "the watchdog is fed")
        hook.permits.release()
        assert run.join().completed == 3
    assert (hook.calls, list_errors(caplog)) == (3, [])


@pytest.mark.parametrize("grace_seconds, wait_seconds", [(3600, 30), (10, 10), (0, 5)])
def test_hung_hook_holds_a_burst_for_a_limited_time(
    harness: Harness, hook: SlowHook, caplog: pytest.LogCaptureFixture, grace_seconds: int, wait_seconds: int
) -> None:
    with harness.run(hook.worker, burst=True, grace_seconds=grace_seconds) as run:
        hook.expect_wait(0)
        hook.expect_wait(wait_seconds - 1)
        hook.seconds += 1
        assert run.join().completed == 3
    assert list_errors(caplog) == ["3 calls of job hooks are unfinished, and are dropped when the process exits"]


@pytest.mark.parametrize("burst", [False, True])
@pytest.mark.parametrize("grace_seconds, force, wait_seconds", [(60, False, 60), (0, False, 5), (60, True, 5)])
def test_hooks_get_the_grace_period_after_a_stop_and_at_least_five_seconds(
    harness: Harness,
    hook: SlowHook,
    caplog: pytest.LogCaptureFixture,
    burst: bool,
    grace_seconds: int,
    force: bool,
    wait_seconds: int,
) -> None:
    with harness.run(hook.worker, burst=burst, grace_seconds=grace_seconds) as run:
        wait_until(lambda: hook.worker.stats().completed == 3, "the jobs have ended")
        if burst:
            hook.expect_wait(0)
            hook.expect_wait(4)
        hook.worker.stop(now=force)
        hook.expect_wait(0)
        hook.expect_wait(wait_seconds - 1)
        hook.finish_call()
        hook.seconds += 1
        run.join()
    assert list_errors(caplog) == ["2 calls of job hooks are unfinished, and are dropped when the process exits"]


def test_second_stop_ends_the_wait_for_hooks(harness: Harness, hook: SlowHook) -> None:
    with harness.run(hook.worker, grace_seconds=600) as run:
        wait_until(lambda: hook.worker.stats().completed == 3, "the jobs have ended")
        hook.worker.stop()
        hook.expect_wait(0)
        hook.expect_wait(100)
        assert run.stop(now=True).completed == 3


def test_dropped_calls_are_reported_although_the_log_is_behind(
    harness: Harness, hook: SlowHook, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.INFO, "shampoo_queue")
    has_caught_up = threading.Event()
    monkeypatch.setattr(reporter, "record_job_end", lambda *_: has_caught_up.wait(100))
    monkeypatch.setattr(reporter, "FLUSH_SECONDS", 0)
    with harness.run(hook.worker, burst=True, grace_seconds=0) as run:
        run.join()
    errors = list_errors(caplog)
    has_caught_up.set()
    assert errors == ["3 calls of job hooks are unfinished, and are dropped when the process exits"]
