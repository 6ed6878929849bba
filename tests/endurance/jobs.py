"""The application that the workers run. Most jobs complete, some after a retry, and some fail."""

import os

from pydantic import BaseModel

from shampoo_queue import App, Fail, Release, current_job
from tests.endurance import ledger

FAIL_EVERY = 25  # often enough that the failed jobs reach their default limit before the late kills
RETRY_EVERY = 101

# The shortest lease with which a worker sends its claim behind a BLPOP, as it does by default.
app = App(defaults={"lease_seconds": 30})


class Order(BaseModel):
    number: int
    customer: str
    quantities: list[int]


def _process(stream: str, number: int) -> int:
    if number % RETRY_EVERY == 0 and current_job().attempts == 1:
        raise Release("out of stock", delay_seconds=1)
    ledger.record_numbers(f"{stream}.ran", [number])
    if number % FAIL_EVERY == 0:
        raise Fail("payment declined")
    return number


@app.job(concurrency=100)
async def direct(number: int) -> int:
    # Most jobs are of this kind. It takes no model, because checking one for each would overload two cores.
    return _process("direct", number)


@app.job
def threaded(order: Order) -> int:
    return _process("threaded", order.number)


@app.job(concurrency=50)
async def remote(order: Order) -> int:
    return _process("remote", order.number)


@app.job(kind=f"probe-{os.environ['SHAMPOO_HOLDER']}")
async def probe(number: int) -> None:
    """Only this process runs the kind, and it has free slots however busy the other kinds are."""
    ledger.record_start("probe", number, current_job().attempts)


@app.job(cron="* * * * * *", project="shop")
async def tick(schedule: str = "in-code") -> None:
    ledger.record_start(schedule, 0, current_job().attempts)
