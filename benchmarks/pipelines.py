"""A backlog of flat pipelines that do not fit into Redis at once."""

import time

from benchmarks.cost import JOB, PROFILE, add_principals, connect
from benchmarks.harness import BenchmarkError, Options, Table, run_server
from shampoo_queue import App, Batch, current_job

PIPELINES = 600
PAGES = 20
PAGE_BYTES = 4_000
RESULT_BYTES = 200
MAXMEMORY_MIB = 16
TIMEOUT_SECONDS = 600


def _define_jobs(app: App) -> None:
    @app.job(kind="page")
    async def page(number: int, text: str) -> tuple[int, str]:
        return number, text[:RESULT_BYTES]

    def split() -> Batch:
        with app.batch("pages") as batch:
            page.options(batch=batch).enqueue_many((number, "x" * PAGE_BYTES) for number in range(PAGES))
        return batch

    @app.job(kind="document", concurrency=4)
    def document() -> None:
        job = current_job()
        batch = job.step("split", split)
        job.wait(batch)
        if [number for number, _text in batch.results()] != list(range(PAGES)):
            raise BenchmarkError("a document has got the wrong results")


def measure_pipelines(options: Options) -> Table:
    """Let the documents split until Redis is full, before any page runs. Then run everything to its end."""
    pipelines = options.scaled(PIPELINES)
    with run_server(options.server, "--maxmemory", f"{MAXMEMORY_MIB}mb") as server, connect(server) as queue:
        add_principals(queue)
        app = App(server.url, profile=PROFILE, principal="producer", project=JOB["project"])
        _define_jobs(app)
        producer = queue.client("producer")
        producer.create_many([{"kind": "document", "project": JOB["project"], "payload": "{}"}] * pipelines)

        started_at = time.perf_counter()
        app.run(burst=True, kinds=["document"], signals=False)
        begun = _count_batches(app)
        completed = 0
        while completed < pipelines * (PAGES + 1):
            stats = app.run(burst=True, signals=False)
            completed += stats.completed
            if stats.failed or time.perf_counter() - started_at > TIMEOUT_SECONDS:
                raise BenchmarkError(f"the pipelines have failed or stalled after {completed:,} jobs: {stats}")
            time.sleep(0 if stats.completed else 0.1)  # the rest are deferred until Redis has room
        seconds = time.perf_counter() - started_at
        app.close()
        return {
            f"{PAGES} pages of {PAGE_BYTES:,} bytes in {MAXMEMORY_MIB} MiB": {
                "pipelines finished": pipelines,
                "begun when Redis was full": begun,
                "seconds": seconds,
            }
        }


def _count_batches(app: App) -> int:
    count, cursor = 0, None
    while cursor != "":
        page = app.client.batches(limit=100, cursor=cursor)
        count, cursor = count + len(page.batches), page.cursor
    return count
