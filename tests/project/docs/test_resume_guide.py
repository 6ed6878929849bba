"""The examples and the advice in the guide to steps, and in their reference."""

import asyncio
import contextlib
from collections.abc import Callable
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Any

import pydantic
import pytest
from sqlalchemy import create_engine, func, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from examples import documents
from shampoo_queue import App, JobNotFound, StepFailed, current_job
from shampoo_queue.contract import JobInfo
from shampoo_queue.sqlalchemy import metadata
from tests.project.docs.pages import find_block, find_blocks

pytestmark = pytest.mark.second_run

GUIDE, RULES = "docs/how-to/resume.md", "docs/reference/steps.md"
DAY = 86_400


def run_example(source: str, app: App | None = None, /, **names: Any) -> JobInfo:
    """Run an example as a job's function, with interruptions. Answer true whenever it waits."""
    app = app or App()

    @app.job
    def work() -> None:
        exec(source, {"job": current_job(), "StepFailed": StepFailed, "contextlib": contextlib, **names})

    with app.testing(interrupt=True) as worker:
        handle = work.enqueue()
        worker.drain()
        while name := handle.info().waiting_for:
            handle.send(name, True)
            worker.drain()
        return handle.info()


@pytest.mark.parametrize("answer,result", [(True, "approved 5 notes on tea"), (False, "rejected"), ("no", "rejected")])
def test_agent_takes_any_answer_of_the_inbox(answer: Any, result: str) -> None:
    agent: dict[str, Any] = {"__name__": "agent"}
    exec(find_block(GUIDE, "python", title="agent.py").replace("sleep(1)", "sleep(0)"), agent)
    with agent["app"].testing() as worker:
        handle = agent["research"].enqueue("tea")
        worker.drain()
        handle.send("approval", answer)
        assert handle.result() == result


def test_agent_has_an_attempt_left_after_a_crash() -> None:
    agent: dict[str, Any] = {"__name__": "agent"}
    exec(find_block(GUIDE, "python", title="agent.py").replace("sleep(1)", "sleep(0)"), agent)
    with agent["app"].testing() as worker:
        handle = agent["research"].enqueue("tea")
        assert agent["app"].client.job_claim(kind="research")  # by a worker that then dies
        worker.drain(301)
        assert handle.info().waiting_for == "approval"


@pytest.mark.costly
@pytest.mark.parametrize("answer,result", [(True, "words: 2, pages: 1"), (False, "rejected"), ("no", "rejected")])
def test_documents_example_takes_true_and_false(tmp_path: Path, answer: Any, result: str) -> None:
    (tmp_path / "text").write_text("two words")
    with documents.app.testing() as worker:
        handle = documents.process.options(project="acme").enqueue(str(tmp_path / "text"))
        worker.drain()
        handle.send("approval", answer)
        assert handle.result() == result


@pytest.mark.costly
@pytest.mark.parametrize(
    "failing,calls,status",
    [
        ("ask_first_model", "ask_first_model ask_second_model book_room charge_card", "completed"),
        ("charge_card", "ask_first_model book_room charge_card cancel_room", "failed"),
    ],
)
def test_fallback_and_undo_call_each_function_once(failing: str, calls: str, status: str) -> None:
    _, source, _ = find_blocks(GUIDE, "python", heading="Handle a step's error")
    app, called = App(), list[str]()

    def build(name: str) -> Any:
        def function(_argument: str) -> str:
            called.append(name)
            if name == failing:
                raise ConnectionError
            return name

        return function

    functions = {name: build(name) for name in {*calls.split(), "ask_second_model", "cancel_room"}}

    @app.job
    def work() -> None:
        exec(source, {"job": current_job(), "topic": "tea", "StepFailed": StepFailed, **functions})

    with app.testing(interrupt=True) as worker:
        work.enqueue()
        assert [(job.status, job.attempts) for job in worker.drain()] == [(status, 1)]
    assert called == calls.split()


@pytest.mark.costly
@pytest.mark.parametrize("failures,draft", [(2, "first"), (3, "second")])
def test_retries_come_before_the_fallback(failures: int, draft: str) -> None:
    _, fallback, retries = find_blocks(GUIDE, "python", heading="Handle a step's error")
    calls, booked = list[str](), list[str]()

    def call_model(topic: str) -> str:
        calls.append(topic)
        if len(calls) <= failures:
            raise ConnectionError
        return "first"

    names = {"ask_second_model": lambda _topic: "second", "book_room": booked.append, "charge_card": str}
    assert run_example(retries + fallback, topic="tea", call_model=call_model, **names).status == "completed"
    assert (len(calls), booked) == (3, [draft])


@pytest.mark.parametrize(("answered_on_day", "reminders"), [(0, 0), (2, 1), (4, 2)])
@pytest.mark.costly
def test_reminders_stop_with_the_answer(answered_on_day: int, reminders: int) -> None:
    app, sent = App(), list[str]()
    names: dict[str, Any] = {**globals(), "app": app, "send_reminder": sent.append}
    names |= {"JobNotFound": JobNotFound, "timedelta": timedelta}
    exec(find_block(GUIDE, "python", heading="Remind the approver"), names)
    with app.testing(interrupt=True) as worker:
        handle = names["expense"].enqueue()
        worker.drain(answered_on_day * DAY + 1)
        handle.send("approval", True)
        names["remind"].enqueue("00000000-0000-4000-8000-000000000000", "approval")  # as if retention had deleted it
        assert {job.status for job in worker.drain()} == {"completed"}
        assert (handle.result(), sent) == (True, [handle.job_id] * reminders)


@pytest.mark.parametrize(("old_limit", "payments"), [(50, [5, 70]), (100, [80, 5, 70])], ids=["kept", "edited"])
@pytest.mark.costly
def test_declined_refund_stays_unpaid_only_if_its_job_keeps_the_old_code(old_limit: int, payments: list[int]) -> None:
    app, paid, is_deployed = App(), list[int](), False

    def handle_requests(limit: int) -> None:
        job = current_job()
        limit = limit if is_deployed else 50
        for turn in count():
            dollars = job.receive(f"request {turn}")
            if dollars <= limit or job.receive(f"approval {turn}") is True:
                job.step(f"pay {turn}", paid.append, dollars)

    names: dict[str, Any] = {"__name__": "shop", "app": app, "handle_requests": handle_requests}
    source = find_block(GUIDE, "python", heading="Change the code of a job that is under way")
    exec(source.replace("limit=50", f"limit={old_limit}"), names)
    with app.testing() as worker:
        old = names["old_refunds"].enqueue()
        old.send("request 0", 80)
        old.send("approval 0", False)
        worker.drain()
        is_deployed = True
        names["refunds"].handle(old.job_id).send("request 1", 5)
        worker.drain()
        names["refunds"].enqueue().send("request 0", 70)
        worker.drain()
    assert paid == payments


@pytest.mark.parametrize(("rows", "status"), [(4, "completed"), (5, "failed")])
@pytest.mark.costly
def test_loop_with_a_cursor_shares_five_attempts_between_its_rows(rows: int, status: str) -> None:
    tried: set[int] = set()

    def read_rows(after: int) -> list[Order]:
        return [Order(id=number + 1) for number in range(after, rows)]

    def fail_once(row: Order) -> None:
        if row.id not in tried:
            tried.add(row.id)
            raise ConnectionError

    source = find_block(GUIDE, "python", heading="Save a cursor")
    assert run_example(source, read_rows=read_rows, import_row=fail_once).status == status


@pytest.mark.costly
def test_timeout_of_receive_serves_as_a_sleep_that_outlasts_a_time_limit() -> None:
    app = App()

    @app.job(time_limit=60, max_attempts=1)
    def work() -> None:
        source = find_block(GUIDE, "python", heading="What a wait does to your code")
        exec(source, {"job": current_job(), "contextlib": contextlib})

    with app.testing() as worker:
        handle = work.enqueue()
        worker.drain(3_500)
        assert handle.info().status == "delayed"
        worker.drain(200)
        assert handle.info().status == "completed"


@pytest.mark.costly
def test_cancellation_reaches_a_batch_and_starts_the_clean_up_but_leaves_a_single_job() -> None:
    app, calls = App(), list[str]()

    @app.job
    def note(text: str) -> None:
        calls.append(text)

    @app.job
    def work() -> None:
        later = note.options(delay_seconds=3_600)
        current_job().step("single", later.enqueue, "single")
        with app.batch("notes") as batch:
            later.options(batch=batch).enqueue("in a batch")
        try:
            current_job().wait(batch)
        finally:
            calls.append("finally")

    with app.testing() as worker:
        handle = work.enqueue()
        note.options(after_any=[handle]).enqueue("clean-up")
        worker.drain(1)
        app.client.cancel(handle.job_id)
        worker.drain()
    assert calls == ["finally", "clean-up", "single"]


def test_task_that_catches_its_stored_error_lets_the_others_finish() -> None:
    app = App()

    @app.job(max_attempts=1)
    async def work() -> bool:
        job, has_failed = current_job(), asyncio.Event()

        async def fail() -> None:
            with contextlib.suppress(StepFailed):
                await job.atry_step("parse", int, "no number")
            has_failed.set()

        async with asyncio.TaskGroup() as group:
            other = group.create_task(job.astep("other", has_failed.wait))
            group.create_task(fail())
        return other.result()

    with app.testing():
        assert work.enqueue().result() is True


def move_load_up(source: str) -> str:
    return 'job.load("page")\n' + source


def replacing(old: str, new: str) -> Callable[[str], str]:
    return lambda source: source.replace(old, new, 1)


@pytest.mark.costly
@pytest.mark.parametrize(
    "heading,number,calls,spoil,refusal",
    [
        ("A run uses each name once", 0, "pay pay", replacing("approval {bill}", "approval"), "already has"),
        ("A run uses each name once", 1, "quote quote", replacing("quote {airline}", "quote"), "already has"),
        ("A cursor retires names", 0, "log_in fetch fetch fetch", replacing("fetch {page}", "fetch"), "moved past"),
        ("A cursor retires names", 0, "log_in fetch fetch fetch", move_load_up, "moved past the step 'log in'"),
        ("A step cannot wait", 0, "ask_model pay", replacing("refund()  # ", "job.step('r', refund)  # "), "inside"),
        ("A job cannot wait after an enqueue", 0, "mail", replacing("job.step(", "mail.enqueue(7)  #"), "follows"),
        ("A job cannot wait after an enqueue", 1, "mail", replacing("job.save(", "pass  #"), "follows"),
    ],
)
def test_example_of_a_rule_completes_and_its_mistake_is_refused(
    heading: str, number: int, calls: str, spoil: Callable[[str], str], refusal: str
) -> None:
    source, called = find_blocks(RULES, "python", heading=heading)[number], list[str]()

    def build(name: str) -> Callable[..., Any]:
        def function(*arguments: Any) -> Any:
            called.append(name)
            return list(arguments)

        return function

    def reserve(offer: list[str]) -> None:
        if offer == ["north"]:
            raise LookupError("sold out")

    def run(source: str) -> JobInfo:
        app = App()

        @app.job
        def mail(_number: int) -> None:
            called.append("mail")

        functions = {name: build(name) for name in ("pay", "quote", "log_in", "fetch", "ask_model")}
        return run_example(source, app, bills=[1, 2], mail=mail, reserve=reserve, **functions)

    assert (run(source).status, called) == ("completed", calls.split())
    assert refusal in str(run(spoil(source)).reason)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.mark.costly
def test_transaction_belongs_inside_its_step(tmp_path: Path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    source = find_block(RULES, "python", heading="Commit before a step")
    around = source.replace("session.add(Order())", "session.add(Order()); job.step('inner', str)")
    jobs = [run_example(each, Session=sessionmaker(engine), Order=Order) for each in (source, around)]
    with engine.connect() as connection:
        orders = connection.scalar(select(func.count(Order.id)))
    engine.dispose()
    assert ([job.status for job in jobs], orders) == (["completed", "failed"], 1)


def test_alias_reads_the_old_field_and_the_new_one() -> None:
    names = {name: getattr(pydantic, name) for name in ("BaseModel", "Field", "AliasChoices")}
    exec(find_block(RULES, "python", heading="A stored step must still fit"), names)
    assert [names["Quote"].model_validate({name: 30}).discount for name in ("rebate", "discount")] == [30, 30]


@pytest.mark.costly
def test_job_whose_every_step_fails_once_completes() -> None:
    calls: list[None] = []

    def ask_model() -> None:
        calls.append(None)
        if len(calls) % 2:
            raise ConnectionError

    job = run_example(find_block(RULES, "python", heading="Attempts start again"), ask_model=ask_model)
    assert (job.status, len(calls)) == ("completed", 40)


@pytest.mark.costly
def test_transaction_whose_step_was_not_stored_enqueues_once(tmp_path: Path) -> None:
    class Base(DeclarativeBase): ...

    class Order(Base):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)

    engine = create_engine(f"sqlite:///{tmp_path}/shop")
    Base.metadata.create_all(engine)
    metadata.create_all(engine)
    app, shipped = App(outbox=engine), list[int]()

    @app.job
    def ship(order_id: int) -> None:
        shipped.append(order_id)

    source = find_block("docs/how-to/transactions.md", "python", heading="Put a transaction in a step")
    again = 'job.step("as after a crash", add_order, 7)'
    job = run_example(f"{source}\n{again}", app, Session=Session, Order=Order, engine=engine, ship=ship)
    engine.dispose()
    assert (job.status, shipped) == ("completed", [7])
