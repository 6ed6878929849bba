"""What an enqueue in a database transaction costs, and how fast a worker sends the rows that an outage has left."""

import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from multiprocessing import get_context
from pathlib import Path

import sqlalchemy as sa
from sqlalchemy.orm import Session

from benchmarks.harness import BenchmarkError, Options, Row, Server, Table, run_server
from shampoo_queue import App
from shampoo_queue.outbox.pending import PendingJob
from shampoo_queue.sqlalchemy import metadata
from tests.support.databases import ROLE, run_databases
from tests.support.servers import HOST

DRIVERS = {"SQLite": "sqlite", "PostgreSQL": "postgresql+psycopg", "MariaDB": "mariadb+pymysql"}
TURNS = 10  # the variants take turns this often, so that a change in the machine's speed affects them alike
ORDERS = sa.Table("orders", sa.MetaData(), sa.Column("number", sa.Integer))


def measure_outbox(options: Options) -> Table:
    """Return a row for each database. None of them waits for its disk."""
    table = {}
    for name, driver in DRIVERS.items():
        with run_server(options.server) as server, _run_database(driver, server) as engine:
            metadata.create_all(engine)
            ORDERS.create(engine)
            row = _measure_enqueues(server, engine, options.scaled(1_000))
            for count in (options.scaled(10_000), options.scaled(100_000)):
                rate, peak_mb = _measure_sweep(server, engine, count)
                row |= {f"{count:,} rows: sent/s": rate, f"{count:,} rows: peak MB": peak_mb}
            table[name] = row
    return table


@contextmanager
def _run_database(driver: str, server: Server) -> Iterator[sa.Engine]:
    if driver == "sqlite":
        engine = sa.create_engine(f"sqlite:///{server.directory}/shop")
        sa.event.listen(engine, "connect", lambda connection, _: connection.execute("PRAGMA synchronous = OFF"))
        yield engine
    else:
        with run_databases(driver.partition("+")[0], "shop") as port:
            engine = sa.create_engine(sa.URL.create(driver, ROLE, host=HOST, port=port, database="shop"))
            yield engine
    engine.dispose()


def _ship(order: int) -> None:
    pass


def _measure_enqueues(server: Server, engine: sa.Engine, count: int) -> Row:
    with closing(App(server.url, outbox=engine)) as app:
        ship = app.job(_ship)

        def commit(then: Callable[[Session], object]) -> None:
            with Session(engine) as session, session.begin():
                session.execute(ORDERS.insert().values(number=1))
                then(session)

        variants: dict[str, Callable[[], object]] = {
            "plain enqueue µs": lambda: ship.enqueue(1),
            "transaction µs": lambda: commit(lambda _: None),
            "with its job µs": lambda: commit(lambda session: ship.options(session=session).enqueue(1)),
        }
        seconds = dict.fromkeys(variants, 0.0)
        for turn in range(TURNS + 1):
            for name, call in variants.items():
                started_at = time.perf_counter()
                for _ in range(count // TURNS):
                    call()
                if turn:  # the first turn warms up
                    seconds[name] += time.perf_counter() - started_at
    return {name: 1e6 * total / (count // TURNS * TURNS) for name, total in seconds.items()}


def _measure_sweep(server: Server, engine: sa.Engine, count: int) -> tuple[float, float]:
    """Leave rows, and have a new process send them. Return its rate and its peak memory."""
    with closing(App(server.url, outbox=engine)) as app:
        (outbox,) = app.connection.outboxes.list_outboxes()
        rows = outbox.build_rows([PendingJob.prepare("left", {"order": order}) for order in range(count)])
        outbox.run(lambda tables: tables[0].add(rows))
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            seconds, peak_mb = process.submit(_sweep, server.url, str(engine.url)).result()
        if outbox.run(lambda tables: tables[0].read(1)):
            raise BenchmarkError("the worker left rows in the outbox")
        app.client.job(rows[-1]["job_id"])
    return count / seconds, peak_mb


def _sweep(url: str, database_url: str) -> tuple[float, float]:
    with closing(App(url, outbox=sa.create_engine(database_url))) as app:
        app.job(kind="other")(_ship)  # so that the worker runs none of the jobs
        started_at = time.perf_counter()
        app.run(burst=True)
        seconds = time.perf_counter() - started_at
    (peak_kb,) = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
    return seconds, int(peak_kb) / 1024
