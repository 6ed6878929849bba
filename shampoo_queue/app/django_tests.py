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
from shampoo_queue.client.isolation import private_urls
from shampoo_queue.util.django_state import uses_django

TEST_NAME = "test"  # of the profile and the principal

_parent_url = ""  # in a handler process of a test's worker: the URL of that test's queue


def is_under_test() -> bool:
    """Return whether Django's test runner or pytest-django is running in this process, or in its worker.

    An import of either proves nothing, and neither does `mail.outbox`, which the locmem mail backend creates too.
    """
    if _parent_url:
        return True
    # Both runners call `setup_test_environment`, also in their parallel processes. pytest imports the tests before it.
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data") or ("pytest_django" in sys.modules and "PYTEST_VERSION" in os.environ)


def is_django_test() -> bool:
    """Return whether this is a test of a Django site. pytest also loads pytest-django for other projects."""
    return bool(_parent_url) or ("django.conf" in sys.modules and is_under_test() and uses_django())


def join_test(url: str) -> None:
    """In a handler process, which imports no test runner, use the queue of the test that runs its worker."""
    global _parent_url
    _parent_url = url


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
    if _parent_url:
        private_urls.add(_parent_url)
        return _parent_url, Shampoo(_parent_url, Environment(profile=TEST_NAME))
    folder = tempfile.mkdtemp(prefix="shampoo-test-")
    url = f"embedded://{folder}"
    private_urls.add(url)
    queue = Shampoo(url, Environment(profile=TEST_NAME))
    # Use `Finalize`, because the processes of `manage.py test --parallel` exit without running `atexit`.
    Finalize(None, _remove_server, (queue, folder), exitpriority=0)
    return url, queue


def _remove_server(queue: Shampoo, folder: str) -> None:
    queue.close()
    shutil.rmtree(folder, ignore_errors=True)
