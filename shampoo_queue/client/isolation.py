"""Keep the jobs that a test runs away from real queues.

The rule holds in the whole process while such a job runs, because the job's own threads do not have its context.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError

MEMORY_URL = "memory://"

private_urls: set[str] = set()  # the embedded servers that only this process's Django tests use

_running_kinds: list[str] = []


@contextmanager
def running_test_job(kind: str) -> Iterator[None]:
    """Refuse real queues during the block."""
    _running_kinds.append(kind)
    try:
        yield
    finally:
        _running_kinds.remove(kind)


def refuse_real_queue(url: str = "") -> None:
    """Raise `ConfigurationError` while a test runs a job, unless the URL is that of a queue for tests."""
    kinds = _running_kinds[-1:]
    if kinds and not (url.lower().startswith(MEMORY_URL) or url in private_urls):
        raise ConfigurationError(
            f"the job {safe_name(kinds[0])} runs under app.testing(), so it cannot use a real queue: enqueue through "
            'its own app, with @app.job(runs_in="elsewhere") for a job that Python does not run, or put the test '
            "inside the other app's testing() too"
        )
