"""Wait at the queue for work that the worker has free places for, so that the dispatcher need not ask again.

The first job that comes is claimed with the very sign of it, where that is safe: see `Scout.want`.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from random import uniform

from shampoo_queue.client import Client
from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import Internal, NotDurable, ToolError, Unavailable
from shampoo_queue.operations.waiting import claiming_waiter, new_waiter, wait_and_claim
from shampoo_queue.worker.outage import Outage

log = logging.getLogger("shampoo_queue.worker")

WAIT_SECONDS = 600.0
LONGEST_REST = 2.0

Kinds = tuple[str, ...]
# What was waited for, the job that was claimed if one was, and an instant before its lease began.
Found = Callable[[Kinds, JobClaimResult | None, float], None]


class Scout(threading.Thread):
    """Sit in ``wait_for_work`` for the kinds that the dispatcher wants, and tell it when there may be some.

    A sign is exhausted once it has come, until the dispatcher has `taken` it and wants more. Signs in vain, for
    instance for work that others were quicker to claim, make it rest a little before it looks again.
    """

    def __init__(self, client: Client, found: Found, outage: Outage) -> None:
        super().__init__(name="shampoo-scout", daemon=True)
        self._client, self._found, self._outage = client, found, outage
        self._waiter = new_waiter()
        self._untaken = False  # whether a sign is on its way to the dispatcher
        self._sent_at = 0.0
        self._unheard: tuple[str, int, str] | None = None  # waiter, lease and request id of a claim without an answer
        self._condition = threading.Condition()
        self._wanted: Kinds = ()
        self._lease_seconds: int | None = None
        self._claims_for: int | None = None
        self._waiting: Kinds = ()
        self._rest = 0.0
        self._closed = False

    def want(self, kinds: Kinds, vain: int = 0, lease_seconds: int | None = None) -> None:
        """Wait for these kinds from now on; ``vain`` counts the signs since the last that led to a claim.

        With a lease, claim one job of these kinds as the sign comes: nobody else may claim for their places meanwhile.
        """
        with self._condition:
            self._rest = min(LONGEST_REST, 0.01 * 2.0 ** min(vain, 10)) * uniform(0.5, 1.0) if vain else 0.0
            if self._untaken or (kinds, lease_seconds) == (self._wanted, self._lease_seconds):
                return
            self._wanted, self._lease_seconds = kinds, lease_seconds
            called_back = self._waiting
            self._condition.notify()
        if called_back:
            self._call_back()

    def taken(self) -> None:
        """Take note that the dispatcher knows of the last sign, and of the claim that came with it."""
        self._untaken = False

    def close(self) -> None:
        with self._condition:
            self._closed = True
            self._wanted = ()
            called_back = self._waiting
            self._condition.notify()
        if called_back and not self._outage.lasting:
            self._call_back()

    def run(self) -> None:
        while kinds := self._next():
            claim: JobClaimResult | None = None
            try:
                found, claim = self._wait(kinds)
                self._outage.back()
                pause = 0.0
            except NotDurable as short:
                found, claim, pause = True, short.result, 0.0
            except (Unavailable, Internal) as error:
                found, pause = False, self._outage.gone(error)
            except ToolError:
                found, pause = True, LONGEST_REST  # the dispatcher will meet the same refusal, and decide
            except Exception:
                log.exception("waiting for work failed and goes on")
                found, pause = False, LONGEST_REST
            with self._condition:
                self._waiting = ()
                if found:
                    self._wanted, self._untaken = (), True
                elif pause and not self._closed:
                    self._condition.wait(pause)
            if found:
                self._found(kinds, claim, self._sent_at)

    def _wait(self, kinds: Kinds) -> tuple[bool, JobClaimResult | None]:
        """Wait for a sign; give whether it came, and the claim that was made with it."""
        if self._unheard and (found := self._ask_again(self._unheard)):
            return True, self._held_anew(found)
        seconds = WAIT_SECONDS * uniform(0.8, 1.0)
        if not self._claims_for:
            return self._client.wait_for_work(self._waiter, kinds, seconds), None
        waiting = wait_and_claim(
            self._client.caller, self._waiter, kinds, seconds, self._claims_for, self._note_sending
        )
        try:
            woken = self._client.execute(waiting)
        except Unavailable as error:
            if error.outcome_unknown and error.request_id:
                self._unheard = (self._waiter, self._claims_for, error.request_id)
            raise
        return (True, self._held_anew(woken)) if isinstance(woken, JobClaimResult) else (woken, None)

    def _ask_again(self, unheard: tuple[str, int, str]) -> JobClaimResult:
        """Ask again for a claim without an answer; where its sign still lies there, it claims now."""
        self._note_sending()
        self._unheard = None
        try:
            return self._client.recover_claim(*unheard)
        except (Unavailable, Internal):
            self._unheard = unheard
            raise

    def _held_anew(self, claim: JobClaimResult) -> JobClaimResult:
        """Let the lease of a claim that is told once more begin now: it began at an earlier sending."""
        if claim.replayed:
            self._sent_at = now()
            with suppress(NotDurable):  # it stands
                self._client.renew(claim)
        return claim

    def _note_sending(self) -> None:
        self._sent_at = now()

    def _next(self) -> Kinds:
        """Give the kinds to wait for, once there are some; none when it is over."""
        with self._condition:
            while not self._closed:
                if not self._wanted:
                    self._condition.wait()
                elif self._rest:
                    rest, self._rest = self._rest, 0.0
                    self._condition.wait(rest)
                else:
                    self._waiting, self._claims_for = self._wanted, self._lease_seconds
                    name = new_waiter()  # of each wait, so that no sign of the last one counts
                    self._waiter = claiming_waiter(name, self._waiting) if self._claims_for else name
                    return self._waiting
        return ()

    def _call_back(self) -> None:
        try:
            self._client.stop_waiting(self._waiter)
        except ToolError as error:
            self._outage.gone(error)
