"""The queries on the outbox's tables. Each names its database, because a row must share its caller's transaction."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from datetime import timedelta
from functools import cache
from typing import Any

from django.db import DatabaseError, connections, transaction
from django.db.models import Case, QuerySet, When
from django.db.models.functions import Length, Now

from shampoo_queue.outbox.table import (
    FIND_SCHEMA,
    PAGE_ROWS,
    SMALL_JOB_SIZE,
    WITHOUT_FLUSH,
    Row,
    Table,
    by_primary_key,
    describe,
)
from shampoo_queue.storage.protocol import split_chunks
from shampoo_queue.transactions.django_databases import call_apart, call_unpooled, find_layout, get_model
from shampoo_queue.util.safe_logger import SafeLogger

# With Django's default logging and `DEBUG = False`, only this logger mails `ADMINS`, and only ours reaches stderr.
admin_log = SafeLogger("django.tasks")
_schemas: dict[tuple[object, ...], str] = {}


class DjangoTable:
    """The `Table` of one database, on this thread's connection."""

    def __init__(self, alias: str, *, is_known: bool = False) -> None:
        self.name = alias
        self._is_known = is_known  # whether the table is known to exist

    @property
    def is_primary(self) -> bool:
        return self.name == find_layout().primary

    def now(self, offset: timedelta = timedelta()) -> Any:
        return Now() + offset if offset else Now()

    def exists(self) -> bool:
        if not self._is_known:
            names = connections[self.name].introspection.table_names()  # unlike a failed query, this aborts nothing
            self._is_known = get_model("OutboxQueue")._meta.db_table in names  # noqa: SLF001
        return self._is_known

    def read(self, count: int, **where: Any) -> list[Row]:
        with self._select():
            rows = _query_columns(self.name).filter(**where)[:count]
            return [Row(id_, str(job_id), *rest) for id_, job_id, *rest in rows]

    def read_jobs(self, **where: Any) -> dict[int, str]:
        with self._select() as rows:
            return dict(rows.filter(**where).values_list("id", "job"))

    def add(self, columns: Sequence[Mapping[str, Any]]) -> None:
        with self._select(commits=True) as rows:
            self._create(rows, columns, [self.name])

    def update(self, values: Mapping[str, Any], **where: Any) -> int:
        with self._select(commits=True) as rows, self._by_primary_key(where):
            return int(rows.filter(**where).update(**values))

    def delete(self, *, is_durable: bool = True, **where: Any) -> int:
        with self._select(commits=True) as rows, self._by_primary_key(where):
            connection = connections[self.name]
            if not is_durable and connection.vendor == "postgresql" and connection.get_autocommit():
                rows = rows.extra(where=[WITHOUT_FLUSH])  # noqa: S610
            # Send no `post_delete`, for the reason given in `_create`.
            return int(rows.filter(**where)._raw_delete(self.name))  # noqa: SLF001

    def read_queue_id(self, backend: str, profile: str) -> str | None:
        queues = get_model("OutboxQueue").objects.using(self.name).filter(backend=backend, profile=profile)
        return next(iter(queues.values_list("queue_id", flat=True)), None)

    def record_queue_id(self, backend: str, profile: str, queue_id: str, *, replace: bool) -> None:
        model = get_model("OutboxQueue")
        queues = model.objects.using(self.name)
        with self._select(commits=True):
            queues.bulk_create([model(backend=backend, profile=profile, queue_id=queue_id)], ignore_conflicts=True)
            if replace:
                queues.filter(backend=backend, profile=profile).update(queue_id=queue_id)

    def insert(self, columns: Sequence[Mapping[str, Any]], databases: Sequence[str]) -> str:
        """Write rows in the database's open transaction. Return why that failed, or an empty string.

        The savepoint keeps the transaction usable if the table is missing or read-only. An error that ends the
        transaction anyway, such as a lost connection, is raised.
        """
        connection = connections[self.name]
        # With autocommit off, SQLite begins the transaction at its first write. Releasing a savepoint that was made
        # before then would commit.
        has_begun = getattr(connection.connection, "in_transaction", connection.connection is not None)
        try:
            with transaction.atomic(using=self.name, savepoint=has_begun), self._select() as rows:
                self._create(rows, columns, databases)
        except DatabaseError as error:
            if connection.needs_rollback:
                raise
            return describe(error)
        return ""

    def _create(self, rows: QuerySet, columns: Sequence[Mapping[str, Any]], databases: Sequence[str]) -> None:
        shared = {"database": self.name, "databases": databases, "created_at": Now(), "locked_until": Now()}
        for chunk in split_chunks(columns, lambda each: len(each["job"]), PAGE_ROWS):
            # `save` would send `post_save`, whose receivers may enqueue a task for every model.
            rows.bulk_create([rows.model(**each, **shared) for each in chunk])

    def _by_primary_key(self, where: Mapping[str, Any]) -> AbstractContextManager[None]:
        connection = connections[self.name]

        def execute(sql: str) -> None:
            with connection.cursor() as cursor:
                cursor.execute(sql)

        return by_primary_key(connection.vendor == "mysql", execute, where)

    @contextmanager
    def _select(self, *, commits: bool = False) -> Iterator[QuerySet]:
        """Yield the rows. Within the block, a query uses the table that the sweeps read, whatever the `search_path`."""
        connection = connections[self.name]
        name = connection.ops.quote_name(get_model()._meta.db_table)  # noqa: SLF001

        def qualify(execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
            return execute(sql.replace(name, f"{connection.ops.quote_name(schema)}.{name}"), *arguments)

        schema = find_schema(self.name) if connection.vendor == "postgresql" else ""
        if schema is None:
            raise DatabaseError(f"a new connection finds no table {name}")
        with connection.execute_wrapper(qualify) if schema else nullcontext():
            yield _query_rows(self.name).all()
        if commits and not (connection.in_atomic_block or connection.get_autocommit()):
            connection.commit()


def find_schema(alias: str) -> str | None:
    """Return the schema in which a new connection to a PostgreSQL database finds the outbox, if it does."""
    key = tuple(connections[alias].settings_dict[name] for name in ("HOST", "PORT", "NAME", "USER"))
    if (alias, key) not in _schemas:
        is_like_new, schema = _query_schema(alias)
        if not is_like_new:
            _, schema = call_apart(lambda: _query_schema(alias))
        if schema is None:
            return None
        _schemas[alias, key] = schema
    return _schemas[alias, key]


def _query_schema(alias: str) -> tuple[bool, str | None]:
    with connections[alias].cursor() as cursor:
        cursor.execute(FIND_SCHEMA)
        is_like_new, schema, _only = cursor.fetchone()
    return is_like_new, schema


# Building a query costs Django more than running it, so their common parts are built once.
@cache
def _query_rows(alias: str) -> QuerySet:
    return get_model().objects.using(alias).filter(database=alias)


@cache
def _query_columns(alias: str) -> QuerySet:
    small_job = Case(When(size__lte=SMALL_JOB_SIZE, then="job"))
    rows = _query_rows(alias).annotate(size=Length("job"), small_job=small_job, now=Now())
    return rows.order_by("id").values_list(*Row._fields)


class DjangoStore:
    """The `Store` of a site."""

    log = SafeLogger("shampoo_queue.django")
    needs_tables = False  # a system check reports that, unless the site sends every task at once

    def run[T](self, work: Callable[[Sequence[Table]], T]) -> T:
        return call_unpooled(lambda: work(list_tables()))

    def alert(self, problem: str) -> None:
        self.log.error("%s", problem)
        admin_log.error("%s", problem)


STORE = DjangoStore()


def list_tables() -> list[DjangoTable]:
    """Return the table of each database that may have one."""
    return [DjangoTable(alias) for alias in find_layout().outboxes]
