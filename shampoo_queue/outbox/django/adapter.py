"""Let jobs follow the open transactions of all of a site's databases."""

import threading
from collections.abc import Callable, Sequence
from functools import cache

from asgiref.sync import sync_to_async
from django.apps import apps
from django.db import connections

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.outbox.django.table import STORE, DjangoStore, DjangoTable
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.shipment import Shipment
from shampoo_queue.transactions.django import OpenTransactions, find_transactions, has_manual, list_open_databases
from shampoo_queue.transactions.django_databases import APP_NAME, find_layout

_AT_ONCE = (
    "or send the job at once: with options(on_commit=False) for an App's job, and with the backend's option "
    "'enqueue_on_commit': False for a task"
)


class DjangoAdapter:
    """The `TransactionAdapter` of this thread. Get it from `find_transaction`."""

    def __init__(self, transactions: OpenTransactions) -> None:
        self._transactions = transactions

    def add(self, shipment: Shipment, then: Callable[[], object] = lambda: None) -> None:
        """See `TransactionAdapter.add`. ``then`` is called once the jobs are sent or left to the sweeps.

        Raises:
            ConfigurationError: No open database can take the rows, or autocommit is off and one of them cannot.
        """
        databases = self._transactions.databases
        if not databases:  # a transaction on a replica has nothing to lose
            shipment.outbox = None
        outbox = shipment.outbox
        if outbox:
            saved = _save(outbox, shipment, databases)
        else:  # a test writes no row, but is refused where production would be
            _require_outbox(own := list_open_databases(), _find_exclusions(own))
        # Django calls nothing at a `commit()` with autocommit off, so the sweeps send such jobs.
        if outbox and has_manual(databases):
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

        shipment.note_open(threading.get_ident(), self._transactions.call_after_commits(send))

    async def aadd(self, shipment: Shipment) -> None:
        await sync_to_async(self.add)(shipment)


def find_transaction(*, skips_test_case: bool = False) -> DjangoAdapter | None:
    """Like `find_transactions`, for new jobs."""
    transactions = find_transactions(skips_test_case=skips_test_case)
    return DjangoAdapter(transactions) if transactions else None


def find_store() -> DjangoStore | None:
    """Return the site's `Store`, if our app is installed."""
    return STORE if apps.apps_ready and apps.is_installed(APP_NAME) else None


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
    if not problems or (len(problems) < len(databases) and not has_manual(databases)):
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


@cache
def _warn_of_table(database: str, problem: str) -> None:
    STORE.log.warning(
        "cannot write to the outbox of database %s, so a crash can lose jobs. Has 'manage.py migrate' run there? %s",
        database,
        problem,
    )
