"""The connection that an app's functions and handles share."""

import logging
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, cast

from shampoo_queue.app.batch_shipments import BatchShipments
from shampoo_queue.app.django_tests import TEST_NAME, find_test_url, is_django_test, join_test
from shampoo_queue.app.transactions import OutboxRegistry
from shampoo_queue.client import AsyncClient, AsyncShampoo, Client, Shampoo
from shampoo_queue.client.environment import DEFAULT_NAME, Environment, job_profile, read_url
from shampoo_queue.client.fallback import find_idle_queue, has_terminal
from shampoo_queue.client.isolation import MEMORY_URL, refuse_real_queue
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.operations.calls.enqueue_hooks import EnqueueHooks
from shampoo_queue.transport.topology import memory_servers
from shampoo_queue.worker import Worker
from shampoo_queue.worker.inline import InlineWorker

log = logging.getLogger("shampoo_queue")


TESTING_RETENTION_SECONDS = 3_650 * 86_400


class LazyConnection:
    """A blocking and an asyncio client for one queue."""

    def __init__(self, url: str | None, *, outbox: Any = None, isolate_tests: bool = False, **settings: Any) -> None:
        self.url = url  # the URL that the app was given, if any
        self.settings = settings  # the fields of `Environment` that the app was given
        self.inline: InlineWorker | None = None  # runs the jobs during `App.testing`
        self.enqueue_hooks = EnqueueHooks()
        self.result_decoders: dict[str, Callable[[str], Any]] = {}  # by kind
        self.may_start_server = False  # set when the app runs a worker, or has warned at a terminal; see `check_url`
        # The open (queue, default client) pairs. The key is the queue's class and `job_profile`, or a test's URL.
        self._opened: dict[tuple[type, str | None], tuple[Any, Any]] = {}
        self._isolates_tests = isolate_tests
        self.outboxes = OutboxRegistry(self, outbox)
        self.batch_shipments = BatchShipments(self.outboxes)

    @property
    def is_for_tests(self) -> bool:
        """Whether jobs go to the queue of `App.testing`, or to the private one of a Django test."""
        return self.inline is not None or self._is_isolated()

    def _is_isolated(self) -> bool:
        if not (self._isolates_tests and is_django_test()):
            return False
        return not (self.url or read_url()).startswith("memory://")

    def list_child_hooks(self) -> list[Callable[[], None]]:
        """Implement `Worker.list_child_hooks`."""
        return [partial(join_test, find_test_url())] if self._is_isolated() else []

    def without_retries(self, profile: str | None) -> LazyConnection:
        """Return a connection to the same queue whose calls fail at once in an outage."""
        settings: dict[str, Any] = {**self.settings, "retry_seconds": 0}
        settings["profile"] = settings.get("profile") or profile
        connection = LazyConnection(self.url, **settings)
        connection.may_start_server = self.may_start_server
        return connection

    @property
    def client(self) -> Client:
        """The blocking client. Its first use waits for the server, as each later call does."""
        return cast(Client, self.open(Shampoo, waits_for_restart=True)[1])

    @property
    def async_client(self) -> AsyncClient:
        """The asyncio client. Creating it does not wait for the server."""
        return cast(AsyncClient, self.open(AsyncShampoo)[1])

    def open[Queue: Shampoo | AsyncShampoo](
        self, factory: type[Queue], environment: Environment | None = None, *, waits_for_restart: bool = False
    ) -> tuple[Queue, Any]:
        """Return the queue of this class and its default client. ``environment`` has the settings of a test."""
        url = self.url
        key = (factory, job_profile.get())
        if self._is_isolated():
            url = find_test_url()
            key = (factory, url)
            environment = Environment(profile=TEST_NAME, project=Environment.read(**self.settings).project)
        opened = self._opened.get(key)
        if opened:
            return opened
        if url is None:
            refuse_real_queue(read_url())  # first, or `check_url` would advise a test to name a real server
            self.check_url()
        queue = factory(url, environment or Environment.read(**self.settings), waits_for_restart=waits_for_restart)
        queue.enqueue_hooks = self.enqueue_hooks
        if environment and isinstance(queue, Shampoo):  # a test's new queue, whose first call may be to its registry
            queue.execute(queue.default_principal.set_up())
        # If threads race to connect, the first one wins. We use no lock, because a fork could inherit it while held.
        opened = self._opened.setdefault(key, (queue, queue.client()))
        if opened[0] is not queue:
            _close(queue)
        return opened

    def is_on_queue(self, url: str, profile: str) -> bool:
        """Return whether this connects to the queue that has this `Shampoo.url` and profile."""
        if self.inline:  # each app has its own queue in a test, and those stand for one
            return url.startswith(MEMORY_URL)
        queue: Shampoo | AsyncShampoo = self.open(AsyncShampoo)[0]  # opening this one makes no call
        if queue.url != url:
            return False
        if queue.remote:  # only the server knows a token's profile
            queue = self.open(Shampoo, waits_for_restart=True)[0]
        return queue.profile == profile

    def bind_projects(self, first_project: str | None, worker_queues: Sequence[Shampoo]) -> list[str] | None:
        """Return a worker's projects, or None if none is named. ``first_project`` is the one that was set at `App()`.

        `shampoo work` connects before the startup hooks run. If one of them changes the project, this moves the
        worker's connections too, so that its schedules and `Job.client` create jobs where it claims them.
        """
        project = Environment.read(project=self.settings["project"]).project
        if project == first_project:
            return None if project is None else [project]
        project = project or DEFAULT_NAME
        producers = [queue for queue, _ in list(self._opened.values())]
        for queue in worker_queues:
            if queue not in producers and queue.project == (first_project or DEFAULT_NAME):
                queue.project = project
        # Also claim from the projects of the app's open connections. Each keeps creating jobs in the project that it
        # was opened with, and those jobs need a worker too.
        projects = sorted({project, *(queue.project for queue in producers)})
        if len(projects) > 1:
            log.warning(
                "SHAMPOO_PROJECT changed after the app had connected, so this worker runs the jobs of %s: "
                "set it while the app is imported, before its first use",
                " and ".join(projects),
            )
        return projects

    def check_url(self) -> None:
        """Raise `ConfigurationError` if nobody has named a server and the embedded one is not running.

        A process with a terminal gets a warning instead, because someone is there to read it.
        """
        if self._opened or self.may_start_server or self.url is not None:
            return
        path = find_idle_queue()
        if path is None:
            return
        problem = (
            f"SHAMPOO_URL is not set, and no worker is running on the embedded queue at {path}: "
            "set it to the URL that your workers use, or to embedded:// if you mean this queue"
        )
        if not has_terminal():
            raise ConfigurationError(problem)
        self.may_start_server = True
        log.warning("%s. Using the embedded queue for now", problem)

    def close(self) -> None:
        """Disconnect until the next use."""
        self.outboxes.close()
        while self._opened:
            _, (queue, _) = self._opened.popitem()
            _close(queue)

    @contextmanager
    def use_memory(self, worker: Worker, interrupt: bool) -> Iterator[InlineWorker]:
        """Implement `App.testing`. Of all settings, only the project applies."""
        name = uuid.uuid4().hex
        environment = Environment(project=Environment.read(**self.settings).project)
        saved = self._opened, self.inline, self.url
        self._opened = {}
        self.url = MEMORY_URL + name
        try:
            self.open(AsyncShampoo, environment)
            queue, _ = self.open(Shampoo, environment)
            # Keep finished jobs for years. `InlineWorker.drain` skips delays by moving the clock ahead, perhaps by
            # weeks, and the jobs would otherwise be pruned.
            for setting in ("keep_jobs_seconds", "keep_failed_seconds"):
                queue.ops.change_setting(setting, TESTING_RETENTION_SECONDS)
            with closing(worker.inline(queue, interrupt=interrupt)) as self.inline:
                yield self.inline
        finally:
            self.close()
            self._opened, self.inline, self.url = saved
            memory_servers.pop(name, None)


def _close(queue: Shampoo | AsyncShampoo) -> None:
    if isinstance(queue, Shampoo):
        queue.close()
    elif not queue.remote:
        # Close only the `Route`, which releases the embedded server if the queue uses it. The asyncio sockets are
        # closed when their event loop ends.
        queue.transport.route.close()
