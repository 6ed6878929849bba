"""Count the words of documents for many tenants: split each into pages, process the pages, and combine the results.

    shampoo work examples.documents:app
    python -m examples.documents sign-up acme
    python -m examples.documents upload acme README.md

All use the queue at SHAMPOO_URL, or by default the embedded server in your data directory.
"""

import sys
from dataclasses import dataclass
from itertools import batched
from pathlib import Path

from shampoo_queue import App, ShampooError

LINES_PER_PAGE = 40

app = App(projects=["*"])  # each tenant has a project


@dataclass
class Page:
    number: int
    words: int


@app.job
def split(path: str) -> str:
    """Enqueue a job for each page and one that combines them. Return the ID of that last job."""
    lines = Path(path).read_text("utf-8").splitlines()
    pages = enumerate(map("\n".join, batched(lines, LINES_PER_PAGE, strict=False)), start=1)
    with app.batch("document") as batch:
        count_words.options(batch=batch).enqueue_many(pages)
        return combine.options(after=[batch]).enqueue(batch.batch_id).job_id


@app.job
def count_words(number: int, text: str) -> Page:
    return Page(number, len(text.split()))


@app.job
def combine(batch_id: str) -> str:
    pages = words = 0
    for page in app.batch_handle(batch_id).results():
        pages += 1
        words += page.words
    return f"words: {words:,}, pages: {pages:,}"


def sign_up(tenant: str) -> None:
    """Let the app create jobs in the tenant's project. Running workers serve it at once."""
    app.queue.registry.grant(app.client.principal, tenant)


def upload(tenant: str, path: str) -> str:
    """Process a document, and return its summary."""
    splitting = split.options(project=tenant).enqueue(str(Path(path).resolve(strict=True)))
    return combine.handle(splitting.result()).result()


def main(arguments: list[str]) -> None:
    """Run a command."""
    match arguments:
        case ["sign-up", tenant]:
            sign_up(tenant)
        case ["upload", tenant, path]:
            print(upload(tenant, path))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (ShampooError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
