"""How long a stopping worker waits for a queue that is down."""

import pytest

from shampoo_queue.contract.errors import LeaseExpired, Unavailable
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.commands import FinishAndClaim, Log
from shampoo_queue.worker.state.shutdown import Phase
from tests.worker.handlers import handle
from tests.worker.state.machine_driver import Driver, claim

either_failure = pytest.mark.parametrize("outcome_unknown", [False, True])


def create_driver() -> Driver:
    """Return a worker with a grace period of 100 s. The lease of the kind "short" ends earlier, at 29.5 s."""
    handlers = Handler("long", handle, lease_seconds=300), Handler("short", handle, lease_seconds=30)
    return Driver(*handlers, grace_seconds=100, resend_seconds=49)


def stop_with_results(*kinds: str) -> Driver:
    driver = create_driver()
    leases = driver.start(*map(claim, kinds))
    driver.machine.shutdown.request(False, driver.now)
    for lease in leases:
        driver.finish(lease)
    return driver


def fail_calls(driver: Driver, until: float = 1000, outcome_unknown: bool = False) -> None:
    """Fail every call until that time, or until the worker has stopped."""
    while driver.now < until and driver.machine.shutdown.phase is not Phase.STOPPED:
        for command in driver.take(FinishAndClaim):
            driver.machine.call_failed(command, Unavailable("down", outcome_unknown=outcome_unknown), 5, driver.now)
        driver.advance(1)


@either_failure
@pytest.mark.parametrize("outage_seconds", [20, 98])
def test_result_is_sent_if_the_queue_returns_in_the_grace_period(outage_seconds: int, outcome_unknown: bool) -> None:
    driver = stop_with_results("long")
    fail_calls(driver, outage_seconds, outcome_unknown)
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["completed"]
    assert (driver.machine.shutdown.phase, driver.machine.unsent) == (Phase.STOPPED, 0)
    (line,) = driver.take(Log)
    assert "waiting about 100 s for the queue, to send the results of 1 jobs" in line.message


@either_failure
@pytest.mark.parametrize(("kind", "seconds"), [("long", 100), ("short", 30)])
def test_wait_ends_with_the_grace_period_or_the_lease(kind: str, seconds: int, outcome_unknown: bool) -> None:
    driver = stop_with_results(kind)
    fail_calls(driver, outcome_unknown=outcome_unknown)
    assert (driver.now, driver.machine.unsent) == (seconds, 1)


def test_deferral_of_an_unstarted_job_is_retried_until_its_lease_ends() -> None:
    driver = create_driver()
    driver.machine.shutdown.request(False, driver.now)
    driver.reply(claim("short"))
    fail_calls(driver)
    assert (driver.now, driver.machine.unsent) == (30, 1)


def test_expired_result_counts_as_unsent_although_the_others_are_sent() -> None:
    driver = stop_with_results("short", "long")
    fail_calls(driver, 40)
    assert len(driver.reply().outcomes) == 1
    assert (driver.machine.shutdown.phase, driver.machine.unsent) == (Phase.STOPPED, 1)


@pytest.mark.parametrize(("reply_seconds", "unsent"), [(1, 0), (10, 1)])
def test_rejected_result_counts_as_unsent_if_it_came_too_late(reply_seconds: int, unsent: int) -> None:
    driver = stop_with_results("short")
    fail_calls(driver, 25)
    driver.advance(reply_seconds)
    (command,) = driver.take(FinishAndClaim)
    driver.machine.call_returned(command, ([LeaseExpired()], [], None, None, 0.0), driver.now)
    driver.advance()
    assert driver.machine.unsent == unsent
    if not unsent:  # the job may have been cancelled
        assert [outcome.outcome for outcome in driver.reply().outcomes] == ["stopped"]
    assert (driver.machine.shutdown.phase, driver.machine.unsent) == (Phase.STOPPED, unsent)


def test_result_that_expired_before_the_stop_does_not_count_as_unsent() -> None:
    driver = create_driver()
    for lease in driver.start(claim("short"), claim("long")):
        driver.finish(lease)
    fail_calls(driver, 40)
    driver.machine.shutdown.request(False, driver.now)
    fail_calls(driver, 60)
    driver.reply()
    assert (driver.machine.jobs.outcomes.counts["lost"], driver.machine.unsent) == (1, 0)


def test_second_signal_ends_the_wait() -> None:
    driver = stop_with_results("long")
    fail_calls(driver, 20)
    driver.machine.shutdown.request(True, driver.now)
    fail_calls(driver)
    assert (driver.now, driver.machine.unsent) == (21, 1)


def test_unanswered_claim_does_not_use_the_grace_period() -> None:
    driver = create_driver()
    driver.machine.shutdown.request(False, driver.now)
    fail_calls(driver, outcome_unknown=True)
    assert (driver.now, driver.take(Log)) == (5, [])


def test_handler_that_uses_up_the_grace_period_gets_no_second_one() -> None:
    driver = create_driver()
    driver.start(claim("long"))
    driver.machine.shutdown.request(False, driver.now)
    fail_calls(driver)
    assert (driver.now, driver.machine.unsent) == (107, 1)
