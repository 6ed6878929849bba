"""Let jobs follow the open transactions of all of a site's databases."""

import threading
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import cache, partial
from itertools import starmap
from typing import Any

from asgiref.sync import sync_to_async
from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections, transaction

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.django.databases import APP_NAME, find_layout
from shampoo_queue.django.outbox_table import STORE, DjangoStore, DjangoTable
from shampoo_queue.django.reports import AddCallback, move_report_to_end
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.util.django_state import list_open_databases
from shampoo_queue.worker.resume.transactions import may_not_run_again

_AT_ONCE = (
    "or send the job at once: with options(on_commit=False) for an App's job, and with the backend's option "
    "'enqueue_on_commit': False for a task"
)


class DjangoAdapter:
    """The `TransactionAdapter` of this thread. Get it from `find_transaction`.

    Attributes:
        hooks: By the alias of each database in a transaction, what registers a callback for its commit.
    """

    def __init__(self, hooks: dict[str, AddCallback]) -> None:
        self.hooks = hooks
        self._databases = [alias for alias in hooks if alias not in find_layout().replicas]

    @property
    def is_manual(self) -> bool:
        """Whether one of the databases has autocommit off."""
        return _has_manual(self._databases)

    def add(self, shipment: Shipment, then: Callable[[], object] = lambda: None) -> None:
        """See `TransactionAdapter.add`. ``then`` is called once the jobs are sent or left to the sweeps.

        Raises:
            ConfigurationError: No open database can take the rows, or autocommit is off and one of them cannot.
        """
        databases = self._databases
        if not databases:  # a transaction on a replica has nothing to lose
            shipment.outbox = None
        outbox = shipment.outbox
        if outbox:
            saved = _save(outbox, shipment, databases)
        else:  # a test writes no row, but is refused where production would be
            _require_outbox(own := list_open_databases(), _find_exclusions(own))
        # Django calls nothing at a `commit()` with autocommit off, so the sweeps send such jobs.
        if outbox and self.is_manual:
            shipment.note_unknown(threading.get_ident())
            outbox.sweeper.wake_if_due()
            then()
            return

        def send() -> None:
            shipment.note_ended(is_committed=True)
            if outbox is None:
                shipment.create_unsaved()
            elif _send_saved(outbox, shipment.job_ids, databases, saved):
                shipment.note_sent()
            then()

        shipment.note_open(threading.get_ident(), self.call_after_commits(send))

    async def aadd(self, shipment: Shipment) -> None:
        await sync_to_async(self.add)(shipment)

    def call_after_commits(self, function: Callable[[], None]) -> Callable[[], bool]:
        """Call a function when the last database has committed, or never if one rolls back. Return whether one is open.

        Django forgets a callback when the `atomic` block in which it was added is rolled back, so that counts too.
        """
        waiting = {alias: connections[alias] for alias in self.hooks}

        def committed(alias: str) -> None:
            waiting.pop(alias, None)
            if not waiting:
                function()

        if not waiting:
            function()
        ours = {alias: partial(committed, alias) for alias in waiting}
        for alias, hook in self.hooks.items():
            hook(ours[alias])
            move_report_to_end(connections[alias], hook)
        # Django only appends to this list, and replaces it at a commit and at any rollback. That saves most searches.
        lists = {alias: connection.run_on_commit for alias, connection in waiting.items()}

        def is_open(alias: str, connection: Any) -> bool:
            callbacks = connection.run_on_commit
            if callbacks is lists[alias] or _has_callback(callbacks, ours[alias]):
                lists[alias] = callbacks
                return True
            return False

        return lambda: any(starmap(is_open, list(waiting.items())))


def find_transaction(*, skips_test_case: bool = False) -> DjangoAdapter | None:
    """Return this thread's open transactions, if it has any.

    Args:
        skips_test_case: Whether the transaction that `TestCase` opens around a test does not count.
    """
    hooks: dict[str, AddCallback] = {}
    open_connections = connections.all(initialized_only=True)
    if not connections.settings[DEFAULT_DB_ALIAS]["AUTOCOMMIT"]:  # it is in a transaction even before its first query
        open_connections.append(connections[DEFAULT_DB_ALIAS])
    for connection in open_connections:
        blocks = connection.atomic_blocks if connection.in_atomic_block else []
        if skips_test_case and blocks and blocks[0]._from_testcase:  # noqa: SLF001
            # Each block after the first has an entry in `savepoint_ids`. One with None cannot be rolled back by itself.
            inner = zip(blocks[1:], connection.savepoint_ids, strict=True)
            if savepoint := next((sid for block, sid in inner if sid and not block._from_testcase), None):  # noqa: SLF001
                hooks[connection.alias] = partial(_on_release, connection, savepoint)
        elif _is_manual(connection):
            if connection.alias not in find_layout().replicas:
                hooks[connection.alias] = partial(_on_commit, connection)
        elif blocks:
            hooks[connection.alias] = partial(_on_commit, connection)
    if not hooks:  # in a `TestCase`, a block without a savepoint has no hook, but in production it needs an outbox
        return DjangoAdapter(hooks) if list_open_databases() else None
    # Steps and saves are allowed in a replica's transaction. A job that waited for it could be lost behind one of them.
    if hooks.keys() <= find_layout().replicas and may_not_run_again():
        return None
    return DjangoAdapter(hooks)


def find_store() -> DjangoStore | None:
    """Return the site's `Store`, if our app is installed."""
    return STORE if apps.apps_ready and apps.is_installed(APP_NAME) else None


def _is_manual(connection: Any) -> bool:
    """Return whether a connection has autocommit off, other than because of `atomic`."""
    if connection.in_atomic_block:
        return not connection.commit_on_exit
    if connection.connection is None:
        return connection.alias == DEFAULT_DB_ALIAS and not connection.settings_dict["AUTOCOMMIT"]
    return not connection.autocommit


def _has_manual(databases: Sequence[str]) -> bool:
    return any(_is_manual(connections[alias]) for alias in databases)


def _save(outbox: Outbox, shipment: Shipment, databases: Sequence[str]) -> list[str]:
    """Write the jobs in the transactions of these databases. Return those that took them."""
    columns = outbox.build_rows(shipment.jobs)
    problems = _find_exclusions(databases)
    for alias in databases:
        if alias not in problems and (problem := DjangoTable(alias).insert(columns, databases)):
            problems[alias] = problem
    _require_outbox(databases, problems)
    for alias, problem in problems.items():
        if alias in find_layout().outboxes and not connections[alias].needs_rollback:
            _warn_of_table(alias, problem)
    shipment.note_saved()
    return [alias for alias in databases if alias not in problems]


def _find_exclusions(databases: Sequence[str]) -> dict[str, str]:
    """Return why some of these databases cannot take a row, as far as that is known without a query."""
    problems = {}
    for alias in databases:
        if find_store() is None:
            problems[alias] = "the app is not installed"
        elif alias not in find_layout().outboxes:
            problems[alias] = "a router's allow_migrate excludes the app"
        elif connections[alias].needs_rollback:
            problems[alias] = "its transaction can only roll back"
    return problems


def _require_outbox(databases: Sequence[str], problems: dict[str, str]) -> None:
    """Raise `ConfigurationError` if all the databases have a problem, or if any has one while autocommit is off."""
    if not problems or (len(problems) < len(databases) and not _has_manual(databases)):
        return
    causes = "; ".join(f"database {alias}: {problem}" for alias, problem in problems.items())
    cure = f"Add {APP_NAME!r} to INSTALLED_APPS and run 'manage.py migrate'"
    if find_store():
        alias = next(iter(problems))
        cure = (
            f"Create its table with 'manage.py migrate --database {alias}', or enqueue after the commit, "
            f"with transaction.on_commit(..., using={alias!r})"
        )
    raise ConfigurationError(
        f"this transaction has no outbox, so an outage could lose its job ({causes}). {cure}, {_AT_ONCE}"
    )


def _send_saved(outbox: Outbox, job_ids: Sequence[str], databases: Sequence[str], saved: Sequence[str]) -> bool:
    tables = [DjangoTable(alias, is_known=True) for alias in saved]
    if saved != databases:
        # Senders learn of a commit from its row, so tell them not to wait for a database that has none.
        try:
            for table in tables:
                for job_id in job_ids:
                    table.update({"databases": saved}, job_id=job_id)
        except Exception as error:
            outbox.leave(error)
            return False
    return outbox.send_committed(tables, job_ids)


def _on_commit(connection: Any, callback: Callable[[], None]) -> None:
    """Register a callback. With autocommit off, Django takes it only in a block, and calls it when that is on again."""
    with nullcontext() if connection.in_atomic_block else transaction.atomic(connection.alias, savepoint=False):
        connection.on_commit(callback)


def _on_release(connection: Any, savepoint: str, callback: Callable[[], None]) -> None:
    """Register a callback for the end of an `atomic` block, which inside a `TestCase` only releases a savepoint."""
    connection.on_commit(callback)
    release = connection.ops.savepoint_commit_sql(savepoint)
    watcher = next((each for each in connection.execute_wrappers if getattr(each, "release", "") == release), None)
    if watcher is None:
        watcher = _ReleaseWatcher(release)
        connection.execute_wrappers.insert(0, watcher)  # first, because an `execute_wrapper` block removes the last
    watcher.callbacks.add(callback)


class _ReleaseWatcher:
    """An execute wrapper that calls some of the `on_commit` callbacks early, unless a rollback has removed them."""

    def __init__(self, release: str) -> None:
        self.release = release
        self.callbacks: set[Callable[[], None]] = set()

    def __call__(self, execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Any) -> Any:
        result = execute(sql, params, many, context)
        if sql == self.release:
            connection = context["connection"]
            connection.execute_wrappers.remove(self)
            due = [callback for _, callback, _ in connection.run_on_commit if callback in self.callbacks]
            connection.run_on_commit = [entry for entry in connection.run_on_commit if entry[1] not in self.callbacks]
            for callback in due:
                callback()
        return result


def _has_callback(callbacks: Sequence[Any], ours: Callable[[], None]) -> bool:
    return any(callback is ours for _, callback, _ in callbacks)


@cache
def _warn_of_table(database: str, problem: str) -> None:
    STORE.log.warning(
        "cannot write to the outbox of database %s, so a crash can lose jobs. Has 'manage.py migrate' run there? %s",
        database,
        problem,
    )
