"""`Defer(kind_delay_seconds=...)` keeps a worker from starting jobs of one kind."""

from shampoo_queue.worker import Defer
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.commands import FinishAndClaim, Start
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.shared import SharedSlots
from shampoo_queue.worker.state.slots import Slots
from tests.worker.handlers import handle
from tests.worker.state.machine_driver import Driver, claim


def back_off(driver: Driver, lease: Lease, seconds: float) -> None:
    result = HandlerResult.from_error(Defer(kind_delay_seconds=seconds))
    driver.machine.jobs.handler_returned(lease, result, driver.now)
    driver.advance()


def test_kind_is_left_out_of_claims_until_its_longest_delay_ends() -> None:
    driver = Driver(Handler("k", handle, concurrency=2), Handler("other", handle, concurrency=1))
    first, second = driver.start(claim(), claim())
    for lease, seconds in ((first, 5), (second, 1)):
        back_off(driver, lease, seconds)
        call = driver.reply()
        assert call.spec and call.spec.free == (0, 1)
        assert [(each.outcome, each.delay_seconds) for each in call.outcomes] == [("deferred", seconds)]
    driver.advance(4.9)
    assert driver.take(FinishAndClaim) == []
    driver.advance(0.1)
    spec = driver.reply().spec
    assert spec and spec.free == (2, 1)


def test_jobs_in_line_or_in_flight_go_back_to_their_place() -> None:
    driver = Driver(Handler("k", handle, concurrency=1), Handler("other", handle, concurrency=2))
    (running,) = driver.start(claim())
    in_line, in_flight, other = claim(), claim(), claim("other")
    driver.machine.jobs.accept([in_line], driver.now, 0.5, driver.now)
    driver.wake()
    back_off(driver, running, 30)
    driver.reply(in_flight, other)
    assert [lease.claim for command in driver.take(Start) for lease in command.leases] == [other]
    returned = [(each.claim, each.outcome, each.keep_place) for each in driver.reply().outcomes]
    assert returned == [(in_line, "deferred", True), (running.claim, "deferred", False), (in_flight, "deferred", True)]


def test_job_in_another_profiles_line_goes_back_too() -> None:
    shared = SharedSlots(Slots([Handler("k", handle, concurrency=1)], None, None))
    first, second = (Driver(shared=shared, profile=name) for name in "ab")
    (running,) = first.start(claim())
    in_line = claim()
    second.machine.jobs.accept([in_line], second.now, 0.5, second.now)
    back_off(first, running, 30)
    second.advance(0.5)
    assert second.take(Start) == []
    assert [each.claim for call in second.take(FinishAndClaim) for each in call.outcomes] == [in_line]
