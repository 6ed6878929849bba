"""An application for several tenants, whose job fills a batch in a handler process."""

import os

from shampoo_queue import App, current_job

app = App(projects=["*"])


@app.job
def page(number: int) -> int:
    return number


@app.job
def combine(batch_id: str) -> list[int]:
    return list(app.batch_handle(batch_id).results())


@app.job(runs_in="process", concurrency=1, backoff=[0])
def split(crash: bool) -> str:
    with app.batch("document") as batch:
        page.options(batch=batch).enqueue_many([(1,), (2,)])
        if crash and current_job().attempts == 1:
            os._exit(1)
        page.options(batch=batch).enqueue(3)
        return combine.options(after=[batch]).enqueue(batch.batch_id).job_id
