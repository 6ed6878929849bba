"""The application that the workers run. Most jobs complete, some after a retry, and some fail."""

import os

from pydantic import BaseModel

from shampoo_queue import App, Fail, Release, current_job
from tests.endurance import ledger

FAIL_EVERY = 25  # often enough that the failed jobs reach their limit before the history does
RETRY_EVERY = 101

app = App(defaults={"lease_seconds": 20})


class Order(BaseModel):
    number: int
    customer: str
    quantities: list[int]


def _process(stream: str, order: Order) -> int:
    if order.number % RETRY_EVERY == 0 and current_job().attempts == 1:
        raise Release("out of stock", delay_seconds=1)
    ledger.record_numbers(f"{stream}.ran", [order.number])
    if order.number % FAIL_EVERY == 0:
        raise Fail("payment declined")
    return sum(order.quantities)


@app.job(concurrency=100)
async def direct(order: Order) -> int:
    return _process("direct", order)


@app.job
def threaded(order: Order) -> int:
    return _process("threaded", order)


@app.job(concurrency=50)
async def remote(order: Order) -> int:
    return _process("remote", order)


@app.job(kind=f"probe-{os.environ['SHAMPOO_HOLDER']}")
async def probe(number: int) -> None:
    """Only this process runs the kind, and it has free slots however busy the other kinds are."""
    ledger.record_start("probe", number, current_job().attempts)


@app.job(cron="* * * * * *", project="shop")
async def tick(schedule: str = "in-code") -> None:
    ledger.record_start(schedule, 0, current_job().attempts)
