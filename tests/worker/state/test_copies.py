"""A job does not start again while a handler that was told to stop still runs it."""

from typing import Any

import pytest

from shampoo_queue.contract import JobClaimResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.commands import FinishAndClaim, ReportDone, ReportLost, Start
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.shutdown import Phase
from tests.worker.handlers import handle
from tests.worker.state.machine_driver import Driver, claim


def pass_time(driver: Driver, seconds: int) -> list[str]:
    """Answer every call with no jobs, and return the outcomes that were sent."""
    outcomes: list[str] = []
    for _ in range(seconds):
        driver.advance(1)
        for call in driver.take(FinishAndClaim):
            outcomes += [outcome.outcome for outcome in call.outcomes]
            driver.answer(call)
    return outcomes


def overrun(**options: Any) -> tuple[Driver, Lease]:
    """Start a job whose time limit ends at 10 s."""
    driver = Driver(Handler("k", handle, time_limit=10, lease_seconds=30, **options))
    (lease,) = driver.start(claim())
    return driver, lease


def offer(driver: Driver, job: JobClaimResult) -> list[Lease]:
    """Hand the worker a job, and return the leases that it starts."""
    driver.machine.polling.claim_soon()
    driver.advance()
    return driver.start(job)


def test_retry_waits_for_the_timed_out_handler_and_other_jobs_do_not() -> None:
    driver, lease = overrun(concurrency=1)
    assert pass_time(driver, 100) == []
    (other,) = offer(driver, claim())
    driver.finish(other)
    assert pass_time(driver, 2) == ["completed"]
    driver.finish(lease)
    (outcome,) = driver.reply().outcomes
    assert (outcome.outcome, outcome.reason) == ("released", "time limit of 10 s exceeded")
    assert not driver.take(ReportLost)


def test_retry_waits_for_ten_minutes_at_most() -> None:
    driver, lease = overrun()
    assert pass_time(driver, 609) == []
    assert pass_time(driver, 3) == ["released"]
    assert offer(driver, lease.claim)


def test_no_second_suspect_starts_beside_one_that_is_held() -> None:
    driver = Driver(Handler("k", handle, time_limit=10))
    (lease,) = driver.start(claim(expiries=2))
    pass_time(driver, 20)
    assert offer(driver, claim(expiries=2)) == []
    driver.finish(lease)
    pass_time(driver, 2)
    assert offer(driver, claim(expiries=2))


def test_last_attempt_fails_without_waiting() -> None:
    driver, _ = overrun(attempts=1)
    assert pass_time(driver, 14) == ["failed"]


def test_stop_does_not_wait_for_a_timed_out_handler() -> None:
    driver, _ = overrun()
    pass_time(driver, 20)
    driver.machine.shutdown.request(False, driver.now)
    assert pass_time(driver, 2) == ["released"]
    assert driver.machine.shutdown.phase is Phase.STOPPED


@pytest.mark.parametrize("has_noticed", [False, True])
def test_job_that_comes_back_waits_for_its_old_handler(has_noticed: bool) -> None:
    driver = Driver(Handler("k", handle, lease_seconds=30))
    (old,) = driver.start(claim())
    if has_noticed:
        driver.machine.jobs.lost(old, "cancelled", driver.now)
    assert offer(driver, old.claim) == []
    driver.machine.jobs.lost(old, "cancelled", driver.now)
    assert pass_time(driver, 100) == []
    assert not driver.take(Start)
    driver.finish(old)
    outcome, stop = driver.reply().outcomes
    assert (outcome.outcome, outcome.started, outcome.keep_place) == ("deferred", False, True)
    assert stop.outcome == "stopped"
    assert not driver.take(ReportDone)
    assert offer(driver, old.claim)


def test_job_that_comes_back_waits_for_ten_minutes_at_most() -> None:
    driver = Driver()
    (old,) = driver.start(claim())
    driver.machine.jobs.lost(old, "cancelled", driver.now)
    assert offer(driver, old.claim) == []
    assert pass_time(driver, 599) == []
    assert pass_time(driver, 3) == ["stopped", "deferred"]
    assert offer(driver, old.claim)
