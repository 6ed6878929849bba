"""What an adapter supplies: plain queries on the outbox's tables, without any rule."""

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Any, NamedTuple, Protocol

from shampoo_queue.contract import limit
from shampoo_queue.util.masking import mask_credentials
from shampoo_queue.util.safe_logger import SafeLogger

PAGE_ROWS = limit("chunk_jobs")
NEAR_IDS = 3 * PAGE_ROWS
MAX_NAME_LENGTH = 255
SMALL_JOB_SIZE = 10_000  # a job up to this size is read with its row
APP_BACKEND = ":app"  # the `backend` of an `App`'s rows. The alias of a Django backend has no colon
UNKNOWN_PROFILE = ""  # a token decides the profile, and the server could not be asked
UNKNOWN_QUEUE = ""

# A condition with which PostgreSQL does not wait for the disk at the end of this one transaction.
WITHOUT_FLUSH = "set_config('synchronous_commit', 'off', true) = 'off'"
# For PostgreSQL: whether this connection still looks for tables as it did at first, where it finds the outbox, and the
# only schema that has one.
FIND_SCHEMA = """
SELECT
    (SELECT setting = reset_val AND current_user = session_user FROM pg_settings WHERE name = 'search_path'),
    max(nspname::text) FILTER (WHERE pg_class.oid = to_regclass('shampoo_outbox')),
    CASE count(*) WHEN 1 THEN max(nspname::text) END
FROM pg_class JOIN pg_namespace ON relnamespace = pg_namespace.oid WHERE relname = 'shampoo_outbox'
"""

# The values of the column `waits_for`.
NOTHING = ""
PARENTS = "parents"  # the job has `after` or `after_any`
BATCH = "batch"  # the row closes its batch, once the batch has no other row


class Destination(NamedTuple):
    """Where a job goes. A process sends only the rows that have its own destination."""

    backend: str
    profile: str
    project: str


class Row(NamedTuple):
    """A row without its job if that is large. Its times come from the database's clock."""

    id: int
    job_id: str
    task: str
    backend: str
    profile: str
    project: str
    batch_id: str
    waits_for: str
    created_at: datetime
    locked_until: datetime
    attempts: int
    error: str
    size: int  # of the job's JSON
    small_job: str | None  # that JSON, up to `SMALL_JOB_SIZE`
    now: datetime
    databases: Sequence[str] = ()  # if the job follows several transactions: each database that has a row for it


class Table(Protocol):
    """The outbox of one database. Each write commits at once.

    The keyword arguments are conditions, as in ``error=""`` or ``id__gt=5``. The suffixes are ``in``, ``gt``, ``lt``,
    ``lte`` and ``contains``.
    """

    name: str  # of the database

    @property
    def is_primary(self) -> bool:
        """Whether the application sends its writes here. Any other database may be a replica, unless it has rows."""

    def now(self, offset: timedelta = timedelta()) -> Any:
        """Return an expression for the database's time plus an offset, as a value or for a condition."""

    def exists(self) -> bool:
        """Return whether the table has been created."""

    def read(self, count: int, **where: Any) -> list[Row]:
        """Return the oldest rows that match."""

    def read_jobs(self, **where: Any) -> dict[int, str]:
        """Return the JSON of the jobs that match, by row ID."""

    def add(self, columns: Sequence[Mapping[str, Any]]) -> None:
        """Insert rows from `Outbox.build_rows`, outside any transaction of the application."""

    def update(self, values: Mapping[str, Any], **where: Any) -> int:
        """Change the rows that match, and return their number."""

    def delete(self, *, is_durable: bool = True, **where: Any) -> int:
        """Delete the rows that match, and return their number. Unless it ``is_durable``, a crash may undo this."""

    def read_queue_id(self, backend: str, profile: str) -> str | None:
        """Return the ID of the queue that is recorded for a profile."""

    def record_queue_id(self, backend: str, profile: str, queue_id: str, *, replace: bool) -> None:
        """Record the ID of a profile's queue, unless it has one and ``replace`` is false."""


class Store(Protocol):
    """An application's databases."""

    log: SafeLogger
    needs_tables: bool  # whether a worker reports that they are missing

    def run[T](self, work: Callable[[Sequence[Table]], T]) -> T:
        """Call a function with the tables, on connections that are closed afterwards. Needs a thread of its own."""

    def alert(self, problem: str) -> None:
        """Report a problem that needs an operator."""


@contextmanager
def by_primary_key(is_mysql: bool, execute: Callable[[str], object], where: Mapping[str, Any]) -> Iterator[None]:
    """Make MySQL use the index for a write to several rows.

    It would scan a small table instead, and so wait for the new rows of every open transaction.
    """
    if not (is_mysql and len(where.get("id__in", ())) > 1):
        yield
        return
    execute("SET @shampoo_safe_updates = @@sql_safe_updates, sql_safe_updates = 1")
    try:
        yield
    finally:
        execute("SET sql_safe_updates = @shampoo_safe_updates")


def read_page(table: Table, last_id: int, **where: Any) -> list[Row]:
    """Return the next rows that match, oldest first. Only an empty page is the last.

    This first looks among the next IDs. PostgreSQL has no statistics of a table that an outage has just filled, and
    would sort all its rows for each page.
    """
    near = table.read(PAGE_ROWS, id__gt=last_id, id__lte=last_id + NEAR_IDS, **where) if last_id else []
    return near or table.read(PAGE_ROWS, id__gt=last_id, **where)


def read_pages(table: Table, **where: Any) -> Iterator[list[Row]]:
    """Yield the rows that match, oldest first, a page at a time."""
    last_id = 0
    while rows := read_page(table, last_id, **where):
        yield rows
        last_id = rows[-1].id


def list_rows(tables: Sequence[Table]) -> Iterator[dict[str, Any]]:
    """Yield what the commands print of each row."""
    for table in tables:
        for rows in read_pages(table):
            for row in rows:
                names = {name: getattr(row, name) for name in ("job_id", "task", *Destination._fields)}
                state = {"created_at": str(row.created_at), "attempts": row.attempts, "error": row.error}
                yield names | {"database": table.name} | state


def discard(tables: Sequence[Table], job_id: str) -> bool:
    """Delete a job's rows, and return whether it had any."""
    return sum(table.delete(job_id=job_id) for table in tables if table.read(1, job_id=job_id)) > 0


def to_ascii(text: str) -> str:
    """Escape text, so that every character set can store it."""
    return text.encode("ascii", "backslashreplace").decode().replace("\0", r"\x00")


def encode_name(name: str) -> str:
    """Return a name as the columns of a `Destination` hold it."""
    text = to_ascii(name)
    return text if len(text) <= MAX_NAME_LENGTH else hashlib.sha256(text.encode()).hexdigest()


def describe(error: Exception) -> str:
    """Return an error's type and first line. A database's further lines can quote a row, and so a job's arguments."""
    first_line, _, _ = str(error).partition("\n")
    return to_ascii(mask_credentials(f"{type(error).__name__}: {first_line}"))
