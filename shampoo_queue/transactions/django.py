"""This thread's Django transactions, and how to act after their commits."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import starmap
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from shampoo_queue.operations.jobs.filling import current_fill
from shampoo_queue.operations.jobs.running_step import current_call, loaded_cursors, running_job
from shampoo_queue.transactions.django_databases import find_layout
from shampoo_queue.transactions.django_reports import AddCallback, Report, add_report, move_report_to_end
from shampoo_queue.transactions.errors import TransactionIsOpen
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue.django")


class OpenTransactions:
    """The transactions of this thread. Get it from `find_transactions`.

    Attributes:
        hooks: By the alias of each database in a transaction, what registers a callback for its commit.
        databases: Those aliases, without the replicas.
    """

    def __init__(self, hooks: dict[str, AddCallback]) -> None:
        self.hooks = hooks
        self.databases = [alias for alias in hooks if alias not in find_layout().replicas]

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


def find_transactions(*, skips_test_case: bool = False) -> OpenTransactions | None:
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
        return OpenTransactions(hooks) if list_open_databases() else None
    # Steps and saves are allowed in a replica's transaction. A job that waited for it could be lost behind one of them.
    if hooks.keys() <= find_layout().replicas and _may_not_run_again():
        return None
    return OpenTransactions(hooks)


def list_open_databases() -> list[str]:
    """Return the aliases on which this thread has a transaction. A replica's and a `TestCase`'s own do not count."""
    return [alias for alias in _list_transactions() if alias not in find_layout().replicas]


def send_after_commit(send: Callable[[], object], subject: str) -> bool:
    """Implement `current.send_after_commit`. A message has no row in the outbox."""
    found = find_transactions(skips_test_case=True) if _list_transactions() else None
    if found is None or not found.hooks:
        return False
    if has_manual(found.databases):
        raise TransactionIsOpen(
            "with autocommit off, Django reports no commit, and a rollback would not undo this message: "
            "send it after the commit, with on_commit=False"
        )

    def send_or_report() -> None:
        try:
            send()
        except Exception as error:
            log.error("%s was not sent, although its transaction has committed: %s", subject, error)  # noqa: TRY400
            for report in reports:
                report.error = report.error or error

    found.call_after_commits(send_or_report)
    reports = [
        move_report_to_end(connections[alias], hook) or add_report(connections[alias], hook, Report())
        for alias, hook in found.hooks.items()
    ]
    return True


def _may_not_run_again() -> bool:
    """Return whether a later run may skip the current code, because of a step or a cursor, or wait for its batch."""
    job = running_job.get(None)  # one that was built by hand has no ID, and leaves its cursors behind
    return bool(job and job.job_id and (current_call.get() or loaded_cursors.get()[1] or current_fill.get()))


def _list_transactions() -> list[str]:
    return [connection.alias for connection in connections.all(initialized_only=True) if _has_transaction(connection)]


def _has_transaction(connection: Any) -> bool:
    if connection.in_atomic_block:
        return not all(block._from_testcase for block in connection.atomic_blocks)  # noqa: SLF001
    return connection.connection is not None and not connection.autocommit


def _is_manual(connection: Any) -> bool:
    """Return whether a connection has autocommit off, other than because of `atomic`."""
    if connection.in_atomic_block:
        return not connection.commit_on_exit
    if connection.connection is None:
        return connection.alias == DEFAULT_DB_ALIAS and not connection.settings_dict["AUTOCOMMIT"]
    return not connection.autocommit


def has_manual(databases: Sequence[str]) -> bool:
    """Return whether one of these databases has autocommit off."""
    return any(_is_manual(connections[alias]) for alias in databases)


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
