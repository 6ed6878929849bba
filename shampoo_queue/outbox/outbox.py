"""One process's outbox: which rows it may send, when it sends them, and what it reports."""

import atexit
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from itertools import batched
from typing import Any

from cachetools import TTLCache

from shampoo_queue.client import Client, Shampoo
from shampoo_queue.client.environment import DEFAULT_NAME, Environment
from shampoo_queue.contract.errors import CallError, Denied, EngineError
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import new_id
from shampoo_queue.operations.outbox import identify_queue
from shampoo_queue.outbox.pending import PendingJob
from shampoo_queue.outbox.sender import NEW_ROW_TIME, SENDER_ERRORS, Offload, Sender, call_here, is_committed
from shampoo_queue.outbox.sweeper import Sweeper
from shampoo_queue.outbox.table import (
    APP_BACKEND,
    BATCH,
    NOTHING,
    PAGE_ROWS,
    PARENTS,
    UNKNOWN_PROFILE,
    UNKNOWN_QUEUE,
    Destination,
    Row,
    Store,
    Table,
    describe,
    encode_name,
    read_pages,
    to_ascii,
)

OVERDUE_TIME = timedelta(minutes=10)  # a row that no sender has touched for this long is reported
REMINDER_SECONDS = 3600  # how often a process reports a lasting problem
CREATE_TABLES = "create the tables of shampoo_queue.sqlalchemy.metadata, with create_all or a migration"


class Outbox:
    """One process's access to the rows of one backend, profile and project.

    A row has the ID of its writer's queue, and only processes on that queue send it. If the writer could not ask for
    the ID, the row belongs to the queue that the first worker recorded in the database. A process also sends the rows
    that it wrote itself.

    Args:
        backend: The alias of a Django backend, or `APP_BACKEND`.
        connect: Returns a connection that does not retry, so that an outage holds up no request. The sweeps retry.
    """

    def __init__(
        self, store: Store, backend: str, environment: Environment, connect: Callable[[], tuple[Shampoo, Client]]
    ) -> None:
        profile = environment.profile
        if environment.token and profile == DEFAULT_NAME:
            profile = UNKNOWN_PROFILE
        self.store = store
        self._project = DEFAULT_NAME if environment.project is None else environment.project
        self._destination = Destination(encode_name(backend), profile, encode_name(self._project or DEFAULT_NAME))
        self._command = "shampoo outbox MODULE:APP" if backend == APP_BACKEND else "manage.py shampoo_outbox"
        self._connect = connect
        self._writer = new_id()
        self._queue_id = UNKNOWN_QUEUE
        self._is_worker = False
        self._projects: Sequence[str | None] = ()  # those that the set-up of a new queue must grant
        self._is_blocked = False  # whether the last attempt ended with one of the `SENDER_ERRORS`
        self._reported: TTLCache[object, str] = TTLCache(maxsize=100, ttl=REMINDER_SECONDS)
        self.sweeper = Sweeper(self.sweep)
        atexit.register(self.sweeper.stop)

    def build_rows(self, jobs: Sequence[PendingJob], offload: Offload = call_here) -> list[dict[str, Any]]:
        """Return the columns to insert for each job, other than the times.

        Raises:
            ConfigurationError: The connection's settings are missing or invalid.
        """
        for job in jobs:  # MySQL ignores case when it compares, so a sender of another project can get the row
            job.project = job.find_project(self._project)
        if not (self._queue_id or self._is_blocked):
            try:
                offload(partial(self._identify, list({job.project for job in jobs})))
            except (CallError, EngineError) as error:
                self._block(error)
        shared = self._destination._asdict() | {"queue_id": self._queue_id, "writer": self._writer}
        return [shared | _build_columns(job) for job in jobs]

    def send_committed(self, tables: Sequence[Table], job_ids: Sequence[str], offload: Offload = call_here) -> bool:
        """Send jobs whose transactions have committed, or else leave them to the sweeps. Return whether all were sent.

        ``tables`` has each database with a row for them, in the order of the row's ``databases``. This never raises.
        """
        count = 0
        try:
            if not self._is_blocked:
                count = self._send(tables, tables[0], job_ids, is_fresh=True, offload=offload)
        except SENDER_ERRORS as error:
            self._block(error)
        except Exception as error:
            self.leave(error)
        if count == len(job_ids):
            self.sweeper.wake_if_due()
            return True
        self.sweeper.wake()
        return False

    def leave(self, error: Exception) -> None:
        """Leave committed jobs to the sweeps, because their rows cannot be read now."""
        self.store.log.warning("jobs stay in the outbox for now: %s", describe(error))
        self.sweeper.wake()

    def send_now(self, job_id: str) -> Row | None:
        """Send a job if its committed row is due, and return the row if it stays. Raises the `SENDER_ERRORS`."""

        def send(tables: Sequence[Table]) -> Row | None:
            for table in _list_existing(tables):
                self._send(tables, table, [job_id])
                for row in table.read(1, job_id=job_id):
                    if is_committed(row, table, {each.name: each for each in tables}):
                        return row
            return None

        return self.run(send)

    def send_all(self, job_ids: Sequence[str]) -> bool:
        """Like `send_now`, for many jobs. Return whether each row is gone or rejected."""

        def send(tables: Sequence[Table]) -> bool:
            existing = _list_existing(tables)
            for table in existing:
                self._send(tables, table, job_ids)
            pages = list(batched(job_ids, PAGE_ROWS, strict=False))
            return not any(table.read(1, job_id__in=ids, error="") for table in existing for ids in pages)

        return self.run(send)

    def find(self, tables: Sequence[Table], table: Table, job_id: str) -> PendingJob | None:
        """Return a job that waits in one of the tables, or None."""
        if not (table.exists() and table.read(1, job_id=job_id)):
            return None
        self._open()
        for row in table.read(1, job_id=job_id, **self._select_own()):
            if is_committed(row, table, {each.name: each for each in tables}):
                return next(map(PendingJob.model_validate_json, table.read_jobs(id=row.id).values()), None)
        return None

    def run[T](self, work: Callable[[Sequence[Table]], T]) -> T:
        """Call a function with the tables, apart from this thread's transactions, tenant and event loop."""
        with ThreadPoolExecutor(1, "shampoo-outbox") as thread:
            return thread.submit(self.store.run, work).result()

    @contextmanager
    def serving(self, projects: Sequence[str | None], *, burst: bool) -> Iterator[None]:
        """Sweep for a worker of these projects: during the block, or with ``burst`` once before it."""
        self._is_worker = True
        self._projects = projects
        if burst:
            with ThreadPoolExecutor(1, "shampoo-outbox") as thread:
                thread.submit(self.sweep, timedelta()).result()
        else:
            self.sweeper.start()
        try:
            yield
        finally:
            self._is_worker = False
            self.sweeper.stop()

    def adopt(self, tables: Sequence[Table]) -> dict[str, Any]:
        """Record this process's queue in place of any other, and give it the rows. Return what the commands print."""
        self._identify()
        backend, profile, _project = self._destination
        count = 0
        for table in tables:
            if not (table.is_primary or table.read(1)):
                continue
            table.record_queue_id(backend, profile, self._queue_id, replace=True)
            for rows in read_pages(table, backend=backend, profile__in=(profile, UNKNOWN_PROFILE)):
                count += table.update({"queue_id": self._queue_id}, id__in=[row.id for row in rows])
        return {"backend": backend, "profile": profile, "queue_id": self._queue_id, "rows": count}

    def sweep(self, min_age: timedelta = NEW_ROW_TIME) -> bool:
        """Send the rows that are left, and report each new problem. Return whether any row may remain.

        Like `Store.run`, this needs a thread of its own.
        """
        problems: dict[object, str] = {}
        try:
            has_rows = self.store.run(partial(self._sweep_tables, min_age, problems))
        except Exception as error:
            has_rows = self._is_blocked
            problems[type(error)] = f"cannot read the outbox: {describe(error)}"
        for key, problem in problems.items():
            if key not in self._reported:
                self._reported[key] = problem
                self.store.alert(problem)
        return has_rows

    def _sweep_tables(self, min_age: timedelta, problems: dict[object, str], tables: Sequence[Table]) -> bool:
        has_rows = is_blocked = False
        for table in tables:
            is_empty = True
            try:
                if not table.exists():
                    if self._is_worker and self.store.needs_tables:
                        problems[table.name] = f"a new connection to {table.name} finds no outbox: {CREATE_TABLES}"
                    continue
                is_empty = not table.read(1)
                if table.is_primary or not is_empty:
                    has_rows |= self._sweep_table(tables, table, min_age, problems)
            except SENDER_ERRORS as error:
                if not is_empty:
                    has_rows = is_blocked = True
                    problems[type(error)] = _explain_block(error)
            except Exception as error:
                has_rows |= self._is_blocked
                problems[table.name, type(error)] = f"cannot read the outbox of {table.name}: {describe(error)}"
        self._is_blocked = is_blocked
        return has_rows

    def _sweep_table(
        self, tables: Sequence[Table], table: Table, min_age: timedelta, problems: dict[object, str]
    ) -> bool:
        client = self._identify(self._projects)  # each time, because Redis may have lost its data since
        profile = self._destination.profile
        recorded = self._find_recorded_queue(tables, table)
        queue_ids = [self._queue_id]
        if recorded == self._queue_id:
            queue_ids.append(UNKNOWN_QUEUE)
        selections = [self._select_own() | own for own in ({"writer": self._writer}, {"queue_id__in": queue_ids})]
        advice = (
            f"another queue than this process uses for profile {profile}, so it leaves those rows alone. "
            f"If that queue is gone for good, as after the loss of Redis's data, run '{self._command} --adopt'"
        )
        is_stranger = recorded not in (None, self._queue_id)
        if is_stranger:
            problems[table.name, recorded] = f"the outbox of {table.name} belongs to {advice}"
        for where in selections:
            Sender(client, table, tables, self.store.log).send_left(min_age, **where)
        if not is_stranger and self._has_rows_of_another_queue(table, min_age):
            problems[table.name, recorded] = f"the outbox of {table.name} has rows for {advice}"
        problems |= self._find_stuck(table)
        return any(table.read(1, **where) for where in selections)

    def _find_recorded_queue(self, tables: Sequence[Table], table: Table) -> str | None:
        """Return the queue that a table belongs to: by its own record, or else by the primary's. A worker adds that."""
        backend, profile, _project = self._destination
        if recorded := table.read_queue_id(backend, profile):
            return recorded
        table = next((each for each in tables if each.is_primary and each.exists()), table)
        if self._is_worker and not table.read_queue_id(backend, profile):
            table.record_queue_id(backend, profile, self._queue_id, replace=False)
        return table.read_queue_id(backend, profile)

    def _has_rows_of_another_queue(self, table: Table, min_age: timedelta) -> bool:
        left = self._select_own() | {"created_at__lte": table.now(-min_age)}
        others = ({"queue_id__gt": self._queue_id}, {"queue_id__gt": UNKNOWN_QUEUE, "queue_id__lt": self._queue_id})
        return any(table.read(1, **left, **other) for other in others)

    def _select_own(self) -> dict[str, Any]:
        backend, profile, project = self._destination
        return {"backend": backend, "profile__in": (profile, UNKNOWN_PROFILE), "project": project}

    def _send(self, tables: Sequence[Table], table: Table, job_ids: Sequence[str], **options: Any) -> int:
        """Send rows that this process wrote, and return how many are gone."""
        sender = Sender(self._open(), table, tables, self.store.log, **options)
        return sum(
            sender.send(table.read(PAGE_ROWS, job_id__in=ids)) for ids in batched(job_ids, PAGE_ROWS, strict=False)
        )

    def _open(self) -> Client:
        """Connect, unless that has succeeded before. Over HTTP, this tells us the token's profile."""
        queue, client = self._connect()
        self._destination = self._destination._replace(profile=queue.profile)
        return client

    def _identify(self, projects: Sequence[str | None] = ()) -> Client:
        client = self._open()
        self._queue_id = client.execute(identify_queue(client.caller), projects)
        return client

    def _block(self, error: Exception) -> None:
        """Leave new jobs to the sweeps, so that only one request waits for a silent server."""
        self._is_blocked = True
        self.store.log.warning("%s", _explain_block(error))

    def _find_stuck(self, table: Table) -> dict[object, str]:
        """Describe the oldest row that is rejected, or that no process sends."""
        rows = table.read(1, error__gt="") or table.read(1, locked_until__lt=table.now(-OVERDUE_TIME))
        if not rows:
            return {}
        (row,) = rows
        reason = row.error or (
            f"nothing sends those of backend {row.backend}, profile {row.profile}, project {row.project} "
            "to the queue that they were meant for"
        )
        message = (
            f"jobs are stuck in the outbox, such as {row.task} ({row.job_id}): {reason}. "
            f"List them with '{self._command}'"
        )
        return {(table.name, reason.partition(":")[0]): message}


def _build_columns(job: PendingJob) -> dict[str, Any]:
    waits_for = PARENTS if job.parents else NOTHING
    return {
        "job_id": job.job_id,
        "task": to_ascii(job.name),
        "job": job.encode(),
        "batch_id": job.held_batch_id and encode_id(job.held_batch_id),
        "waits_for": BATCH if job.closes_batch else waits_for,
    }


def _list_existing(tables: Sequence[Table]) -> list[Table]:
    return [table for table in tables if table.exists()]


def _explain_block(error: Exception) -> str:
    if isinstance(error, Denied):
        return f"this process may not create jobs, so they wait in the outbox for one that may: {describe(error)}"
    return f"jobs wait in the outbox until the queue takes them: {describe(error)}"
