"""Let a message wait for the commits of this thread's open transactions. It has no row in the outbox."""

from collections.abc import Callable

from django.db import connections

from shampoo_queue.django.outbox_table import STORE
from shampoo_queue.django.transactions import AddCallback, find_transaction
from shampoo_queue.util.django_state import TransactionIsOpen


def send_after_commit(send: Callable[[], object], subject: str) -> bool:
    """Implement `django_state.send_after_commit`."""
    transaction = find_transaction(skips_test_case=True)
    if transaction is None or not transaction.hooks:
        return False
    if transaction.is_manual:
        raise TransactionIsOpen(
            "with autocommit off, Django reports no commit, and a rollback would not undo this message: "
            "send it after the commit, with on_commit=False"
        )

    def send_or_report() -> None:
        try:
            send()
        except Exception as error:
            STORE.log.error("%s was not sent, although its transaction has committed: %s", subject, error)
            for report in reports:
                report.error = report.error or error

    transaction.call_after_commits(send_or_report)
    reports = [_move_report_to_end(alias, add_callback) for alias, add_callback in transaction.hooks.items()]
    return True


class _Report:
    """A commit's callback that raises the first error of its messages.

    Django skips the callbacks after one that raises, so this must follow all the messages.
    """

    def __init__(self) -> None:
        self.error: Exception | None = None

    def __call__(self) -> None:
        error, self.error = self.error, None
        if error:
            raise error


def _move_report_to_end(alias: str, add_callback: AddCallback) -> _Report:
    entries = connections[alias].run_on_commit
    index = next((index for index in reversed(range(len(entries))) if isinstance(entries[index][1], _Report)), None)
    report: _Report = _Report() if index is None else entries.pop(index)[1]
    add_callback(report)
    savepoints, _, _ = entries[-1]
    savepoints.clear()  # the report serves the earlier messages too, so no savepoint's rollback may remove it
    return report
