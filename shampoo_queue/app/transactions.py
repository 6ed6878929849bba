"""Which database transaction an app's new jobs follow, and the outboxes that they pass through.

The adapters are imported by name, so that an application pays only for the database library that it has loaded itself.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from importlib import import_module
from typing import Any, NamedTuple, Protocol, Self
from weakref import WeakKeyDictionary, ref

from cachetools import LRUCache

from shampoo_queue.app.own_batch import note_shipment
from shampoo_queue.client import Client, Shampoo
from shampoo_queue.client.environment import Environment, job_profile
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.operations.calls.enqueue_hooks import EnqueueHooks
from shampoo_queue.operations.jobs.filling import Fill, find_fill
from shampoo_queue.outbox.outbox import Outbox
from shampoo_queue.outbox.pending import PendingJob
from shampoo_queue.outbox.shipment import Shipment, Transaction
from shampoo_queue.outbox.table import APP_BACKEND, Store
from shampoo_queue.worker.django_connections import uses_django
from shampoo_queue.worker.runtime.profile_run import RunOptions

MAX_REMEMBERED_BATCHES = 10_000  # as many as a project can have open

_import_adapter = cache(import_module)
_keys_in_use: WeakKeyDictionary[Fill, dict[int, list[tuple[Shipment, list[str]]]]] = WeakKeyDictionary()


class Following(NamedTuple):
    """The options that choose a job's transaction."""

    session: Any = None
    on_commit: bool | None = None

    def take_options(self, options: dict[str, Any]) -> Following:
        """Return a copy with those of ``options`` that are its fields, and remove them there."""
        if options.get("session") is not None:
            options.setdefault("on_commit", None)  # a session overrides an earlier False, such as the decorator's
        following = self._replace(**{name: options.pop(name) for name in self._fields if name in options})
        if not isinstance(following.on_commit, bool | None):
            raise InvalidArgument("on_commit must be True or False")
        return following


class _Connection(Protocol):
    """The parts of `LazyConnection` that this module uses."""

    settings: dict[str, Any]
    enqueue_hooks: EnqueueHooks

    @property
    def client(self) -> Client: ...
    @property
    def is_for_tests(self) -> bool: ...
    def open(self, factory: type[Shampoo]) -> tuple[Shampoo, Any]: ...
    def without_retries(self, profile: str | None) -> Self: ...
    def close(self) -> None: ...


class _Filled(NamedTuple):
    """The oldest shipment of a batch in one transaction. A rollback that undoes it undoes the later ones."""

    shipment: Shipment
    session: ref[Any] | None

    def find_following(self) -> Following | None:
        """Return the options that join the shipment's transaction, unless that has ended."""
        if self.shipment.is_committed or self.shipment.is_open() is False:
            return None
        return Following(self.session and self.session())


class Transactions:
    """An app's link to its databases.

    Args:
        engine: The value of `App(outbox=...)`.
    """

    def __init__(self, connection: _Connection, engine: Any = None) -> None:
        self._connection = connection
        self._sql_store: Store | None = None
        if engine is not None:
            if "sqlalchemy" not in sys.modules:
                raise ConfigurationError("outbox must be an Engine or an AsyncEngine of SQLAlchemy")
            self._sql_store = _import_adapter("shampoo_queue.sqlalchemy.store").SqlStore(engine)
        # By store, profile and process ID, because a fork copies no thread.
        self._outboxes: dict[tuple[Store, str | None, int], tuple[Outbox, _Connection]] = {}
        self._filled: LRUCache[str, list[_Filled]] = LRUCache(MAX_REMEMBERED_BATCHES)
        self._filled_lock = threading.Lock()

    def find(self, following: Following) -> Transaction | None:
        """Return the transaction that a new job follows, or None if it is sent at once."""
        if following.on_commit is False:
            return None
        if following.session is not None:
            return self._follow_session(following.session)
        transaction: Transaction | None = None
        if _has_django():
            transaction = _import_django().find_transaction(is_test=self._connection.is_for_tests, skips_test_case=True)
        elif self._sql_store is None:
            return None
        return transaction or self._look_for_rows()

    async def afind(self, following: Following) -> Transaction | None:
        """Like `find`, for asyncio."""
        if following.session is None and _has_django() and (sync_to_async := _import_django().find_sync_caller()):
            transaction: Transaction | None = await sync_to_async(self.find)(following)
            return transaction
        return self.find(following)

    def _follow_session(self, session: Any) -> Transaction:
        if self._sql_store is None:
            raise ConfigurationError("session needs an outbox: pass the session's engine to App(outbox=engine)")
        adapter = _import_adapter("shampoo_queue.sqlalchemy.transactions")
        transaction: Transaction = adapter.SessionFollower(session, self._sql_store)
        return transaction

    def _look_for_rows(self) -> Transaction | None:
        for outbox in self.list_outboxes():
            outbox.sweeper.wake_if_due()
        return None

    @contextmanager
    def shipping(self, following: Following, jobs: Sequence[Mapping[str, Any]]) -> Iterator[Shipment]:
        """Validate the arguments of `Client.enqueue`, and yield the shipment that the block adds to its transaction."""
        hooks = self._connection.enqueue_hooks
        context = hooks.export_context()
        project = hooks.inherit_project and hooks.inherit_project()
        pending = [PendingJob.prepare(**job, context=context) for job in jobs]
        for job in pending:
            job.project = job.find_project(project or None)
        fill = find_fill(jobs[0])  # the jobs of a call share their options
        keys = _take_keys(fill, pending) if fill else []
        shipment = self._ship(following, pending)
        if fill:
            _list_keys_in_use(fill).append((shipment, keys))
        batch_ids = {job.batch_id for job in shipment.jobs if job.batch_id}
        yield shipment
        note_shipment(shipment, batch_ids)
        for batch_id in batch_ids:
            with self._filled_lock:
                if batch_id not in self._filled:  # forget the batches that need nothing more: a shipment can be large
                    for other, filled in list(self._filled.items()):
                        if all(each.shipment.is_sent for each in filled):
                            del self._filled[other]
                filled = [each for each in self._filled.get(batch_id, ()) if each.shipment.is_open()]
                if all(each.shipment.writer_id != shipment.writer_id for each in filled):
                    filled.append(_Filled(shipment, None if following.session is None else ref(following.session)))
                self._filled[batch_id] = filled

    def _ship(self, following: Following, jobs: Sequence[PendingJob]) -> Shipment:
        store = self._sql_store if following.session is not None else _find_django_store()
        # Tests skip the outbox, because they may use a database that real workers read.
        outbox = self._open(store) if store and not self._connection.is_for_tests else None
        return Shipment(jobs, outbox, lambda: self._connection.client)

    def defer_close(self, batch_id: str) -> bool:
        """If a batch has jobs that are not sent yet, have it closed after them, and return True."""
        filled = self._find_filled(batch_id)
        following = filled and filled.find_following()
        if following and (transaction := self.find(following)):
            transaction.add(self._ship(following, [PendingJob.prepare_close(batch_id)]))
            return True
        return self._close_after_rows(batch_id)

    async def adefer_close(self, batch_id: str) -> bool:
        """Like `defer_close`, for asyncio."""
        filled = self._find_filled(batch_id)
        following = filled and filled.find_following()
        if following and (transaction := await self.afind(following)):
            await transaction.aadd(self._ship(following, [PendingJob.prepare_close(batch_id)]))
            return True
        return bool(filled or self.list_outboxes()) and await asyncio.to_thread(self._close_after_rows, batch_id)

    def _close_after_rows(self, batch_id: str) -> bool:
        """Look for rows even if this process wrote none, because an earlier run of the batch's filler may have."""
        filled = self._find_filled(batch_id)
        if filled and filled.shipment.is_open():
            raise InvalidArgument("the batch has jobs in another open transaction: close it after that commits")
        used = filled.shipment.outbox if filled and filled.shipment.is_saved else None
        is_deferred = any(
            outbox.close_after_rows(PendingJob.prepare_close(batch_id), expects_rows=outbox is used)
            for outbox in self.list_outboxes()
        )
        if filled:
            with self._filled_lock:
                self._filled.pop(batch_id, None)
        return is_deferred

    def refuse_waiting(self, batch_id: str) -> None:
        """Raise `InvalidArgument` if a batch has jobs in an open transaction."""
        if (filled := self._find_filled(batch_id)) and filled.shipment.is_open():
            raise InvalidArgument("the batch's jobs are sent when their transaction commits: wait for it after that")

    def _find_filled(self, batch_id: str) -> _Filled | None:
        """Return a batch's open transaction, or else its latest. Raises `InvalidArgument` if several are open."""
        if not self._filled:
            return None
        with self._filled_lock:
            filled = self._filled.get(batch_id, [])
        unfinished = [each for each in filled if each.shipment.is_open()]
        if len(unfinished) > 1:
            raise InvalidArgument("the batch has jobs in several open transactions: commit them first")
        return next(iter(unfinished or filled[-1:]), None)

    def list_outboxes(self, profile: str | None = None) -> list[Outbox]:
        """Return this process's outboxes. ``profile`` is for a worker that serves several, and else the job's."""
        stores = [store for store in (self._sql_store, _find_django_store()) if store]
        if not stores or self._connection.is_for_tests:
            return []
        return [self._open(store, profile) for store in stores]

    def _open(self, store: Store, profile: str | None = None) -> Outbox:
        profile = profile or job_profile.get()
        key = (store, profile, os.getpid())
        if key not in self._outboxes:
            connection = self._connection.without_retries(profile)
            environment = Environment.read(**connection.settings)
            outbox = Outbox(store, APP_BACKEND, environment, partial(connection.open, Shampoo))
            self._outboxes.setdefault(key, (outbox, connection))
        return self._outboxes[key][0]

    def close(self) -> None:
        """End the sweeps, and disconnect."""
        for (_, _, pid), (outbox, connection) in list(self._outboxes.items()):
            if pid == os.getpid():
                outbox.sweeper.stop()
                connection.close()


@contextmanager
def sweeping(
    list_outboxes: Callable[[str | None], list[Outbox]], profiles: Sequence[str], options: RunOptions
) -> Iterator[None]:
    """Implement `Worker.sweeping`. ``list_outboxes`` takes a profile, or None for that of the settings."""
    projects = [*(options.projects or ()), *(schedule.get("project") for schedule in options.schedules)]
    with ExitStack() as stack:
        for profile in profiles if len(profiles) > 1 else [None]:
            for outbox in list_outboxes(profile):
                stack.enter_context(outbox.serving(projects, burst=options.burst))
        yield


def _list_keys_in_use(fill: Fill) -> list[tuple[Shipment, list[str]]]:
    """Return this thread's latest shipments for a fill, oldest first, each with the keys of its jobs."""
    return _keys_in_use.setdefault(fill, {}).setdefault(threading.get_ident(), [])


def _take_keys(fill: Fill, jobs: Sequence[PendingJob]) -> list[str]:
    """Name jobs as each run of their filler does. A job that was rolled back does not count as an occurrence."""
    in_use = _list_keys_in_use(fill)
    while in_use and in_use[-1][0].is_open() is False:
        shipment, keys = in_use.pop()
        for key in () if shipment.is_committed else reversed(keys):
            fill.free_key(key)
    keys = [fill.take_key(vars(job)) for job in jobs]
    for job, key in zip(jobs, keys, strict=True):
        job.join_fill(key, fill.secret)
    return keys


def _has_django() -> bool:
    return "django.db" in sys.modules and uses_django()


def _import_django() -> Any:
    return _import_adapter("shampoo_queue.django.transactions")


def _find_django_store() -> Store | None:
    store: Store | None = _import_django().find_store() if _has_django() else None
    return store
