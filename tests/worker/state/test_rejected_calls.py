"""What the state machine does with the outcomes of a call that is rejected as a whole."""

from collections.abc import Callable

import pytest

from shampoo_queue.contract.errors import (
    Denied,
    InvalidArgument,
    RequestRejected,
    ToolError,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.commands import FinishAndClaim, ReportDone, ReportLost
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.outcomes import Outcomes
from shampoo_queue.worker.state.shutdown import Phase
from tests.worker.handlers import handle
from tests.worker.state.machine_driver import Driver, claim

MAX_CALLS = 20  # more than this means that the worker loops


def finish_together(driver: Driver, count: int) -> list[Lease]:
    """Run jobs that complete at the same moment, so that one call carries their outcomes and a claim."""
    leases = driver.start(*(claim() for _ in range(count)))
    for lease in leases:
        driver.machine.jobs.handler_returned(lease, HandlerResult("complete"), driver.now)
    driver.advance()
    return leases


def serve(driver: Driver, find_error: Callable[[FinishAndClaim], ToolError | None]) -> list[FinishAndClaim]:
    """Reject or accept each call in order, until the machine makes no more. Return the calls."""
    calls = driver.take(FinishAndClaim)
    for call in calls:  # the list grows meanwhile
        assert len(calls) <= MAX_CALLS
        error = find_error(call)
        if error:
            driver.machine.call_failed(call, error, 0.0, driver.now)
            driver.advance()
        else:
            driver.answer(call)
        if driver.machine.jobs.outcomes.refused:
            driver.advance(0.25)
        calls.extend(driver.take(FinishAndClaim))
    return calls


def carries(call: FinishAndClaim, lease: Lease) -> bool:
    return any(outcome.claim is lease.claim for outcome in call.outcomes)


def take_recorded(driver: Driver) -> list[tuple[Lease, str]]:
    return [(lease, outcome.outcome) for report in driver.take(ReportDone) for lease, outcome in report.outcomes]


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("error", [InvalidArgument("batch"), Denied()], ids=["invalid", "denied"])
def test_outcomes_are_recorded_before_a_rejected_claim_ends_the_run(error: ToolError, count: int) -> None:
    driver = Driver()
    leases = finish_together(driver, count)
    serve(driver, lambda call: error if call.spec else None)
    assert take_recorded(driver) == [(lease, "completed") for lease in leases]
    assert driver.machine.error is error


@pytest.mark.parametrize("position", [0, 1, 2])
def test_only_the_rejected_outcome_is_dropped(position: int) -> None:
    driver = Driver()
    leases = finish_together(driver, 3)
    odd = leases.pop(position)
    calls = serve(driver, lambda call: InvalidArgument("outcome") if carries(call, odd) else None)
    assert take_recorded(driver) == [(lease, "completed") for lease in leases]
    assert [report.lease for report in driver.take(ReportLost)] == [odd]
    assert [len(call.outcomes) for call in calls if carries(call, odd)] == [3, 1]
    assert calls[-1].spec
    assert (driver.machine.error, driver.machine.unsent) == (None, 0)


def test_newer_outcomes_do_not_join_one_that_is_resent() -> None:
    driver = Driver()
    odd, *newer = driver.start(claim(), claim(), claim())
    driver.finish(odd)
    for lease in newer:
        driver.finish(lease)
    calls = serve(driver, lambda call: InvalidArgument("outcome") if carries(call, odd) else None)
    assert take_recorded(driver) == [(lease, "completed") for lease in newer]
    assert [len(call.outcomes) for call in calls if call.outcomes] == [1, 1, 2]


def test_outcome_that_must_go_alone_does_not_join_an_older_one() -> None:
    # Two calls were in flight. The newer one is rejected, and then the older one meets an outage.
    outcomes = Outcomes(emit=lambda _: None)
    for _ in range(2):
        outcomes.add(Lease(claim(), Handler("k", handle), sent_at=0.0), HandlerResult("complete"))
    older, newer = outcomes.take(0.0)
    outcomes.put_back_separately([newer])
    outcomes.put_back([older], outcome_unknown=False)
    assert [outcomes.take(0.0), outcomes.take(0.0)] == [[older], [newer]]


def test_stopping_worker_resends_the_outcomes_of_a_rejected_call() -> None:
    driver = Driver()
    odd, *others = finish_together(driver, 3)
    driver.machine.shutdown.request(False, driver.now)
    serve(driver, lambda call: InvalidArgument("outcome") if carries(call, odd) else None)
    assert take_recorded(driver) == [(lease, "completed") for lease in others]
    assert driver.machine.shutdown.phase is Phase.STOPPED


def test_invalid_credentials_end_the_run_at_once() -> None:
    driver = Driver()
    leases = finish_together(driver, 3)
    error = Unauthenticated()
    assert len(serve(driver, lambda _: error)) == 1
    assert (driver.machine.error, driver.machine.shutdown.phase) == (error, Phase.STOPPED)
    assert [report.lease for report in driver.take(ReportLost)] == leases


@pytest.mark.parametrize("second", [RequestRejected("status 403"), Unavailable()], ids=["proxy", "outage"])
def test_rejection_by_the_queue_and_one_more_error_do_not_fail_a_completed_job(second: ToolError) -> None:
    driver = Driver()
    (lease,) = finish_together(driver, 1)
    errors = iter([InvalidArgument("batch"), second])
    serve(driver, lambda call: next(errors, None) if carries(call, lease) else None)
    assert take_recorded(driver) == [(lease, "completed")]


def test_rejection_by_a_proxy_and_then_by_the_queue_does_not_fail_a_completed_job() -> None:
    driver = Driver()
    (lease,) = finish_together(driver, 1)
    errors = iter([RequestRejected("status 403"), InvalidArgument("outcome")])
    calls = serve(driver, lambda call: next(errors, None) if carries(call, lease) else None)
    assert [outcome.outcome for call in calls for outcome in call.outcomes] == ["completed", "completed"]
    assert [report.lease for report in driver.take(ReportLost)] == [lease]
