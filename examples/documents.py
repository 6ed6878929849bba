"""Count the words of documents for many tenants: one job splits each, waits for its pages, and asks for approval.

    shampoo work examples.documents:app
    python -m examples.documents sign-up acme
    python -m examples.documents upload acme README.md
    python -m examples.documents approve JOB_ID

All use the queue at SHAMPOO_URL, or by default the embedded server in your data directory.
"""

import sys
from dataclasses import dataclass
from itertools import batched
from pathlib import Path

from shampoo_queue import App, Batch, ShampooError, current_job

LINES_PER_PAGE = 40

app = App(projects=["*"])  # each tenant has a project


@dataclass
class Page:
    number: int
    words: int


@app.job
def process(path: str) -> str:
    job = current_job()
    batch = job.step("split", split, path)
    job.wait(batch)  # holds no slot, and uses no attempt
    summary = job.step("combine", combine, batch)
    return summary if job.receive("approval") is True else "rejected"


def split(path: str) -> Batch:
    """Enqueue a job for each page."""
    lines = Path(path).read_text("utf-8").splitlines()
    pages = enumerate(map("\n".join, batched(lines, LINES_PER_PAGE, strict=False)), start=1)
    with app.batch("pages") as batch:
        count_words.options(batch=batch).enqueue_many(pages)
    return batch


@app.job
def count_words(number: int, text: str) -> Page:
    return Page(number, len(text.split()))


def combine(batch: Batch) -> str:
    pages = words = 0
    for page in batch.results():
        pages += 1
        words += page.words
    return f"words: {words:,}, pages: {pages:,}"


def sign_up(tenant: str) -> None:
    """Let the app create jobs in the tenant's project. Running workers serve it at once."""
    app.queue.registry.grant(app.client.principal, tenant)


def upload(tenant: str, path: str) -> str:
    """Start processing a document, and return its job's ID."""
    return process.options(project=tenant).enqueue(str(Path(path).resolve(strict=True))).job_id


def approve(job_id: str) -> str:
    """Approve a document, and return its summary."""
    handle = process.handle(job_id)
    handle.send("approval", True)
    return handle.result()


def main(arguments: list[str]) -> None:
    """Run a command."""
    match arguments:
        case ["sign-up", tenant]:
            sign_up(tenant)
        case ["upload", tenant, path]:
            print(upload(tenant, path))
        case ["approve", job_id]:
            print(approve(job_id))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (ShampooError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
