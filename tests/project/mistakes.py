"""Plausible mistakes in the use of the public API, which a type checker must reject.

Nothing here runs. In `make check`, strict mypy reports each `type: ignore` that is not needed, so it fails as soon as
one of these lines is accepted.
"""

from shampoo_queue import App, AsyncClient, Client, Event, JobHandle, Shampoo
from shampoo_queue.worker import JobResult, Worker


def wrong_choices(client: Client, queue: Shampoo, worker: Worker, result: JobResult) -> None:
    client.job_complete(job_id="j", outcome="done")  # type: ignore[arg-type]
    client.lane_review(lane_id="l", decision="request_changes")  # type: ignore[arg-type]
    client.lane_set_state(lane_id="l", state="running")  # type: ignore[arg-type]
    client.lane_merge(lane_id="l", outcome="conflict")  # type: ignore[arg-type]
    client.lane_list(state="closed")  # type: ignore[arg-type]
    queue.ops.jobs(status="dead")  # type: ignore[arg-type]
    queue.registry.issue_token("w", scope="admin")  # type: ignore[arg-type]
    worker.handles("k", runs_in="processes")  # type: ignore[arg-type]
    print(client.job("j").status == "running")  # type: ignore[comparison-overlap]
    print(result.outcome == "success")  # type: ignore[comparison-overlap]


def misspelled_options(client: Client, app: App, worker: Worker) -> None:
    @app.job
    def add(a: int) -> int:
        return a

    app.run(brust=True)  # type: ignore[call-arg]
    app.job(retries=3)  # type: ignore[call-overload]
    add.options(delay=5)  # type: ignore[call-arg]
    client.enqueue(kind="k", prority=1)  # type: ignore[call-arg]
    client.add_schedule("k", "* * * * *", time_zone="UTC")  # type: ignore[call-arg]
    worker.handles("k", timeout=5)  # type: ignore[call-arg]
    worker.schedule("k", "* * * * *", time_zone="UTC")  # type: ignore[call-arg]
    Worker(threads=4)  # type: ignore[call-arg]


def wrong_types(client: Client, async_client: AsyncClient, handle: JobHandle[int]) -> None:
    client.enqueue(kind="k", delay_seconds="1h")  # type: ignore[arg-type]
    client.enqueue(kind="k", run_at="tomorrow")  # type: ignore[arg-type]
    client.complete("a job ID")  # type: ignore[arg-type]
    async_client.job_claim()  # type: ignore[unused-coroutine]
    handle.result().upper()  # type: ignore[attr-defined]


def wrong_attributes(client: Client, queue: Shampoo, handle: JobHandle[int], event: Event) -> None:
    print(event.actr)  # type: ignore[attr-defined]
    print(client.job_claim().id)  # type: ignore[attr-defined]
    print(queue.ops.job("j")["priority"])  # type: ignore[index]
    print(queue.ops.jobs().entries[0].error)  # type: ignore[attr-defined]
    print(handle.info().created_at.startswith("2027"))  # type: ignore[attr-defined]
    print(handle.info().due_at.isoformat())  # type: ignore[union-attr]
