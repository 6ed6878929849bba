"""A proxy's refusal can cost a job's result or error text, but never changes its verdict."""

from collections.abc import Callable

import pytest

from shampoo_queue.contract.errors import RequestRejected
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.commands import FinishAndClaim, Renew, ReportLost
from shampoo_queue.worker.state.shutdown import Phase
from tests.worker.handlers import handle
from tests.worker.state.machine_driver import Driver, claim

TEXT = "DROP TABLE"
COMPLETED = HandlerResult("complete", TEXT)


class Proxy:
    """Stands between a machine and the queue, and refuses the calls that ``refuses`` picks.

    Attributes:
        refused_at: The time of each refusal.
        stored: Each outcome that has got through, with its time.
    """

    def __init__(self, *results: HandlerResult, lease_seconds: int = 300, retry_after_seconds: float = 0.0) -> None:
        self.driver = Driver(Handler("k", handle, lease_seconds=lease_seconds))
        self.refuses: Callable[[FinishAndClaim], bool] = lambda call: TEXT in repr(call.outcomes)
        self.refused_at: list[float] = []
        self.stored: list[tuple[float, JobOutcome]] = []
        self._error = RequestRejected("status 403")
        self._error.retry_after_seconds = retry_after_seconds
        for lease, result in zip(self.driver.start(*(claim() for _ in results)), results, strict=True):
            self.driver.machine.jobs.handler_returned(lease, result, 0.0)

    def serve(self, until: float) -> None:
        driver = self.driver
        driver.advance()
        while driver.now < until and driver.machine.shutdown.phase is not Phase.STOPPED:
            calls = driver.take(FinishAndClaim)
            for call in calls:
                if self.refuses(call):
                    self.refused_at.append(driver.now)
                    driver.machine.call_failed(call, self._error, 1.0, driver.now)
                else:
                    self.stored += [(driver.now, outcome) for outcome in call.outcomes]
                    driver.answer(call)
            assert len(self.refused_at) < 10_000, "the worker does not pause"
            driver.advance(0 if calls else 0.125)


@pytest.mark.parametrize(
    ("result", "verdict"),
    [
        (COMPLETED, "completed"),
        (HandlerResult.failure("fail", "Fail", TEXT), "failed"),
        (HandlerResult.failure("retry", "ValueError", TEXT), "released"),
        (HandlerResult("defer", reason=TEXT, delay_seconds=60), "deferred"),
    ],
)
def test_lasting_refusal_costs_the_text_after_ten_seconds(result: HandlerResult, verdict: str) -> None:
    proxy = Proxy(HandlerResult("complete", "fine"), result)
    proxy.serve(60)
    (other_at, other), (stored_at, outcome) = proxy.stored
    assert (other_at, other.result_ref) == (0, "fine")
    assert (stored_at, outcome.outcome) == (10, verdict)
    assert "status 403" in outcome.reason
    assert bool(outcome.delay_seconds) == (verdict in ("released", "deferred"))
    assert len(proxy.refused_at) == 42
    assert proxy.driver.machine.unsent == 0


@pytest.mark.parametrize("seconds", [1, 60])
def test_result_survives_a_proxy_that_refuses_everything_for_a_while(seconds: int) -> None:
    proxy = Proxy(COMPLETED)
    proxy.refuses = lambda _call: proxy.driver.now < seconds
    proxy.serve(seconds + 2)
    assert [outcome.result_ref for _, outcome in proxy.stored] == [TEXT]
    assert proxy.driver.machine.error is None


def test_patience_ends_before_the_lease() -> None:
    proxy = Proxy(COMPLETED, lease_seconds=6, retry_after_seconds=3600)
    proxy.serve(10)
    assert [(at, outcome.outcome) for at, outcome in proxy.stored] == [(3.5, "completed")]


def test_retry_after_is_waited_for() -> None:
    proxy = Proxy(COMPLETED, retry_after_seconds=30)
    proxy.refuses = lambda call: bool(call.outcomes) and proxy.driver.now < 30
    proxy.serve(40)
    assert proxy.refused_at == [0]
    assert [(at, outcome.result_ref) for at, outcome in proxy.stored] == [(30, TEXT)]


def test_outcome_that_never_gets_through_is_dropped_with_its_lease() -> None:
    proxy = Proxy(COMPLETED, lease_seconds=30)
    proxy.refuses = lambda call: bool(call.outcomes)
    proxy.serve(31)
    assert len(proxy.driver.take(ReportLost)) == 1
    assert proxy.driver.machine.unsent == 0


@pytest.mark.parametrize(("force", "seconds"), [(False, 30), (True, 0.25)])
@pytest.mark.parametrize("refuses_everything", [False, True])
def test_stopping_worker_tries_the_bare_outcome_and_exits_in_time(
    force: bool, seconds: float, refuses_everything: bool
) -> None:
    proxy = Proxy(COMPLETED, retry_after_seconds=3600)
    if refuses_everything:
        proxy.refuses = lambda _call: True
    proxy.driver.machine.shutdown.request(force, 0.0)
    proxy.serve(100)
    assert (proxy.driver.machine.shutdown.phase, proxy.driver.now) == (Phase.STOPPED, seconds)
    assert [outcome.outcome for _, outcome in proxy.stored] == ([] if refuses_everything else ["completed"])


def test_refused_renewal_is_retried() -> None:
    driver = Driver(Handler("k", handle, lease_seconds=30))
    (lease,) = driver.start(claim())
    driver.advance(10)
    (renewal,) = driver.take(Renew)
    driver.machine.jobs.renewed(renewal.leases, [RequestRejected("status 403")], driver.now, driver.now)
    driver.advance(60)
    assert not lease.stop_reason
