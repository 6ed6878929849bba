"""Keep the tasks and jobs of a Django site's tests away from its real workers."""

import os
import shutil
import sys
import tempfile
from functools import cache
from multiprocessing.util import Finalize
from typing import Any

from shampoo_queue.client import Shampoo
from shampoo_queue.client.environment import DEFAULT_NAME, Environment

TEST_NAME = "test"  # of the profile and the principal


def is_under_test() -> bool:
    """Return whether Django's test runner or pytest-django is running in this process.

    An import of either proves nothing, and neither does `mail.outbox`, which the locmem mail backend creates too.
    """
    # Both runners call `setup_test_environment`, also in their parallel processes. pytest imports the tests before it.
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data") or ("pytest_django" in sys.modules and "PYTEST_VERSION" in os.environ)


def connect_to_test_queue(project: str | None) -> dict[str, Any]:
    """Return the `App` arguments for a queue that only this process uses. They override every `SHAMPOO_*` variable."""
    project = Environment.read(project=project, token="").project or DEFAULT_NAME
    url = _set_up_project(os.getpid(), project)
    return {"url": url, "profile": TEST_NAME, "principal": TEST_NAME, "project": project, "durability": "memory"}


def find_test_url() -> str:
    """Return the URL of the queue that only this process uses."""
    url, _ = _start_server(os.getpid())
    return url


@cache
def _set_up_project(pid: int, project: str) -> str:
    url, queue = _start_server(pid)
    queue.registry.ensure_principal(TEST_NAME, conductor=True, grants=[project])
    return url


@cache
def _start_server(pid: int) -> tuple[str, Shampoo]:
    """Start an embedded server in a temporary folder. ``pid`` gives each process of a parallel run its own."""
    folder = tempfile.mkdtemp(prefix="shampoo-test-")
    url = f"embedded://{folder}"
    queue = Shampoo(url, Environment(profile=TEST_NAME))
    # Use `Finalize`, because the processes of `manage.py test --parallel` exit without running `atexit`.
    Finalize(None, _remove_server, (queue, folder), exitpriority=0)
    return url, queue


def _remove_server(queue: Shampoo, folder: str) -> None:
    queue.close()
    shutil.rmtree(folder, ignore_errors=True)
