"""Steps, saved values and messages of typed jobs, as a user's own tests see them."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from shampoo_queue import App, Defer, Job, current_job, errors
from tests.app.helpers import run

if TYPE_CHECKING:
    from fractions import Fraction

pytestmark = pytest.mark.second_run


def price(_ratio: Fraction | None = None) -> tuple[Decimal, set[int]]:
    return Decimal("1.50"), {1}


class Shop:
    def __call__(self) -> Decimal:
        return Decimal("1.50")

    def price(self) -> "Decimal":  # noqa: UP037
        return Decimal("1.50")


def misannotated() -> int:
    return "secret"  # type: ignore[return-value]


def connect() -> Shop:
    raise AssertionError("a step whose result could never be stored must not run")


@pytest.fixture
def app() -> App:
    return App()


@pytest.mark.parametrize("function", [price, partial(price, None), Shop(), Shop().price, lambda: {"a": [None]}, list])
def test_step_comes_back_unchanged_after_an_error_and_a_deferral(app: App, function: Callable[[], Any]) -> None:
    seen = []

    @app.job
    def work() -> None:
        seen.append(current_job().step("price", function))
        if len(seen) < 3:
            raise (OSError, Defer)[len(seen) - 1]

    with app.testing():
        work.enqueue().result()
    assert repr(seen) == repr([function()] * 3)


@pytest.mark.parametrize(
    "function", [misannotated, connect, lambda: (1,), lambda: "x" * 2**20, partial(asyncio.sleep, 0)]
)
def test_step_that_cannot_be_stored_fails_without_a_retry(app: App, function: Callable[[], Any]) -> None:
    @app.job
    def work() -> None:
        current_job().step("bad", function)

    with app.testing():
        handle = work.enqueue()
        with pytest.raises(errors.JobFailed, match="the step 'bad'") as failure:
            handle.result()
        assert handle.info().attempts == 1 and "secret" not in failure.value.reason


def fill_values(job: Job) -> None:
    for number in range(17):
        job.save(str(number), "x" * 1_000_000)


@pytest.mark.parametrize(
    "call,problem",
    [
        (lambda job: job.step("x" * 1000, str), "name is longer than"),
        (lambda job: job.step("outer", job.try_step, "x" * 1000, str), "name is longer than"),
        (lambda job: job.step("x", "called"), "not the result of calling it"),
        (lambda job: job.load("x" * 1000), "name is longer than"),
        (lambda job: job.save("x" * 1000, 1), "name is longer than"),
        (lambda job: job.save("x", "x" * 2**20), "store it elsewhere"),
        (lambda job: job.save("x", {1}), "plain JSON"),
        (fill_values, "store large data elsewhere"),
        (lambda job: job.receive("x" * 1000), "name is longer than"),
        (lambda job: job.receive("x", float("nan")), "timeout must be a number from 0 to"),
        (lambda job: job.receive("x", timedelta(days=400)), "timeout must be a number from 0 to"),
        (lambda job: asyncio.run(job.asave("x", "x" * 2**20)), "store it elsewhere"),
        (lambda job: asyncio.run(job.areceive("x", timedelta(days=400))), "timeout must be a number from 0 to"),
    ],
    ids=range(13),
)
def test_call_past_a_limit_fails_without_a_retry(app: App, call: Callable[[Job], Any], problem: str) -> None:
    job = run(app, lambda: call(current_job()), max_attempts=3)
    assert (job.status, job.attempts) == ("failed", 1) and problem in str(job.reason)


@pytest.mark.costly
def test_invalid_argument_of_another_call_is_retried(app: App) -> None:
    job = run(app, lambda: current_job().step("read", lambda: app.client.enqueue(kind="")), max_attempts=2)
    assert (job.attempts, job.errors[0].type) == (2, "InvalidArgument")


def test_values_and_steps_have_separate_names(app: App) -> None:
    @app.job
    def work() -> int:
        job = current_job()
        number = job.step("parse", int, "7")
        with pytest.raises(errors.InvalidArgument, match="plain JSON"):
            job.save("parse", (1,))
        job.save("parse", [number])
        job.load("parse").clear()
        return int(job.load("parse")[0])

    assert work() == 7  # without a queue
    with app.testing():
        assert work.enqueue().result() == 7


@pytest.mark.costly
def test_drain_leaves_a_job_waiting_until_its_message_or_the_given_time(app: App) -> None:
    @app.job(max_attempts=1)
    def refund() -> Any:
        job = current_job()
        try:
            return job.receive("approval", timeout=timedelta(days=3))
        except TimeoutError:
            return job.receive("escalation")

    with app.testing() as worker:
        approved, late = refund.enqueue(), refund.enqueue()
        assert [job.waiting_for for job in worker.drain()] == ["approval"] * 2
        worker.drain(timedelta(days=2).total_seconds())
        approved.send("approval", {"by": "ada"})
        assert approved.result() == {"by": "ada"}
        assert late.info().waiting_for == "approval"
        with pytest.raises(TimeoutError):
            late.result()
        assert late.info().waiting_for == "escalation"
        with pytest.raises(errors.MessageRefused):
            late.send("approval", "too late")
        late.send("escalation")
        assert late.result() is None


@pytest.mark.costly
def test_async_job_waits_for_two_messages_at_once(app: App) -> None:
    @app.job
    async def release() -> list[Any]:
        job = current_job()
        with pytest.raises(RuntimeError, match=r"await job\.asave"):
            job.save("n", 1)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(job.areceive(name)) for name in ("legal", "security")]
        return [task.result() for task in tasks]

    async def main() -> list[Any]:
        handle = await release.aenqueue()
        for name in ("security", "legal"):
            assert [job.status for job in await worker.adrain()] == ["delayed"]
            await handle.asend(name, name)
        return await handle.aresult()

    with app.testing() as worker:
        assert asyncio.run(main()) == ["legal", "security"]


def test_gather_does_not_turn_a_wait_into_a_result(app: App) -> None:
    answers: list[Any] = []

    @app.job
    async def release() -> None:
        answers.extend(await asyncio.gather(current_job().areceive("legal"), return_exceptions=True))

    with app.testing() as worker:
        handle = release.enqueue()
        worker.drain()
        handle.send("legal", "yes")
        handle.result()
    assert answers == ["yes"]


@pytest.mark.costly
def test_kind_delay_holds_back_only_its_kind(app: App) -> None:
    calls: list[str] = []

    @app.job
    def ask(name: str) -> None:
        calls.append(name)
        if len(calls) == 1:
            raise Defer(kind_delay_seconds=30)

    @app.job
    def other() -> None:
        calls.append("other")

    with app.testing() as worker:
        ask.enqueue_many([("first",), ("second",)])
        other.enqueue()
        worker.drain(20)
        assert calls == ["first", "other"]
        worker.drain()
    assert calls == ["first", "other", "second", "first"]


@pytest.mark.parametrize("timeout", [-0.001, -(10**12), timedelta(seconds=-5)], ids=str)
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("messages", [[], ["paid"]], ids=["no message", "message"])
def test_negative_timeout_counts_as_zero(app: App, timeout: Any, is_async: bool, messages: list[str]) -> None:
    def hold_seat() -> bool:
        job = current_job()
        try:
            asyncio.run(job.areceive("paid", timeout)) if is_async else job.receive("paid", timeout)
        except TimeoutError:
            return False
        return True

    job = run(app, hold_seat, *messages)
    assert (job.status, job.attempts, job.result) == ("completed", 1, "true" if messages else "false")
