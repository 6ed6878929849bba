"""Keep the jobs that a test runs away from real queues.

The rule holds in the whole process while such a job runs, because the job's own threads do not have its context.
It also holds in the processes that the job starts with `multiprocessing`.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError

MEMORY_URL = "memory://"

private_urls: set[str] = set()  # the embedded servers that only this process's Django tests use


def _list_running_kinds() -> list[str]:
    """Return the list that has the running jobs' kinds.

    It is kept in the settings that `multiprocessing` passes to each child. A variable would not reach the children of
    a fork server that is already running, and would stay in one that starts during the job.
    """
    # Do not import it, which takes time. The function is also missing while another thread is importing it.
    current_process = getattr(sys.modules.get("multiprocessing"), "current_process", None)
    if current_process is None:
        return []
    kinds: list[str] = current_process()._config.setdefault("shampoo_test_kinds", [])  # noqa: SLF001
    return kinds


@contextmanager
def running_test_job(kind: str) -> Iterator[None]:
    """Refuse real queues during the block."""
    import_module("multiprocessing")
    kinds = _list_running_kinds()
    kinds.append(kind)
    try:
        yield
    finally:
        kinds.remove(kind)


def refuse_real_queue(url: str = "") -> None:
    """Raise `ConfigurationError` while a test runs a job, unless the URL is that of a queue for tests."""
    kinds = _list_running_kinds()[-1:]
    if kinds and not (url.lower().startswith(MEMORY_URL) or url in private_urls):
        raise ConfigurationError(
            f"the job {safe_name(kinds[0])} runs under app.testing(), so it cannot use a real queue: enqueue through "
            'its own app, with @app.job(runs_in="elsewhere") for a job that Python does not run, or put the test '
            "inside the other app's testing() too"
        )
