"""What a user of the library writes for the features that take more than one call."""

from collections.abc import Callable, Iterator
from typing import Any

from benchmarks.width.cases import Case
from benchmarks.width.handlers import worker
from shampoo_queue import JobInfo, Shampoo, admin


def run_worker(queue: Shampoo, _case: Case) -> object:
    return worker.run(queue, burst=True, signals=False)


def list_ids(queue: Shampoo, **filters: Any) -> list[str]:
    return [job.job_id for job in _list_jobs(queue, **filters)]


def retry_kind(queue: Shampoo, case: Case) -> object:
    return _apply(queue.ops.retry_many, list_ids(queue, kind=case.values["kind"], status="failed"))


def retry_batch(queue: Shampoo, case: Case) -> object:
    return _apply(queue.ops.retry_many, list_ids(queue, batch_id=case.values["batch_id"], status="failed"))


def cancel_kind(queue: Shampoo, case: Case) -> object:
    return _apply(lambda chunk: queue.ops.cancel_many(chunk, "obsolete"), list_ids(queue, kind=case.values["kind"]))


def run_kind_now(queue: Shampoo, case: Case) -> object:
    return _apply(queue.ops.run_now_many, list_ids(queue, kind=case.values["kind"], status="delayed"))


def load_batch(queue: Shampoo, case: Case) -> object:
    client, values = queue.client(), case.values
    batch_id = client.batch_create(values["name"], project=values["project"]).batch_id
    client.batch_load(batch_id, {"kind": values["kind"]}, enumerate(values["lines"], 1))
    return client.batch_close(batch_id)


def read_results(queue: Shampoo, case: Case) -> object:
    return {job.job_id: job.result for job in _list_jobs(queue, batch_id=case.values["batch_id"])}


def read_history(queue: Shampoo, _case: Case) -> object:
    entities: list[str] = []
    after = None
    while events := queue.history(after=after, limit=1_000):
        entities += [event["entity_id"] for event in events]
        after = events[-1]["id"]
    return entities


def export_jobs(queue: Shampoo, _case: Case) -> object:
    return [line["job_id"] for page in admin.export_pages(queue, "jobs:0") for line in page]


def _list_jobs(queue: Shampoo, **filters: Any) -> Iterator[JobInfo]:
    cursor = None
    while cursor != "":
        page = queue.ops.jobs(cursor=cursor, **filters)
        yield from page.entries
        cursor = page.cursor


def _apply(change: Callable[[list[str]], object], job_ids: list[str]) -> object:
    return [change(job_ids[start : start + 1_000]) for start in range(0, len(job_ids), 1_000)]
