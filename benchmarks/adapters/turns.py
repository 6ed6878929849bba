"""What the adapters of `database_peers.py` share. Each line on stdin names some work and how much of it to do.

The reply is a line with the seconds that it took, and those of this process's CPU time.
"""

import os
import sys
import time
from collections.abc import Callable

DATABASE_URL = os.environ["BENCH_DATABASE_URL"]
ADD_ORDER = "INSERT INTO orders VALUES (1)"
VALUE = "x" * 100


def take_turns(**work: Callable[[int], object]) -> None:
    """Do the work that is asked for, until stdin ends."""
    for line in sys.stdin:
        name, count = line.split()
        started_at, cpu_before = time.perf_counter(), time.process_time()
        work[name](int(count))
        print(time.perf_counter() - started_at, time.process_time() - cpu_before, flush=True)


def commit_with_sqlalchemy(engine: object, then: Callable[[object], object] = lambda _: None) -> Callable[[int], None]:
    """Return work that commits transactions. Each inserts an order, and calls ``then`` with its session."""
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

    statement = sa.text(ADD_ORDER)

    def commit(count: int) -> None:
        for _ in range(count):
            with Session(engine) as session, session.begin():
                session.execute(statement)
                then(session)

    return commit
