"""An application for the tests of `shampoo work`."""

import os
from contextlib import suppress

from shampoo_queue import App

app = App(os.environ.get("SAMPLE_URL"))


@app.job
def add(a: int, b: int) -> int:
    return a + b


@app.job(runs_in="process", concurrency=1)
def delegate(a: int) -> str:
    return add.enqueue(a, a).job_id


@app.job(runs_in="process", concurrency=1)
def wait_briefly(job_id: str) -> None:
    with suppress(TimeoutError):
        app.handle(job_id).result(timeout=0.01)
