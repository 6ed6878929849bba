"""Let a message wait for the commits of this thread's open transactions. It has no row in the outbox."""

from collections.abc import Callable

from django.db import connections

from shampoo_queue.django.outbox_table import STORE
from shampoo_queue.django.reports import Report, add_report, move_report_to_end
from shampoo_queue.django.transactions import find_transaction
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
    reports = [
        move_report_to_end(connections[alias], hook) or add_report(connections[alias], hook, Report())
        for alias, hook in transaction.hooks.items()
    ]
    return True
