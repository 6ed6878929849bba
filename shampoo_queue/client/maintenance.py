"""Prune beside other work: one process of all, now and then, and in so small parts that a live queue does not feel it.

A pass holds a lease of the profile, so that only one process prunes at a time; a lease expires by itself. What goes
wrong is logged once, and never ends what the maintenance runs beside.
"""

from __future__ import annotations

import asyncio
import logging
import random
import threading
import uuid
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from shampoo_queue.clock import now
from shampoo_queue.contract.errors import NotDurable, ShampooError
from shampoo_queue.operations.registry import Operator
from shampoo_queue.operations.retention import PruneOperations
from shampoo_queue.storage.commands import Operation, OperationCancelled, Sleep
from shampoo_queue.transport.durability import defer_not_durable

if TYPE_CHECKING:
    from shampoo_queue.client import AsyncShampoo, Shampoo

OPERATOR = "maintenance"
EVERY_SECONDS = 60.0
LEASE_SECONDS = 60.0
PASS_SECONDS = 20.0  # after which a pass ends, and the next one goes on
SHARE = 0.5  # of its time, at most, a pass waits for the server; the rest it leaves to others
LEAST_PAUSE_SECONDS = 0.005
LEAVE_SECONDS = 1.0

log = logging.getLogger("shampoo_queue.client.maintenance")


def _never() -> bool:
    return False


class Maintenance:
    """The maintenance of one profile by this process."""

    def __init__(self, profile: str) -> None:
        self._profile = profile
        self._name = uuid.uuid4().hex
        self._operations = PruneOperations(Operator(OPERATOR), profile)
        self._jobs, self._events = 0, 0  # that are gone, and of which no event tells so far
        self._said = ""

    def once(self, stopped: Callable[[], bool] = _never) -> Operation[None]:
        """Make one pass, unless somebody else is at it; ``stopped`` ends it early."""
        with suppress(NotDurable):  # what is gone is gone, and would go again
            yield from defer_not_durable(self._pass(stopped))

    def _pass(self, stopped: Callable[[], bool]) -> Operation[None]:
        if not (yield from self._operations.take_maintenance(self._name, LEASE_SECONDS)):
            return
        try:
            yield from self._prune(stopped, now() + PASS_SECONDS)
        except OperationCancelled:
            yield from self._end()
            raise
        yield from self._end()

    def failed(self, error: Exception) -> None:
        """Log what ended a pass, once for as long as it is of the same kind."""
        kind = type(error).__name__
        self._say(kind, str(error) if isinstance(error, ShampooError) else kind)

    def _end(self) -> Operation[None]:
        yield from self._operations.end_maintenance(self._name, self._jobs, self._events)
        self._jobs, self._events = 0, 0

    def _prune(self, stopped: Callable[[], bool], until: float) -> Operation[None]:
        broken = ""
        for batch in (self._jobs_batch, self._events_batch):
            more = True
            while more and not stopped() and now() < until:
                begun = now()
                more, why = yield from batch()
                broken = broken or why
                yield Sleep(max(LEAST_PAUSE_SECONDS, (now() - begun) * (1 - SHARE) / SHARE))
        self._say("broken" if broken else "", broken)

    def _jobs_batch(self) -> Operation[tuple[bool, str]]:
        page = yield from self._operations.jobs_to_prune()
        if page.upto > page.after:
            gone = yield from self._operations.prune_jobs(page)
            self._jobs += gone.jobs if gone else 0
        return page.more, page.broken

    def _events_batch(self) -> Operation[tuple[bool, str]]:
        page = yield from self._operations.events_to_trim()
        if (yield from self._operations.trim_history(page)):
            self._events += len(page.events)
        return page.more, page.broken

    def _say(self, kind: str, what: str) -> None:
        if kind and kind != self._said:
            log.warning("profile %s is not pruned: %s", self._profile, what)
        self._said = kind


# Beside asyncio ---------------------------------------------------------------------------------------------------


async def run_maintenance(profiles: Callable[[], Awaitable[Mapping[str, AsyncShampoo]]]) -> None:
    """Keep up every profile that there is, until cancelled."""
    kept: dict[str, Maintenance] = {}
    said = ""
    while True:
        await asyncio.sleep(_soon())
        try:
            found = await profiles()
            said = ""
        except Exception as error:
            if said != (said := type(error).__name__):
                log.warning("no profile is pruned: %s", error)
            continue
        for profile, queue in found.items():
            maintenance = kept.setdefault(profile, Maintenance(profile))
            try:
                await queue.execute(maintenance.once())
            except Exception as error:  # whatever it is, the doors go on
                maintenance.failed(error)


# Beside blocking code ----------------------------------------------------------------------------------------------


@contextmanager
def maintenance_thread(shampoo: Shampoo) -> Iterator[None]:
    """Keep up a profile from a thread of its own while something else runs."""
    stop = threading.Event()
    thread = threading.Thread(target=_tend_one, args=(shampoo, stop), name="maintenance", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(LEAVE_SECONDS)  # what waits for a server that is away is not waited for


def _tend_one(shampoo: Shampoo, stop: threading.Event) -> None:
    maintenance = Maintenance(shampoo.profile)
    while not stop.wait(_soon()):
        try:
            shampoo.execute(maintenance.once(stop.is_set))
        except Exception as error:  # whatever it is, the work goes on
            if not stop.is_set():
                maintenance.failed(error)


def _soon() -> float:
    """Give the seconds to the next pass, with jitter, so that processes that began together do not all ask together."""
    return EVERY_SECONDS * random.uniform(0.5, 1.0)
