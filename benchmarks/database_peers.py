"""Compare with libraries that keep their work in PostgreSQL: a job in a transaction, steps and a fan-out.

Each library runs in a process of its own. They take turns, so that a change in the machine's speed affects them alike.
"""

import os
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import sqlalchemy as sa

from benchmarks.harness import HOST, BenchmarkError, Options, Row, Table, median_row, run_server
from benchmarks.queues import HERE, Queue, install
from tests.support.databases import ROLE, run_databases

OURS = Queue("", "")
DATABASE_PEERS = {
    "dbos": Queue("", "", "dbos.txt", title="DBOS"),
    "procrastinate": Queue("", "", "procrastinate.txt", title="Procrastinate"),
}
ADAPTERS = {"SQLAlchemy": "with_shampoo_session.py", "Django": "with_shampoo_django.py"}
TURNS_PER_ROUND = 10


class Contestant(NamedTuple):
    """An adapter, and the code that it runs on."""

    label: str
    adapter: str
    queue: Queue = OURS
    checkout: Path = HERE.parent


class Timing(NamedTuple):
    """The cost of one unit of work."""

    us: float
    cpu_us: float


type Turn = Callable[[str, int], Timing]


def measure_transactions(options: Options) -> Table:
    """Return what a job adds to a transaction. A ratio compares the CPU time with the baseline's in the same turn."""
    count = options.scaled(50)

    def measure(turn: Turn) -> Row:
        alone, with_job = turn("transaction", count), turn("with_job", count)
        return {"added µs": with_job.us - alone.us, "added CPU µs": with_job.cpu_us - alone.cpu_us}

    contestants = [Contestant(f"shampoo_queue, {name}", adapter) for name, adapter in ADAPTERS.items()]
    if options.baseline:
        checkout = options.baseline.resolve()
        contestants += [Contestant(f"baseline, {name}", each, OURS, checkout) for name, each in ADAPTERS.items()]
    contestants += _list_peers(options, "dbos", "procrastinate")
    rows = _take_turns(options, contestants, measure, TURNS_PER_ROUND * options.rounds)
    for name in ADAPTERS if options.baseline else ():
        for ours, baseline in zip(rows[f"shampoo_queue, {name}"], rows[f"baseline, {name}"], strict=True):
            ours["CPU ratio"] = ours["added CPU µs"] / baseline["added CPU µs"]
    return {label: median_row(turns) for label, turns in rows.items()}


def measure_workflows(options: Options) -> Table:
    """Return the time for each step of a job, and for each child that a job creates, waits for and reads."""
    count = options.scaled(500)

    def measure(turn: Turn) -> Row:
        step, child = turn("steps", count), turn("fan_out", count)
        return {"step µs": step.us, "step CPU µs": step.cpu_us, "child µs": child.us, "child CPU µs": child.cpu_us}

    contestants = [Contestant("shampoo_queue", "with_shampoo_workflows.py"), *_list_peers(options, "dbos")]
    rows = _take_turns(options, contestants, measure, options.rounds)
    return {label: median_row(turns) for label, turns in rows.items()}


def _list_peers(options: Options, *names: str) -> list[Contestant]:
    peers = {name: DATABASE_PEERS[name] for name in names if name in options.database_peers}
    return [Contestant(f"{peer.title} {peer.version}", f"with_{name}.py", peer) for name, peer in peers.items()]


def _take_turns(
    options: Options, contestants: Sequence[Contestant], measure: Callable[[Turn], Row], turns: int
) -> dict[str, list[Row]]:
    rows = defaultdict(list)
    databases = [f"shop{number}" for number in range(len(contestants))]
    with ExitStack() as stack:
        port = stack.enter_context(run_databases("postgresql", *databases, encoding="UTF8"))
        running = {}
        for contestant, database in zip(contestants, databases, strict=True):
            url = f"postgresql+psycopg://{ROLE}@{HOST}:{port}/{database}"
            with sa.create_engine(url, poolclass=sa.NullPool).begin() as connection:
                connection.exec_driver_sql("CREATE TABLE orders (number integer)")
            server = stack.enter_context(run_server(options.server))  # the baseline may have another storage schema
            running[contestant.label] = stack.enter_context(_run(contestant, url, server.url))
            measure(running[contestant.label])  # to warm up
        for _ in range(turns):
            for label, turn in running.items():
                rows[label].append(measure(turn))
    return rows


@contextmanager
def _run(contestant: Contestant, database_url: str, url: str) -> Iterator[Turn]:
    command = [install(contestant.queue) / "bin" / "python", HERE / "adapters" / contestant.adapter]
    env = os.environ | {"BENCH_DATABASE_URL": database_url, "SHAMPOO_URL": url, "PYTHONPATH": str(contestant.checkout)}
    start = partial(subprocess.Popen, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    with tempfile.TemporaryFile("w+") as log, start(command, env=env, stderr=log) as process:

        def turn(work: str, count: int) -> Timing:
            assert process.stdout
            print(work, count, file=process.stdin, flush=True)
            if reply := process.stdout.readline():
                return Timing(*(1e6 * float(seconds) / count for seconds in reply.split()))
            log.seek(0)
            raise BenchmarkError(f"{contestant.adapter} failed:\n{log.read()[-2000:]}")

        try:
            yield turn
        finally:
            process.kill()
