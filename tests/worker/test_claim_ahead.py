"""A worker with short jobs claims ahead of its slots, and overlaps its calls."""

from itertools import accumulate
from typing import Any

import pytest

from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.claim_ahead import WARM_UP_RUNS
from shampoo_queue.worker.state.commands import CheckBacklog, FinishAndClaim, Start
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.shutdown import Phase
from tests.support.cli import Cli
from tests.support.servers import wait_until
from tests.worker.handlers import Gate, handle, handle_async
from tests.worker.helpers import WORK_COMMAND, Harness, WorkerClock, make_worker
from tests.worker.state.machine_driver import Driver, claim


def one_slot(**options: Any) -> Handler:
    return Handler("k", handle, concurrency=1, **options)


def run_jobs(driver: Driver, count: int, seconds: float) -> None:
    """Run jobs one after the other. The claim that follows the last stays in flight."""
    for _ in range(count):
        (lease,) = driver.start(claim())
        driver.advance(seconds)
        driver.finish(lease)


def asks_ahead(driver: Driver) -> int:
    """Return how many jobs the claim in flight asks for beyond its slots."""
    (command,) = (command for command in driver.commands if isinstance(command, FinishAndClaim))
    assert command.spec
    return sum(command.spec.ahead or ())


@pytest.mark.parametrize(
    ("runs", "seconds", "ahead"),
    [(20, 0.0, 0), (23, 0.0, 3), (500, 0.0, 200), (100, 0.0051, 10), (100, 0.03, 2), (100, 0.06, 0)],
)
def test_allowance_grows_by_one_job_per_run_up_to_50_ms_of_work(runs: int, seconds: float, ahead: int) -> None:
    driver = Driver(one_slot())
    run_jobs(driver, runs, seconds)
    assert asks_ahead(driver) == ahead


def test_full_worker_whose_loop_is_blocked_sends_its_outcome_without_a_claim() -> None:
    driver = Driver(Handler("k", handle_async, concurrency=1))
    run_jobs(driver, 100, 0.0)
    (lease,) = driver.start(claim(), claim())
    driver.machine.slots.set_loop_blocked(True)
    driver.finish(lease)
    command = driver.reply()
    assert ([outcome.outcome for outcome in command.outcomes], command.spec) == (["completed"], None)


def test_one_long_run_ends_the_allowance_at_once() -> None:
    driver = Driver(Handler("k", handle, concurrency=2))
    (slow,) = driver.start(claim())
    driver.wake()
    run_jobs(driver, 100, 0.001)
    assert asks_ahead(driver) > 0
    driver.reply()
    driver.finish(slow)
    assert asks_ahead(driver) == 0
    run_jobs(driver, WARM_UP_RUNS, 0.001)
    assert asks_ahead(driver) == 0


@pytest.mark.parametrize(
    ("handler", "settings"),
    [(one_slot(attempts=1), {}), (one_slot(), {"claim_ahead": False}), (one_slot(), {"profile": "one of several"})],
    ids=["one attempt", "turned off", "several profiles"],
)
def test_worker_claims_only_for_its_slots(handler: Handler, settings: dict[str, Any]) -> None:
    driver = Driver(handler, **settings)
    run_jobs(driver, 100, 0.0)
    assert asks_ahead(driver) == 0


def with_waiting_jobs(count: int, reply_seconds: float = 0.0) -> tuple[Driver, Lease, list[str]]:
    """Return a worker with an allowance of 10, the job in its only slot, and the IDs of those that wait."""
    driver = Driver(one_slot())
    run_jobs(driver, WARM_UP_RUNS + 10, 0.0)
    driver.advance(reply_seconds)
    waiting = [claim() for _ in range(count)]
    (running,) = driver.start(claim(), *waiting)
    return driver, running, [job.job_id for job in waiting]


def sent_back(driver: Driver) -> list[str]:
    outcomes = driver.reply().outcomes
    assert all(outcome.outcome == "deferred" and outcome.keep_place and not outcome.started for outcome in outcomes)
    return [outcome.claim.job_id for outcome in outcomes]


def test_waiting_jobs_start_in_order_without_a_call_and_count_against_the_allowance() -> None:
    driver, running, waiting = with_waiting_jobs(4)
    driver.finish(running)
    assert asks_ahead(driver) == 11 - 3
    for job_id in waiting:
        ((lease,),) = (command.leases for command in driver.take(Start))
        assert lease.claim.job_id == job_id
        lease.begin(driver.now)
        driver.finish(lease)


def with_long_line() -> tuple[Driver, Lease]:
    """Return a worker with 150 jobs in line and no call in flight, and the job in its only slot."""
    driver = Driver(one_slot())
    run_jobs(driver, 300, 0.0)
    (running,) = driver.start(*(claim() for _ in range(100)))
    running = run_next(driver, running)
    driver.reply(*(claim() for _ in range(52)))
    return driver, running


def run_next(driver: Driver, running: Lease) -> Lease:
    driver.finish(running)
    ((lease,),) = (command.leases for command in driver.take(Start))
    lease.begin(driver.now)
    return lease


def test_outcomes_gather_while_over_a_full_batch_is_in_line() -> None:
    driver, running = with_long_line()
    for _ in range(50):
        running = run_next(driver, running)
    command = driver.reply()
    assert len(command.outcomes) == 50
    assert command.spec and command.spec.ahead == (100,)


def test_outcome_behind_a_long_line_is_sent_after_5_ms() -> None:
    driver, running = with_long_line()
    run_next(driver, running)
    assert driver.machine.wake_at == driver.now + 0.005
    driver.advance(0.005)
    assert len(driver.reply().outcomes) == 1


def test_full_worker_does_not_poll_for_jobs_ahead() -> None:
    driver, _, _ = with_waiting_jobs(0)
    driver.advance(1)
    assert not driver.take(FinishAndClaim)


def test_job_goes_back_half_a_second_after_its_claim_was_sent() -> None:
    driver, _, waiting = with_waiting_jobs(3, reply_seconds=0.1)
    driver.advance(0.39)
    assert not driver.take(FinishAndClaim)
    assert driver.machine.wake_at == 0.5
    driver.advance(0.02)
    assert sent_back(driver) == waiting


def test_overdue_job_does_not_start_even_if_a_slot_is_free_when_the_worker_wakes() -> None:
    driver, running, _ = with_waiting_jobs(3)
    driver.now += 0.5  # the process was suspended
    driver.finish(running)
    assert not driver.take(Start)
    assert [outcome.outcome for outcome in driver.reply().outcomes] == ["completed", *["deferred"] * 3]


def test_slow_reply_starts_only_the_jobs_that_have_a_slot() -> None:
    driver, _, waiting = with_waiting_jobs(3, reply_seconds=2)
    assert sent_back(driver) == waiting


def test_shutdown_sends_waiting_jobs_back_at_once() -> None:
    driver, running, waiting = with_waiting_jobs(3)
    driver.machine.shutdown.request(False, driver.now)
    driver.advance()
    assert sent_back(driver) == waiting
    driver.finish(running)
    assert not driver.take(Start)
    assert driver.reply().spec is None


def test_kind_without_a_slot_does_not_hold_up_another() -> None:
    driver = Driver(one_slot(), Handler("other", handle))
    run_jobs(driver, WARM_UP_RUNS + 10, 0.0)
    started = driver.start(claim(), claim(), claim("other"))
    assert [lease.claim.kind for lease in started] == ["k", "other"]


def test_worker_does_not_claim_while_large_results_pile_up() -> None:
    driver = Driver()
    for lease in driver.start(*(claim() for _ in range(8))):
        driver.machine.jobs.handler_returned(lease, HandlerResult("complete", result=f'"{"x" * 600_000}"'), driver.now)
    driver.advance()
    claims_at = []
    while driver.machine.unsent:
        command, *later = driver.take(FinishAndClaim)
        driver.commands += later
        if command.spec:
            claims_at.append(driver.machine.unsent)
        driver.answer(command)
    assert 0 < max(claims_at) <= 2


# Order


def with_claim_behind_the_line(count: int) -> tuple[Driver, Lease, list[str]]:
    """Like `with_waiting_jobs`, at 0.01 s and with another claim in flight."""
    driver = Driver(one_slot())
    run_jobs(driver, 300, 0.0)
    waiting = [claim() for _ in range(count)]
    (first,) = driver.start(claim(), claim(), *waiting)
    driver.advance(0.01)
    driver.finish(first)
    (running,) = driver.take(Start)[0].leases
    running.begin(driver.now)
    return driver, running, [job.job_id for job in waiting]


def test_whole_line_goes_back_with_an_overdue_job() -> None:
    driver, _, waiting = with_claim_behind_the_line(3)
    younger = claim()
    driver.reply(younger)
    driver.advance(0.495)
    assert sent_back(driver) == [*waiting, younger.job_id]


@pytest.mark.parametrize("count", [3, 60], ids=["before the return", "after the return"])
def test_jobs_of_a_claim_in_flight_follow_the_line_back(count: int) -> None:
    driver, running, _ = with_claim_behind_the_line(count)
    (in_flight,) = driver.take(FinishAndClaim)
    driver.advance(0.495)
    for command in driver.take(FinishAndClaim):
        driver.answer(command)
    driver.finish(running)
    younger = claim()
    driver.answer(in_flight, younger)
    assert not driver.take(Start)
    last = driver.reply(claim()).outcomes[-1]
    assert (last.claim, last.keep_place) == (younger, True)
    assert driver.take(Start)


def test_no_claim_is_sent_beside_jobs_on_their_way_back() -> None:
    driver, running, _ = with_waiting_jobs(3)
    driver.advance(0.5)
    (returning,) = driver.take(FinishAndClaim)
    driver.finish(running)
    assert not driver.take(FinishAndClaim)
    driver.answer(returning)
    assert driver.reply().spec


def test_line_that_needs_two_calls_is_back_before_the_next_claim() -> None:
    driver, running, _ = with_claim_behind_the_line(90)
    driver.reply(*(claim() for _ in range(30)))
    driver.now += 1
    driver.finish(running)
    assert driver.reply().spec is None
    assert driver.reply().spec


# Two calls


def with_two_calls(**settings: Any) -> tuple[Driver, FinishAndClaim, FinishAndClaim]:
    """Return a worker with no running job, its claim in flight, and the call with 50 outcomes that it sent after it."""
    driver = Driver(Handler("k", handle_async, concurrency=200), resend_seconds=30, **settings)
    *most, last = driver.start(*(claim() for _ in range(50)))
    driver.wake()
    (first,) = driver.take(FinishAndClaim)
    for lease in most:
        driver.finish(lease)
    assert not driver.take(FinishAndClaim)
    driver.finish(last)
    (second,) = driver.take(FinishAndClaim)
    assert (len(second.outcomes), second.spec) == (50, None)
    return driver, first, second


def test_next_claim_does_not_wait_for_a_report_but_there_is_no_third_call() -> None:
    driver, first, _ = with_two_calls()
    driver.answer(first, *(claim() for _ in range(100)))
    (following,) = driver.take(FinishAndClaim)
    assert following.spec
    for lease in driver.take(Start)[0].leases:
        driver.machine.jobs.handler_returned(lease, HandlerResult("complete"), driver.now)
    driver.advance()
    assert not driver.take(FinishAndClaim)


def test_only_one_claim_is_in_flight() -> None:
    driver, _, second = with_two_calls()
    driver.answer(second)
    driver.advance(1)
    assert driver.machine.jobs.outcomes.counts == {"completed": 50}
    assert not driver.take(FinishAndClaim)


def test_two_lost_calls_are_resent_one_at_a_time() -> None:
    driver, *calls = with_two_calls()
    errors = [Unavailable("timed out", outcome_unknown=True) for _ in calls]
    for command, error in zip(calls, errors, strict=True):
        driver.machine.call_failed(command, error, 0.0, driver.now)
    driver.advance()
    driver.advance()
    assert [driver.reply().unconfirmed for _ in calls] == errors
    assert driver.machine.unsent == 0


def test_shutdown_waits_for_both_calls() -> None:
    driver, first, second = with_two_calls()
    driver.machine.shutdown.request(False, driver.now)
    driver.answer(first)
    assert (driver.machine.shutdown.phase, driver.machine.unsent) == (Phase.FLUSHING, 50)
    driver.answer(second)
    assert driver.machine.shutdown.phase is Phase.STOPPED


def test_burst_run_ends_only_after_a_claim_that_follows_the_last_outcomes() -> None:
    driver, first, second = with_two_calls(burst=True)
    driver.answer(first)
    driver.reply()  # beside the outcomes, which may unblock other jobs
    assert not driver.take(CheckBacklog)
    driver.answer(second)
    driver.reply()
    assert driver.take(CheckBacklog)


# A real worker. Its clock is frozen, so that every run counts as short on any machine.


@pytest.mark.costly
@pytest.mark.parametrize("event", ["half a second", "shutdown"])
def test_jobs_behind_a_slow_one_go_back_with_their_attempts(
    harness: Harness, worker_clock: WorkerClock, gate: Gate, event: str
) -> None:
    worker_clock.freeze()
    harness.create_many(100)
    harness.create("wait", gate.path)
    waiting = harness.create_many(20)
    with harness.run(make_worker(concurrency=1)) as run:
        gate.await_arrival()
        wait_until(lambda: harness.job(waiting[-1]).state == "claimed", "the jobs are claimed ahead")
        if event == "shutdown":
            run.worker.stop()
        else:
            worker_clock.advance(0.5)
        wait_until(lambda: harness.job(waiting[-1]).state == "queued", "the jobs are back")
        assert [(claim.job_id, claim.attempts) for claim in harness.client.claim_many(99)] == [(j, 1) for j in waiting]
        gate.open()
        assert run.stop().completed == 101


@pytest.mark.costly
@pytest.mark.direct_only
@pytest.mark.parametrize(
    ("arguments", "claims_ahead"),
    [
        (WORK_COMMAND, True),
        ((*WORK_COMMAND, "--no-claim-ahead"), False),
        (("work", "--as", "w", "--kind", "thread", "--exec", "true"), False),
    ],
    ids=["default", "--no-claim-ahead", "--exec"],
)
def test_command_claims_ahead_by_default(
    harness: Harness, worker_clock: WorkerClock, arguments: tuple[str, ...], claims_ahead: bool
) -> None:
    worker_clock.freeze()
    harness.create_many(40, kind="thread")
    assert Cli(harness.queue).run(*arguments, "--concurrency", "1", "--burst").status == 0
    events = [event["event"] for event in harness.queue.shampoo.history(limit=500)]
    leases = accumulate({"job.claimed": 1, "job.completed": -1}.get(event, 0) for event in events)
    assert events.count("job.completed") == 40
    assert (max(leases) > 1) is claims_ahead
