"""The outbox: a task is saved in the transaction that enqueues it, and its row is deleted once the queue has its job.

The process that commits sends the task at once. A sweep, in a worker or a producer, sends whatever is left.
"""

import atexit
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from functools import cache
from typing import TYPE_CHECKING

from cachetools import TTLCache
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DatabaseError, connections
from django.db.models import Q
from django.db.models.functions import Now

from shampoo_queue.app import App
from shampoo_queue.client.environment import DEFAULT_NAME, Environment
from shampoo_queue.contract.errors import (
    CallError,
    ConfigurationError,
    Denied,
    EngineError,
    RateLimited,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.django import outbox_table as table
from shampoo_queue.django.pending import PendingJob
from shampoo_queue.django.sweeper import Sweeper
from shampoo_queue.util.masking import mask_credentials
from shampoo_queue.util.safe_logger import SafeLogger

if TYPE_CHECKING:
    from shampoo_queue.django.models import OutboxRow

LOCK_TIME = timedelta(seconds=15)  # longer than one attempt to reach a silent server
NEW_ROW_TIME = timedelta(seconds=2)  # how long sweeps leave a new row to the process that wrote it
MAX_PAUSE = timedelta(minutes=1)  # between the attempts to send a rejected task
OVERDUE_TIME = timedelta(minutes=10)  # a row that no sender has touched for this long is reported
LONGEST_TRANSACTION = timedelta(days=1)  # a database that still lacks a task's row by then has rolled back
REMINDER_SECONDS = 3600  # how often a process reports a lasting problem

# These errors concern the sender or the queue, and so every row. Any other concerns only the row that was being sent.
SENDER_ERRORS = (Unavailable, RateLimited, Unauthenticated, Denied, ConfigurationError)

log = SafeLogger("shampoo_queue.django")
# With Django's default logging and `DEBUG = False`, only this logger mails `ADMINS`, and only `log` reaches stderr.
admin_log = SafeLogger("django.tasks")


class Outbox:
    """One process's access to the rows of one backend, profile and project.

    Args:
        backend: The backend's alias.
        app: A connection that does not retry, so that an outage holds up no request. The sweeps retry instead.
    """

    def __init__(self, backend: str, app: App) -> None:
        environment = Environment.read(**app.connection.settings)
        profile = environment.profile
        if environment.token and profile == DEFAULT_NAME:
            profile = table.UNKNOWN_PROFILE
        self._destination = table.Destination(backend, profile, environment.project or DEFAULT_NAME)
        self._app = app
        self._is_blocked = False  # whether the last attempt ended with one of the `SENDER_ERRORS`
        self._reported: TTLCache[object, str] = TTLCache(maxsize=100, ttl=REMINDER_SECONDS)
        self.sweeper = Sweeper(self.sweep)
        atexit.register(self.sweeper.stop)

    def save(self, databases: Sequence[str], task: str, job: PendingJob) -> list[str]:
        """Write a task in the open transactions of these databases. Return those that took it.

        Raises:
            ConfigurationError: The connection's settings are missing or invalid.
        """
        if not self._is_blocked:
            try:
                self._connect()
            except (CallError, EngineError) as error:
                self._block(error)
        allowed = table.list_databases()
        saved = []
        for database in databases:
            if database not in allowed or connections[database].needs_rollback:
                continue
            problem = table.insert(database, databases, self._destination, task, job)
            if problem:
                _warn_of_table(database, problem)
            else:
                saved.append(database)
        return saved

    def send_committed(self, databases: Sequence[str], saved: Sequence[str], task: str, job: PendingJob) -> None:
        """Send a task whose transactions have all committed, or else leave it to the sweeps. Never raises."""
        is_sent = False
        try:
            if saved != databases:
                # Sweeps learn of a commit from its row, so tell them not to wait for a database that has none.
                for database in saved:
                    table.select(database).filter(job_id=job.job_id).update(databases=saved)
            is_sent = not self._is_blocked and self._send(saved, task, job, attempts=0)
        except SENDER_ERRORS as error:
            self._block(error)
        except Exception as error:
            log.warning("task %s (%s) stays in the outbox for now: %s", task, job.job_id, _describe(error))
        if is_sent:
            self.sweeper.wake_if_due()
        else:
            self.sweeper.wake()

    def find(self, job_id: str) -> PendingJob | None:
        """Return a job that waits in the outbox, or None."""
        for database in table.list_databases():
            with suppress(DatabaseError, SynchronousOnlyOperation):
                if table.has_table(database) and table.select(database).filter(job_id=job_id).exists():
                    self._connect()
                    row = table.select(database, self._destination).filter(job_id=job_id).first()
                    if row and table.is_committed(row):
                        return PendingJob.model_validate_json(row.job)
        return None

    def sweep(self, min_age: timedelta = NEW_ROW_TIME) -> bool:
        """Send the rows that are left, and report each new problem. Return whether any row may remain."""
        problems: dict[object, str] = {}
        has_rows = is_blocked = False
        for database in table.list_databases():
            try:
                if not (table.has_table(database) and table.select(database).exists()):
                    continue
                self._connect()
                self._send_due(database, min_age)
                has_rows |= table.select(database, self._destination).exists()
                problems |= _find_stuck(database)
            except SENDER_ERRORS as error:
                has_rows = is_blocked = True
                problems[type(error)] = _explain_block(error)
            except Exception as error:
                has_rows |= self._is_blocked
                problems[database, type(error)] = f"cannot read the outbox of database {database}: {_describe(error)}"
        self._is_blocked = is_blocked
        for key, problem in problems.items():
            if key not in self._reported:
                self._reported[key] = problem
                log.error("%s", problem)
                admin_log.error("%s", problem)
        return has_rows

    def _connect(self) -> None:
        """Connect, unless that has succeeded before. Over HTTP, this tells us the token's profile."""
        self._destination = self._destination._replace(profile=self._app.queue.profile)

    def _block(self, error: Exception) -> None:
        """Leave new tasks to the sweeps, so that only one request waits for a silent server."""
        self._is_blocked = True
        log.warning("%s", _explain_block(error))

    def _send_due(self, database: str, min_age: timedelta) -> None:
        """Send a database's rows, oldest first. After `Unavailable`, try only smaller ones, and then raise it.

        A proxy that drops a large request looks like an outage, and that row must not hold up the others for good.
        """
        outage = None
        rows = due = table.select_due(database, self._destination, min_age)
        row = rows.first()
        while row:
            try:
                self._send_left(row)
            except Unavailable as error:
                outage = error
                rows = table.select_smaller(due, row)
            row = rows.filter(id__gt=row.id).first()
        if outage:
            raise outage

    def _send_left(self, row: OutboxRow) -> None:
        job_id = str(row.job_id)
        age = row.now - row.created_at
        try:
            job = PendingJob.model_validate_json(row.job).after_waiting(age)
            is_committed = table.is_committed(row)
        except Exception as error:
            table.unlock(row.database, job_id, MAX_PAUSE, error=_describe(error))
            return
        if not is_committed:
            if age > LONGEST_TRANSACTION:
                table.delete([row.database], job_id)
            elif age > MAX_PAUSE:
                table.unlock(row.database, job_id, MAX_PAUSE)
        elif row.database != row.databases[0]:
            return  # senders lock a task's first row only
        elif job:
            self._send(row.databases, row.task, job, row.attempts)
        elif table.delete(row.databases, job_id):
            log.error("dropped task %s (%s), because its ttl_seconds ended in the outbox", row.task, job_id)

    def _send(self, databases: Sequence[str], task: str, job: PendingJob, attempts: int) -> bool:
        """Lock a task's row, create its job and delete the row. Return False if it is locked or rejected."""
        first = databases[0]
        if not table.lock(first, job.job_id, attempts, LOCK_TIME):
            return False
        try:
            job.create(self._app.client)
        except SENDER_ERRORS:
            table.unlock(first, job.job_id)
            raise
        except Exception as error:
            pause = min(timedelta(seconds=2 + attempts**2), MAX_PAUSE)
            table.unlock(first, job.job_id, pause, error=_describe(error))
            if not attempts:
                log.warning(
                    "task %s (%s) was rejected, and stays in the outbox: %s", task, job.job_id, _describe(error)
                )
            return False
        table.delete(databases, job.job_id)
        return True


def _find_stuck(database: str) -> dict[object, str]:
    """Describe the oldest row that is rejected, or that no process sends."""
    row = table.select(database).filter(~Q(error="") | Q(locked_until__lt=Now() - OVERDUE_TIME)).first()
    if row is None:
        return {}
    reason = row.error or f"nothing sends those of backend {row.backend}, profile {row.profile}, project {row.project}"
    message = (
        f"tasks are stuck in the outbox, such as {row.task} ({row.job_id}): {reason}. "
        "List them with 'manage.py shampoo_outbox'"
    )
    return {(database, reason.partition(":")[0]): message}


def _explain_block(error: Exception) -> str:
    if isinstance(error, Denied):
        return f"this process may not create jobs, so tasks wait in the outbox for one that may: {_describe(error)}"
    return f"tasks wait in the outbox until the queue takes them: {_describe(error)}"


def _describe(error: Exception) -> str:
    return mask_credentials(table.describe(error))


@cache
def _warn_of_table(database: str, problem: str) -> None:
    log.warning(
        "cannot write to the outbox of database %s, so a crash can lose tasks. Has 'manage.py migrate' run there? %s",
        database,
        problem,
    )
