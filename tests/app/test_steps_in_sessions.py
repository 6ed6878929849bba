"""A step is refused while a SQLAlchemy session of its job has writes that may still be rolled back."""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from psycopg import sql
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from scripts.generate import ROOT
from shampoo_queue import App, StepFailed, current_job
from tests.project.docs.pages import find_block
from tests.support.postgres import run_postgres
from tests.support.servers import HOST

pytestmark = pytest.mark.second_run

REFUSED = "failed", 1, True
ALLOWED = "completed", 1, False
LATE_IMPORT = """
import sys
from shampoo_queue import App, current_job

app = App()

@app.job
def plain() -> None:
    current_job().save("cursor", 1)

@app.job
def import_rows() -> None:
    import sqlalchemy as sa

    engine = sa.create_engine("sqlite://")
    App(outbox=engine)  # imports the ORM from inside our adapter
    with sa.orm.Session(engine) as session:
        session.execute(sa.text("CREATE TABLE items (id INTEGER)"))
        session.execute(sa.text("INSERT INTO items VALUES (1)"))
        current_job().save("cursor", 1)

with app.testing() as worker:
    for job in (plain, import_rows):
        job.enqueue()
        print("open transaction" in str(worker.drain()[0].reason), "sqlalchemy" in sys.modules)
"""


class Base(DeclarativeBase): ...


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(default="")


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[sa.Engine]:
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop")
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(Item).values(id=1))
    yield engine
    engine.dispose()


def run(function: Callable[[], Any]) -> tuple[str, int, bool]:
    """Run a job of an app without an outbox. Return its status, its attempts and whether it was refused."""
    app = App()
    work = app.job(kind="work", max_attempts=3)(function)
    with app.testing() as worker:
        work.enqueue()
        job = worker.drain()[0]
    return job.status, job.attempts, "open transaction" in str(job.reason)


def execute(statement: str) -> Callable[[Session], object]:
    return lambda session: session.execute(sa.text(statement))


def chain(*uses: Callable[[Session], object]) -> Callable[[Session], object]:
    return lambda session: [use(session) for use in uses]


def write(session: Session) -> None:
    session.add(Item())
    session.flush()


def write_in_savepoint(session: Session) -> None:
    with session.begin_nested():
        write(session)


def fail_in_savepoint(session: Session) -> None:
    with suppress(sa.exc.IntegrityError), session.begin_nested():
        write_in_savepoint(session)
        session.add(Item(id=1))


def fail_to_commit(session: Session) -> None:
    write(session)
    session.add(Item(id=1))
    with suppress(sa.exc.IntegrityError):
        session.commit()


def save_after_commit(session: Session) -> None:
    sa.event.listen(session, "after_commit", lambda _session: current_job().save("cursor", 0))


WRITES: dict[str, Callable[[Session], object]] = {
    "added": lambda session: session.add(Item()),
    "changed": lambda session: setattr(session.get(Item, 1), "name", "new"),
    "deleted": lambda session: session.delete(session.get(Item, 1)),
    "flushed": write,
    "statement": lambda session: session.execute(sa.update(Item).values(name="new")),
    "bulk": lambda session: session.bulk_save_objects([Item()]),
    "connection": lambda session: session.connection().exec_driver_sql("DELETE FROM items"),
    "comments": execute("-- one\n/* two */ insert INTO items VALUES (2, '')"),
    "with": execute("WITH old AS (SELECT 1) DELETE FROM items"),
    "savepoint": write_in_savepoint,
    "before a savepoint": chain(write, fail_in_savepoint),
}
NO_WRITES: dict[str, Callable[[Session], object]] = {
    "read": lambda session: session.scalars(sa.select(Item)).all(),
    "with": execute("WITH new AS (SELECT (replace (name, 'a', 'b')) FROM items) SELECT 'update x' FROM new"),
    "same value": lambda session: setattr(session.get(Item, 1), "name", ""),
    "read after a commit": chain(write, Session.commit, execute("SELECT 1")),
    "rolled back": chain(write, Session.rollback),
    "failed commit": fail_to_commit,
    "listener of the commit": chain(save_after_commit, write, Session.commit),
    "closed": chain(write, Session.close),
    "savepoint rolled back": fail_in_savepoint,
    "autocommit": chain(lambda session: session.connection(execution_options={"isolation_level": "AUTOCOMMIT"}), write),
}


@pytest.mark.parametrize(
    "use,outcome",
    [
        pytest.param(use, outcome, id=f"{outcome[0]}: {name}")
        for uses, outcome in ((WRITES, REFUSED), (NO_WRITES, ALLOWED))
        for name, use in uses.items()
    ],
)
def test_only_uncommitted_writes_refuse_a_save(
    engine: sa.Engine, use: Callable[[Session], object], outcome: tuple[str, int, bool]
) -> None:
    def work() -> None:
        with Session(engine) as session:
            use(session)
            current_job().save("cursor", 1)

    assert run(work) == outcome


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("call", ["astep", "asave"])
def test_async_session_counts_too(engine: sa.Engine, call: str, commits: bool) -> None:
    async def work() -> None:
        twin = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"), poolclass=sa.NullPool)
        async with AsyncSession(twin) as session:
            await session.execute(sa.delete(Item))
            if commits:
                await session.commit()
            await (current_job().astep("book", str) if call == "astep" else current_job().asave("cursor", 1))

    assert run(work) == (ALLOWED if commits else REFUSED)


@pytest.mark.parametrize(
    "use",
    [
        lambda job, session: (session.execute(sa.delete(Item)), job.wait("any batch")),
        lambda job, session: job.step("book", write, session),
    ],
    ids=["wait", "step that does not commit"],
)
def test_session_counts_in_a_thread_that_the_job_has_started(engine: sa.Engine, use: Callable[..., object]) -> None:
    def work() -> None:
        def book() -> None:
            with Session(engine) as session:
                use(job, session)

        job = current_job()
        with ThreadPoolExecutor(1) as thread:
            thread.submit(book).result()

    assert run(work) == REFUSED


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("rolls_back", "outcome", "ids"), [(True, ALLOWED, [1, 2, 4]), (False, REFUSED, [1, 2])])
def test_error_of_a_try_step_is_stored_before_the_job_rolls_back(
    engine: sa.Engine, is_async: bool, rolls_back: bool, outcome: tuple[str, int, bool], ids: list[int]
) -> None:
    def book(session: Session, number: int) -> None:
        session.add(Item(id=number))
        session.flush()
        if number == 3:
            raise ValueError("declined")
        session.commit()

    async def work() -> None:
        job = current_job()
        with Session(engine) as session:
            for number in (2, 3, 4):
                try:
                    await job.atry_step(f"book {number}", book, session, number)
                except StepFailed:
                    session.rollback() if rolls_back else None

    def work_blocking() -> None:
        with Session(engine) as session:
            for number in (2, 3, 4):
                try:
                    current_job().try_step(f"book {number}", book, session, number)
                except StepFailed:
                    session.rollback() if rolls_back else None

    assert run(work if is_async else work_blocking) == outcome
    with Session(engine) as session:
        assert session.scalars(sa.select(Item.id)).all() == ids


def test_result_of_a_try_step_needs_its_commit(engine: sa.Engine) -> None:
    def work() -> None:
        with Session(engine) as session:
            current_job().try_step("book", write, session)

    async def awork() -> None:
        with Session(engine) as session:
            await current_job().atry_step("book", write, session)

    assert run(work) == run(awork) == REFUSED


@pytest.fixture(scope="module")
def postgres_url() -> Iterator[str]:
    with run_postgres("site") as port:
        url = f"postgresql+psycopg://site@{HOST}:{port}/postgres"
        Base.metadata.create_all(sa.create_engine(url, poolclass=sa.NullPool))
        yield url


@pytest.mark.integration
@pytest.mark.parametrize(
    ("statement", "rows", "outcome"),
    [
        (sql.SQL("SELECT count(*) FROM {}").format(sql.Identifier("items")), (), ALLOWED),
        (sql.SQL("DELETE FROM {}").format(sql.Identifier("items")), (), REFUSED),
        (sql.SQL("INSERT INTO items VALUES (%s, '') RETURNING id"), (2,), REFUSED),
        (sql.SQL("INSERT INTO items VALUES (%s, '')"), [(2,), (3,)], REFUSED),
        (b"UPDATE items SET name = 'new'", (), REFUSED),
    ],
    ids=["read", "delete", "returning", "many", "bytes"],
)
def test_statement_that_is_no_str_counts_if_it_writes(
    postgres_url: str, statement: Any, rows: Any, outcome: tuple[str, int, bool]
) -> None:
    def work() -> None:
        with Session(sa.create_engine(postgres_url, poolclass=sa.NullPool)) as session:
            session.connection().exec_driver_sql(statement, rows)
            current_job().save("cursor", 1)

    async def awork() -> None:
        async with AsyncSession(create_async_engine(postgres_url, poolclass=sa.NullPool)) as session:
            await (await session.connection()).exec_driver_sql(statement, rows)
            await current_job().asave("cursor", 1)

    assert run(work) == run(awork) == outcome


@pytest.mark.costly
def test_transaction_that_a_test_has_begun_does_not_count(engine: sa.Engine) -> None:
    def work() -> None:
        write(session)
        current_job().save("cursor", 1)

    async def awork() -> None:
        await current_job().asave("cursor", 1)

    assert run(lambda: None) == ALLOWED  # sessions are watched from the first job on
    with Session(engine) as session:
        write(session)
        assert run(work) == run(awork) == ALLOWED
        App().job(work)()


@pytest.mark.parametrize(("commit", "status", "rows"), [("commit", "completed", 4), ("flush", "failed", 1)])
def test_guides_example_needs_its_commit(engine: sa.Engine, commit: str, status: str, rows: int) -> None:
    source = find_block("docs/how-to/transactions.md", "python", heading="Commit before a step")
    app = App()
    names: dict[str, Any] = {**globals(), "app": app, "engine": engine, "Product": Item}
    exec(source.replace("commit", commit), names)
    with app.testing(interrupt=True) as worker:
        names["import_rows"].enqueue(["a", "b", "c"])
        assert [job.status for job in worker.drain()] == [status]
    with Session(engine) as session:
        assert session.query(Item).count() == rows


@pytest.mark.integration
def test_sqlalchemy_is_not_imported_until_a_job_imports_it() -> None:
    output = subprocess.check_output([sys.executable, "-c", LATE_IMPORT], cwd=ROOT, text=True)
    assert output.splitlines() == ["False False", "True True"]


@pytest.mark.parametrize(
    "order,status",
    [
        ("enqueue step commit", "failed"),
        ("enqueue save commit", "failed"),
        ("enqueue-in-step commit", "failed"),
        ("enqueue commit step save", "completed"),
        ("enqueue rollback step", "completed"),
        ("step enqueue commit", "completed"),
    ],
)
def test_step_needs_the_transaction_to_have_ended(engine: sa.Engine, order: str, status: str) -> None:
    app = App(outbox=engine)

    @app.job
    def ship() -> None: ...

    @app.job(max_attempts=3)
    def checkout() -> None:
        job = current_job()
        with Session(engine) as session:
            actions = {
                "enqueue": ship.options(session=session).enqueue,
                "enqueue-in-step": lambda: job.step("ship", ship.options(session=session).enqueue),
                "step": lambda: job.step("book", str),
                "save": lambda: job.save("cursor", 1),
                "commit": session.commit,
                "rollback": session.rollback,
            }
            for name in order.split():
                actions[name]()

    with app.testing() as worker:
        checkout.enqueue()
        job = worker.drain()[0]
    assert (job.status, job.attempts) == (status, 1)
    assert status == "completed" or "put the whole transaction inside a step" in str(job.reason)


def test_transaction_of_one_task_does_not_refuse_the_step_of_another(engine: sa.Engine) -> None:
    app = App(outbox=engine)

    @app.job
    def ship() -> None: ...

    @app.job(max_attempts=1)
    async def checkout() -> None:
        job, has_enqueued, has_stored = current_job(), asyncio.Event(), asyncio.Event()

        async def book() -> None:
            with Session(engine) as session, session.begin():
                ship.options(session=session).enqueue()
                has_enqueued.set()
                await has_stored.wait()

        async def quote() -> None:
            await has_enqueued.wait()
            await job.astep("quote", str)
            has_stored.set()

        await asyncio.gather(job.astep("book", book), quote())

    with app.testing() as worker:
        checkout.enqueue()
        assert [job.status for job in worker.drain()] == ["completed"] * 2
