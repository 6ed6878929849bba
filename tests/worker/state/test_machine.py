"""The state machine's decisions, with scripted replies. The simulation runs it against the real scripts."""

from typing import Any

import pytest

from shampoo_queue.contract import JobClaimResult, Meta
from shampoo_queue.contract.errors import JobAlreadyTerminal, JobNotFound, Unavailable
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.worker import Lost, WorkerFailed
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.commands import (
    CheckBacklog,
    FinishAndClaim,
    Interrupt,
    Leave,
    Log,
    ReportFailure,
    Start,
)
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.shared import SharedSlots
from shampoo_queue.worker.state.shutdown import Phase
from shampoo_queue.worker.state.slots import Slots
from tests.worker.handlers import handle, handle_async
from tests.worker.state.machine_driver import Driver, claim


@pytest.mark.parametrize(
    ("kinds", "concurrency", "threads"),
    [
        ([8], None, 8),
        ([8] * 40, None, 16),
        ([2] * 40, None, 16),
        ([50], None, 50),
        ([20, 20, 8], None, 40),
        ([8] * 40, 64, 64),
        ([8] * 40, 3, 3),
    ],
)
def test_thread_pool_grows_only_on_request(kinds: list[int], concurrency: int | None, threads: int) -> None:
    handlers = [Handler(f"k{n}", handle, concurrency=limit) for n, limit in enumerate(kinds)]
    spec = Driver(*handlers, concurrency=concurrency).reply().spec
    assert spec and spec.count == spec.pool_free == threads


def test_busy_threads_leave_room_for_async_jobs() -> None:
    driver = Driver(Handler("async", handle_async, lease_seconds=60), *(Handler(kind, handle) for kind in "abc"))
    driver.start(*(claim(kind) for kind in "ab" * 8))
    driver.wake()
    kinds, leases, free = ("a", "b", "c", "async"), (300, 300, 300, 60), (0, 0, 8, 8)
    assert driver.reply().spec == ClaimSpec(8, kinds, leases, free, pooled=3, pool_free=0, suspect_delay=0)


def test_idle_worker_keeps_claiming_however_often_it_is_woken_for_nothing() -> None:
    driver = Driver()
    for _ in range(30):
        driver.reply()
        driver.wake()
    for _ in range(30):
        driver.reply()
        driver.advance(6)
        assert not driver.take(FinishAndClaim)
        driver.advance(2)
    assert len(driver.take(FinishAndClaim)) == 1


def test_wakeup_during_a_claim_causes_another() -> None:
    driver = Driver()
    driver.reply()
    driver.advance(8)
    driver.wake()
    driver.reply()
    assert len(driver.take(FinishAndClaim)) == 1


@pytest.mark.parametrize(("full", "healthy"), [(False, False), (True, True)])
def test_worker_is_overdue_if_it_has_a_free_slot_and_does_not_claim(full: bool, healthy: bool) -> None:
    driver = Driver(concurrency=1)
    driver.start(*([claim()] if full else []))
    driver.machine.hooks_backlogged = True
    driver.advance(11)
    assert (driver.now < driver.machine.polling.overdue_at) is healthy


@pytest.mark.parametrize(("seconds", "resent"), [(1, True), (31, False)])
def test_claim_without_a_reply_is_resent_while_its_request_id_lasts(seconds: float, resent: bool) -> None:
    driver = Driver(resend_seconds=30)
    (command,) = driver.take(FinishAndClaim)
    error = Unavailable("timed out", outcome_unknown=True)
    driver.now += seconds
    driver.machine.call_failed(command, error, 0.0, driver.now)
    driver.advance()
    assert (driver.reply().unconfirmed is error) is resent


def test_large_results_are_sent_in_several_calls() -> None:
    driver = Driver()
    for lease in driver.start(*(claim() for _ in range(8))):
        driver.machine.jobs.handler_returned(lease, HandlerResult("complete", result=f'"{"x" * 600_000}"'), driver.now)
    driver.advance()
    assert [len(driver.reply().outcomes) for _ in range(8)] == [1] * 8


def test_cancelled_handlers_keep_their_slots_for_ten_minutes() -> None:
    driver = Driver()
    for lease in driver.start(*(claim() for _ in range(8))):
        driver.machine.jobs.lost(lease, JobAlreadyTerminal().message, driver.now)
    driver.advance(599)
    assert not (driver.take(FinishAndClaim) or driver.machine.slots.abandoned)
    driver.advance(2)
    assert len(driver.machine.slots.abandoned) == 8
    (ninth,) = driver.start(claim())
    driver.machine.jobs.lost(ninth, JobAlreadyTerminal().message, driver.now)
    driver.advance(601)
    assert isinstance(driver.machine.error, WorkerFailed)


def test_shutdown_frees_the_group_slot_of_a_cancelled_handler_that_it_abandons() -> None:
    driver = Driver(grace_seconds=1)
    grouped = JobClaimResult(claimed=True, job_id="job", kind="k", attempts=1, meta=Meta(fence=1, group="g"))
    (lease,) = driver.start(grouped)
    driver.machine.jobs.lost(lease, JobAlreadyTerminal().message, driver.now)
    driver.machine.shutdown.request(False, driver.now)
    driver.advance(4)
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["stopped"]


def test_cancelled_handler_frees_its_group_slot_when_it_is_abandoned() -> None:
    driver = Driver(Handler("k", handle, concurrency=1, lease_seconds=3600))
    grouped = JobClaimResult(claimed=True, job_id="job", kind="k", attempts=1, meta=Meta(fence=1, group="g"))
    (lease,) = driver.start(grouped)
    driver.machine.jobs.lost(lease, JobAlreadyTerminal().message, driver.now)
    driver.advance(601)
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["stopped"]
    driver.finish(lease)
    assert not driver.take(FinishAndClaim)


def test_handler_that_returns_after_its_job_was_deleted_frees_its_group_slot() -> None:
    driver = Driver()
    grouped = JobClaimResult(claimed=True, job_id="job", kind="k", attempts=1, meta=Meta(fence=1, group="g"))
    (lease,) = driver.start(grouped)
    driver.finish(lease)
    (command,) = driver.take(FinishAndClaim)
    driver.machine.call_returned(command, ([JobNotFound()], [], None, None, 0.0), driver.now)
    driver.advance()
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["stopped"]


def time_out(*, grace_seconds: float = 30, **options: Any) -> tuple[Driver, Lease]:
    """Return a worker with one slot, and its handler, which has just exceeded a time limit of 1 s."""
    driver = Driver(Handler("k", handle, concurrency=1, time_limit=1, **options), grace_seconds=grace_seconds)
    (lease,) = driver.start(claim())
    driver.advance(1)
    assert driver.take(Interrupt) == [Interrupt(lease)]
    return driver, lease


@pytest.mark.parametrize("lease_seconds", [1, 300])
@pytest.mark.parametrize(("attempts", "expected"), [(2, "released"), (1, "failed")])
@pytest.mark.parametrize("returns", [True, False])
def test_time_limit_is_reported_once_the_handler_returns_or_is_abandoned(
    returns: bool, attempts: int, expected: str, lease_seconds: int
) -> None:
    driver, lease = time_out(attempts=attempts, lease_seconds=lease_seconds)
    driver.advance(1.9)
    assert not driver.take(FinishAndClaim)
    assert not driver.take(Interrupt)
    if returns:
        driver.finish(lease)
    else:
        driver.advance(0.6)
    if not returns and expected == "released":  # the retry waits for the handler, but the slot is free
        assert not driver.reply().outcomes
        driver.advance(598)
        driver.reply()  # the poll that has been waiting
    outcomes = [(outcome.outcome, outcome.reason) for outcome in driver.reply().outcomes]
    assert outcomes == [(expected, "time limit of 1 s exceeded")]
    assert bool(driver.machine.slots.abandoned) is not returns
    assert len(driver.take(ReportFailure)) == 1


@pytest.mark.parametrize("returns", [True, False])
def test_shutdown_does_not_refund_an_attempt_that_has_timed_out(returns: bool) -> None:
    driver, lease = time_out(grace_seconds=0)
    driver.machine.shutdown.request(False, driver.now)
    driver.advance(1)
    if returns:
        driver.finish(lease)
    driver.advance(2)
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["released"]
    assert driver.machine.shutdown.phase is Phase.STOPPED


def test_cancellation_does_not_give_a_timed_out_handler_more_time() -> None:
    driver = Driver(Handler("k", handle, concurrency=1, time_limit=1))
    grouped = JobClaimResult(claimed=True, job_id="job", kind="k", attempts=1, meta=Meta(fence=1, group="g"))
    (lease,) = driver.start(grouped)
    driver.advance(2.9)
    driver.machine.jobs.lost(lease, JobAlreadyTerminal().message, driver.now)
    driver.advance(0.6)
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["stopped"]


def test_worker_wakes_to_replace_a_stuck_handler() -> None:
    driver = Driver()
    (lease,) = driver.start(claim())
    driver.machine.jobs.lost(lease, "lease expired", driver.now)
    stuck_at = driver.now + 2
    driver.advance(1.9)
    assert driver.machine.wake_at <= stuck_at + 0.5


def test_jobs_whose_lease_expired_once_run_together() -> None:
    assert len(Driver().start(*(claim(expiries=1) for _ in range(8)))) == 8


def next_suspect_delay(driver: Driver) -> int | None:
    """Answer the claim in flight, and return what a claim that is sent now says about suspects."""
    driver.reply()
    driver.wake()
    spec = driver.reply().spec
    assert spec
    return spec.suspect_delay


def test_suspect_runs_beside_ordinary_jobs() -> None:
    driver, suspect = Driver(), claim(expiries=2)
    assert len(driver.start(claim(), suspect, claim())) == 3
    assert [suspect.job_id in log.message for log in driver.take(Log)] == [True]
    driver.wake()
    assert len(driver.start(claim())) == 1


@pytest.mark.parametrize(("age", "delay"), [(8, 9), (100, 30), (290, 10), (300, 0)])
def test_next_suspect_waits_as_long_as_the_first_has_run_but_five_minutes_at_most(age: int, delay: int) -> None:
    driver = Driver()
    driver.start(claim(expiries=2))
    driver.advance(age)
    assert next_suspect_delay(driver) == delay


def test_each_suspect_keeps_out_the_next_until_it_ends() -> None:
    driver = Driver()
    (first,) = driver.start(claim(expiries=2))
    driver.advance(300)
    (second,) = driver.start(claim(expiries=2))
    driver.finish(first)
    assert next_suspect_delay(driver) == 1
    driver.finish(second)
    assert next_suspect_delay(driver) == 0


def test_burst_run_waits_for_the_suspects_that_it_has_deferred() -> None:
    driver = Driver(burst=True)
    driver.reply(claim(expiries=2), suspects_due_seconds=1.1)
    ((first,),) = (command.leases for command in driver.take(Start))
    first.begin(driver.now)
    driver.finish(first)
    driver.reply()
    assert not driver.take(CheckBacklog)
    driver.advance(8)
    driver.reply()
    assert driver.take(CheckBacklog)


def test_shutdown_does_not_warn_of_a_job_that_never_started() -> None:
    driver = Driver(grace_seconds=0)
    job = claim()
    driver.reply(job)
    driver.machine.shutdown.request(False, driver.now)
    driver.advance(1)
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["deferred"]
    assert [line for line in driver.take(Log) if str(job.job_id) in line.message] == []


@pytest.mark.parametrize("attempts", [1, 3])
def test_shutdown_silently_defers_a_job_that_it_stops_just_before_the_handler_is_called(attempts: int) -> None:
    driver = Driver(Handler("k", handle, attempts=attempts), grace_seconds=0)
    (lease,) = driver.start(claim())
    driver.machine.shutdown.request(False, driver.now)
    driver.advance()
    # The shutdown has come in the middle of `Lease.begin`, so it took the job for started. The handler's thread now
    # finishes that call, sees the stop, and never calls the handler.
    with pytest.raises(Lost):
        lease.begin(driver.now)
    driver.machine.jobs.handler_returned(lease, HandlerResult("retry"), driver.now)
    driver.advance()
    assert [(outcome.outcome, outcome.started) for outcome in driver.reply().outcomes] == [("deferred", False)]
    assert [line for line in driver.take(Log) if str(lease.claim.job_id) in line.message] == []


def test_shutdown_goes_through_its_phases() -> None:
    driver = Driver(grace_seconds=30)
    driver.start(claim())
    driver.machine.shutdown.request(False, driver.now)
    phases = []
    for seconds in (29, 1, 2):
        driver.advance(seconds)
        phases.append(driver.machine.shutdown.phase)
    assert phases == [Phase.GRACE, Phase.INTERRUPTING, Phase.FLUSHING]
    assert len(driver.take(Leave)) == 1
    last = driver.reply()
    assert ([outcome.outcome for outcome in last.outcomes], last.spec) == (["deferred"], None)
    assert driver.machine.shutdown.phase is Phase.STOPPED


def stop_command_worker() -> tuple[Driver, Lease]:
    """Shut down a worker without a grace period. Its job runs a command, which has 10 s to clean up."""
    driver = Driver(Handler("k", handle, runs_in="process", stop_seconds=10), grace_seconds=0)
    (lease,) = driver.start(claim())
    driver.machine.shutdown.request(False, driver.now)
    return driver, lease


def test_shutdown_waits_for_a_command_without_abandoning_it() -> None:
    driver, lease = stop_command_worker()
    driver.advance(11.5)
    assert not driver.take(FinishAndClaim)
    driver.machine.jobs.handler_returned(lease, HandlerResult("retry"), driver.now)
    driver.advance()
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["deferred"]
    assert [line for line in driver.take(Log) if "abandoning" in line.message] == []


def test_shutdown_abandons_a_command_that_outlasts_its_wait() -> None:
    driver, lease = stop_command_worker()
    driver.advance(12)
    assert driver.machine.slots.abandoned == {lease}


def two_profiles(concurrency: int) -> tuple[Driver, Driver]:
    """Return the drivers of two profiles that share their slots. The first has a claim in flight."""
    handler = Handler("k", handle, concurrency=concurrency)
    shared = SharedSlots(Slots([handler], None, None))
    return Driver(handler, shared=shared, profile="a"), Driver(handler, shared=shared, profile="b")


def test_silent_profile_holds_up_another_only_briefly_and_never_exceeds_the_limit() -> None:
    silent, other = two_profiles(1)
    assert not other.take(FinishAndClaim)
    other.advance(0.5)
    other.reply(claim())
    assert other.take(Start)
    silent.reply(claim())
    assert not silent.take(Start)
    assert [outcome.outcome for outcome in silent.reply().outcomes] == ["deferred"]


def test_wakeup_is_passed_on_if_another_profile_has_taken_the_slots() -> None:
    idle, busy = two_profiles(1)
    idle.reply()
    busy.advance()
    busy.reply(claim())
    idle.wake()
    idle.advance(20)
    assert idle.commands == [Leave("waiter", interrupt=False)]


def test_profile_claims_when_another_frees_a_kind_that_was_full() -> None:
    handlers = [Handler("k", handle, concurrency=1), Handler("other", handle)]
    shared = SharedSlots(Slots(handlers, None, None))
    first, second = (Driver(*handlers, shared=shared, profile=name) for name in "ab")
    first.reply(claim())
    second.advance()
    second.reply()
    (start,) = first.take(Start)
    start.leases[0].begin(0.0)
    first.machine.jobs.handler_returned(start.leases[0], HandlerResult("complete"), 0.0)
    second.advance()
    assert second.take(FinishAndClaim)


def test_profiles_run_one_suspect_between_them() -> None:
    silent, other = two_profiles(8)
    other.advance(0.5)
    assert other.start(claim(expiries=2))
    assert len(silent.start(claim(expiries=2), claim())) == 1
    assert [outcome.outcome for outcome in silent.reply().outcomes] == ["deferred"]


def test_burst_outlasts_a_loop_that_is_still_reported_as_blocked() -> None:
    driver = Driver(Handler("k", handle_async), burst=True)
    (blocker,) = driver.start(claim())
    driver.machine.slots.set_loop_blocked(True)
    driver.finish(blocker)
    (command,) = driver.take(FinishAndClaim)
    assert command.spec and command.spec.free == (0,)
    driver.machine.slots.set_loop_blocked(False)
    driver.answer(command)
    assert not driver.take(CheckBacklog)  # it would find due jobs, and blame a limit for them
    spec = driver.reply().spec
    assert spec and spec.free == (8,)
