"""An app without a profile, whose jobs create follow-up jobs from every type of pool."""

from shampoo_queue import App, Job, Shampoo
from shampoo_queue.worker import JobResult, current_job

app = App()


@app.job
def follow_up(origin: str) -> list[str]:
    return [origin, current_job().profile]


@app.job
def in_thread() -> None:
    follow_up.enqueue(current_job().profile)


@app.job
async def in_task() -> None:
    await follow_up.aenqueue(current_job().profile)


@app.job(runs_in="process", concurrency=1)
def in_process() -> None:
    follow_up.enqueue(current_job().profile)


@app.job
def with_own_connection() -> None:
    with Shampoo.connect() as queue:
        queue.client().enqueue(**follow_up.build_job((current_job().profile,), {}))


@app.worker.on_done
def after_thread(job: Job, _result: JobResult) -> None:
    if job.kind == "in_thread":
        follow_up.enqueue(job.profile)
