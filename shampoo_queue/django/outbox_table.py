"""The queries on the outbox table. Each names its database, because a row must share its caller's transaction."""

from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

from django.apps import apps
from django.db import DatabaseError, connections, router, transaction
from django.db.models import Q, QuerySet
from django.db.models.functions import Length, Now

from shampoo_queue.django.pending import PendingJob

if TYPE_CHECKING:
    from shampoo_queue.django.models import OutboxRow

APP_NAME = "shampoo_queue.django"
NO_DATABASE = "django.db.backends.dummy"
UNKNOWN_PROFILE = ""


class Destination(NamedTuple):
    """Where a task goes. A process sends only the rows that have its own destination."""

    backend: str
    profile: str
    project: str


def _model() -> Any:
    """Return `OutboxRow`. Django imports this module while it loads the apps, when no model can be imported yet."""
    return apps.get_model("shampoo", "OutboxRow")


def list_databases() -> list[str]:
    """Return the aliases of the databases in which the routers allow the table."""
    if not apps.is_installed(APP_NAME):
        return []
    return [
        alias
        for alias, database in connections.settings.items()
        if database["ENGINE"] != NO_DATABASE and router.allow_migrate_model(alias, _model())
    ]


def has_table(database: str) -> bool:
    """Return whether the migration has run. Unlike a failed query, this never aborts a transaction."""
    return _model()._meta.db_table in connections[database].introspection.table_names()  # noqa: SLF001


def select(database: str, destination: Destination | None = None) -> QuerySet:
    """Return a database's rows, oldest first. Each has the database's time as ``now``."""
    rows = _model().objects.using(database).filter(database=database).annotate(now=Now()).order_by("id")
    if destination is None:
        return rows
    backend, profile, project = destination
    return rows.filter(backend=backend, profile__in=(profile, UNKNOWN_PROFILE), project=project)


def insert(database: str, databases: Sequence[str], destination: Destination, task: str, job: PendingJob) -> str:
    """Write a row in the database's open transaction. Return why that failed, or an empty string.

    The savepoint keeps the transaction usable if the table is missing or read-only. An error that ends the transaction
    anyway, such as a lost connection, is raised.
    """
    row = _model()(
        job_id=job.job_id,
        task=task,
        job=job.model_dump_json(),
        database=database,
        databases=databases,
        created_at=Now(),
        locked_until=Now(),
        **destination._asdict(),
    )
    try:
        with transaction.atomic(using=database):
            # `save` would send `post_save`, whose receivers may enqueue a task for every model.
            _model().objects.using(database).bulk_create([row])
    except DatabaseError as error:
        if connections[database].needs_rollback:
            raise
        return describe(error)
    return ""


def describe(error: Exception) -> str:
    """Return an error's type and first line. A database's further lines can quote a row, and so a task's arguments."""
    first_line, _, _ = str(error).partition("\n")
    return f"{type(error).__name__}: {first_line}"


def iterate(rows: QuerySet) -> Iterator[OutboxRow]:
    """Read rows one at a time, because each may hold 1 MiB, and may be sent or locked while we send the others."""
    row = rows.first()
    while row:
        yield row
        row = rows.filter(id__gt=row.id).first()


def select_due(database: str, destination: Destination, min_age: timedelta) -> QuerySet:
    """Return the rows that nobody has locked, other than new ones that nobody has tried to send."""
    is_left = Q(attempts__gt=0) | Q(created_at__lte=Now() - min_age)
    return select(database, destination).filter(is_left, locked_until__lte=Now())


def select_smaller(rows: QuerySet, row: OutboxRow) -> QuerySet:
    """Return those of the rows whose job is smaller than this one's."""
    return rows.alias(size=Length("job")).filter(size__lt=len(row.job))


def is_committed(row: OutboxRow) -> bool:
    """Return whether each of the task's other databases has its row too."""
    others = [database for database in row.databases if database != row.database]
    return all(has_table(database) and select(database).filter(job_id=row.job_id).exists() for database in others)


def lock(database: str, job_id: str, attempts: int, duration: timedelta) -> bool:
    """Lock a row, and count an attempt. Return False if another sender has done so since ``attempts`` was read.

    The lock is a column, and no transaction stays open. On SQLite, one would block every writer while Redis is slow.
    """
    row = select(database).filter(job_id=job_id, attempts=attempts)
    return bool(row.update(attempts=attempts + 1, locked_until=Now() + duration))


def unlock(database: str, job_id: str, after: timedelta = timedelta(), **fields: Any) -> None:
    """Let any sender take a row, at once or after a pause."""
    select(database).filter(job_id=job_id).update(locked_until=Now() + after, **fields)


def delete(databases: Sequence[str], job_id: str) -> int:
    """Delete a task's rows, and return their number. It sends no `post_delete`, for the reason given in `insert`."""
    return sum(
        _model().objects.filter(database=database, job_id=job_id)._raw_delete(database)  # noqa: SLF001
        for database in databases
    )
