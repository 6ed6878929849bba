"""Run a worker: claim, hand to handlers, send endings; in batches, from one thread that owns all the bookkeeping.

Other threads only post to the dispatcher's inbox: handlers their outcomes, the scout its signs, the watches their
losses, a signal its request to stop. A batch is what has gathered meanwhile; nothing waits for a batch to fill.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from queue import Empty, SimpleQueue

from shampoo_queue import systemd
from shampoo_queue.client import Shampoo
from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult, limit
from shampoo_queue.contract.errors import Internal, NotDurable, ToolError, Unavailable
from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT, JobOutcome
from shampoo_queue.worker.endings import Endings
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.held import Held, Leases
from shampoo_queue.worker.job import Lost
from shampoo_queue.worker.link import InProcess
from shampoo_queue.worker.observe import Hooks, Spans, Stats, Teller, log_failure, running
from shampoo_queue.worker.outage import Outage
from shampoo_queue.worker.outcome import Verdict, drained, ending, timed_out
from shampoo_queue.worker.places import Kind, Places
from shampoo_queue.worker.processes import ProcessSlots
from shampoo_queue.worker.scout import Kinds, Scout
from shampoo_queue.worker.slots import AsyncSlots, Slots, ThreadSlots
from shampoo_queue.worker.stopping import Step, Stop
from shampoo_queue.worker.watch import Deadlines, Renewals

log = logging.getLogger("shampoo_queue.worker")

TICK_SECONDS = 1.0
HUNG_SECONDS = 60.0  # without a turn of the dispatcher, which a call to a silent server may hold up for 45


@dataclass(frozen=True, slots=True)
class Options:
    """How one run of a worker goes about it; ``concurrency`` bounds all kinds together."""

    client_id: str
    holder: str | None = None
    concurrency: int | None = None
    burst: bool = False
    grace_seconds: float = 30.0


class Runtime:
    """One run of a worker. `start` it, then wait for ``over``."""

    def __init__(
        self,
        shampoo: Shampoo,
        handlers: Iterable[Handler],
        hooks: Hooks,
        options: Options,
        loop: asyncio.AbstractEventLoop | None,
        over: Callable[[], None],
    ) -> None:
        self.fatal: BaseException | None = None
        self._options, self._loop, self._tell_over = options, loop, over
        self._client = shampoo.client(options.client_id, holder=options.holder)
        self._inbox: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._spans, self._leases = Spans(), Leases()
        self._outage = Outage(lambda: self._inbox.put(self._try_again))
        self._teller = Teller(hooks)
        kinds = (
            Kind(handler, self._slots(handler), shampoo.client(options.client_id, holder=options.holder))
            for handler in handlers
        )
        self._places = Places(kinds, options.concurrency)
        self._endings = Endings(self._client, self._outage, self._spans, self._teller)
        self._over: deque[tuple[Held, Verdict]] = deque()  # handlers that have ended
        self._over_posted = False  # whether the inbox leads there
        self._claim_at = -inf
        self._unheard: deque[tuple[Unavailable, Kind, float]] = deque()  # claims without an answer, and when they left
        # Whoever asks again does so for a while, and must have ended before the server has forgotten.
        self._heard_within = limit("replay_library") / 1000 - shampoo.retry_seconds - 1
        self._stop = Stop(options.grace_seconds)
        self._turned_at = now()
        self._ready = self._warm = False
        self._scouted: deque[tuple[Held, Kind]] = deque()  # begun by the scout, and not counted yet
        self._scout = Scout(self._client, self._work_found, self._outage)
        self._renewals = Renewals(self._leases, self._client.renew_many, self.lose, self._outage)
        self._deadlines = Deadlines(self._leases, self.lose, self._time_out, self._beat)
        self._dispatcher = threading.Thread(target=self._run, name="shampoo-dispatcher", daemon=True)
        self._beat_seconds = systemd.watchdog_seconds()

    def _slots(self, handler: Handler) -> Slots:
        match handler.runs_in:
            case "thread":
                return ThreadSlots(handler, self._post_over, self._spans)
            case "process":
                return ProcessSlots(handler, self._post_over, self._spans, self.check)
            case _:
                assert self._loop is not None
                return AsyncSlots(handler, self._post_over, self._spans, self._loop)

    # From any thread -----------------------------------------------------------------------------------------

    def start(self) -> None:
        for thread in (self._teller, self._scout, self._renewals, self._deadlines, self._dispatcher):
            thread.start()

    def stop(self, at_once: bool = False) -> None:
        """Stop after the grace time, or at once. Fit to be called from a signal's handler: nothing here blocks."""
        self._stop.ask(at_once)
        self._inbox.put(_nothing)

    def stats(self) -> Stats:
        """Take a picture of what goes on."""
        state = "stopping" if self._stop.asked else "reconnecting" if self._outage.lasting else "working"
        slots = {name: kind.handler.concurrency for name, kind in self._places.kinds.items()}
        at_work = tuple(map(running, list(self._places.running)))
        return Stats(state, slots, at_work, **self._endings.counts)

    def check(self, held: Held) -> None:
        """Ask the queue whether a job is still ours, and renew it; raise `Lost`, or `Unavailable` without an answer."""
        if held.told or not held.open:
            raise Lost(held.why or "the job has ended")
        sent_at = now()
        try:
            with suppress(NotDurable):  # it stands
                self._client.renew(held.claim)
        except (Unavailable, Internal):
            raise
        except ToolError as error:
            self.lose(held, error.message)
        else:
            held.extend(sent_at)
        if held.told:
            raise Lost(held.why)

    def lose(self, held: Held, why: str) -> None:
        """Take a job for lost, unless it has come to an ending: tell its handler to stop."""
        if held.lose(why):
            self._leases.discard(held)
            self._interrupt(held)
            self._inbox.put(partial(self._endings.note_lost, held, why))

    def _time_out(self, held: Held) -> None:
        limit = held.handler.time_limit
        assert limit is not None
        verdict = timed_out(limit)
        if held.settle():
            held.tell(verdict.reason)
            self._interrupt(held)
            self._inbox.put(partial(self._settled, held, verdict))

    def _interrupt(self, held: Held) -> None:
        self._places.kinds[held.handler.kind].slots.interrupt(held)

    def _work_found(self, kinds: Kinds, claim: JobClaimResult | None, sent_at: float) -> None:
        """Take a sign from the scout. A job that came with it begins at once, in the scout's thread."""
        self._take_sign(kinds, claim, sent_at)
        self._inbox.put(self._scout.taken)

    def _take_sign(self, kinds: Kinds, claim: JobClaimResult | None, sent_at: float) -> None:
        if claim is None:
            self._inbox.put(partial(self._places.work_seen, kinds))
            return
        kind = self._places.kinds[claim.kind]
        held = Held(claim, kind.handler, sent_at, self._deadlines.notice)
        if not self._warm or self._too_late(held, kind):
            self._inbox.put(partial(self._take_scouted, kind, claim, sent_at))
            return
        self._show(held, kind)
        self._scouted.append((held, kind))  # before its handler can end
        self._leases.add(held)
        kind.slots.start([held])
        self._watch([held])
        self._inbox.put(self._count_scouted)

    def _post_over(self, held: Held, verdict: Verdict) -> None:
        self._over.append((held, verdict))
        if not self._over_posted:
            self._over_posted = True
            self._inbox.put(self._handlers_over)

    def _beat(self) -> float:
        """Tell the service manager that the worker lives, as long as its dispatcher does; give the next instant."""
        if self._beat_seconds is None:
            return inf
        if now() - self._turned_at < HUNG_SECONDS:
            systemd.notify("WATCHDOG=1")
        return now() + self._beat_seconds

    # The dispatcher ------------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while True:
                self._turned_at = now()
                self._claim()
                self._endings.send()
                self._look_out()
                self._tend_stop()
                if self._done():
                    return
                self._listen()
        except BaseException as error:
            self._die(error)
        finally:
            self._finish()

    def _die(self, error: BaseException) -> None:
        """Leave after a defect, or because the queue will never take us; what runs is told, its leases expire."""
        self.fatal = error
        if not isinstance(error, ToolError):
            log.exception("the dispatcher failed")
        self._stop.ask(at_once=True)
        for held in list(self._places.running):
            held.tell("the worker failed")
            self._interrupt(held)

    def _finish(self) -> None:
        self._take_posted()
        for held in list(self._places.running):
            self._leases.discard(held)
        self._scout.close()
        for kind in self._places.kinds.values():
            kind.slots.close()
        for thread in (self._renewals, self._deadlines):
            thread.close()
            thread.join(TICK_SECONDS)
        self._scout.join(TICK_SECONDS)
        self._endings.note_unsent()
        self._teller.close()
        self._tell_over()

    def _listen(self) -> None:
        """Take what was posted; wait for it as long as there is nothing else to do."""
        with suppress(Empty):
            self._inbox.get(timeout=self._idle_seconds())()
            self._take_posted()

    def _take_posted(self) -> None:
        with suppress(Empty):
            while True:
                self._inbox.get_nowait()()

    def _idle_seconds(self) -> float:
        """Tell how long nothing is to be done."""
        if self._options.burst and not self._places.running and not self._outage.lasting:
            return 0.0
        following = min(now() + TICK_SECONDS, self._stop.next_at())
        if self._endings:
            following = min(following, self._endings.send_at)
        if not self._stop.asked and self._places.anything_to_claim():
            following = min(following, self._claim_at)
        return max(0.0, following - now())

    # Claims --------------------------------------------------------------------------------------------------

    def _claim(self) -> None:
        """Claim for every kind that has free places and may have work; endings travel with the claims."""
        self._claim_unheard()
        for kind in self._places.to_claim():
            if self._stop.asked or now() < self._claim_at:
                return
            self._claim_kind(kind, self._places.free(kind))

    def _look_out(self) -> None:
        """Let the scout wait for kinds that have free places and no work."""
        if not self._stop.asked and now() >= self._claim_at:
            wanted = self._places.wanted()
            lease = None if self._options.burst else self._places.scouted_under(wanted)
            self._scout.want(wanted, self._places.vain, lease)

    def _claim_kind(self, kind: Kind, free: int) -> None:
        sent_at, handler = now(), kind.handler
        try:
            count = min(free, MAX_JOBS_PER_SCRIPT)
            claims = self._endings.send_and_claim(count, handler) if self._endings else None
            if claims is None:
                claims = kind.client.claim_many(count, kind=handler.kind, lease_seconds=handler.lease_seconds)
        except (Unavailable, Internal) as error:
            if isinstance(error, Unavailable) and error.outcome_unknown:
                self._unheard.append((error, kind, sent_at))
            self._claim_at = now() + self._outage.gone(error)
            return
        self._outage.back()
        self._places.claimed(kind, count, claims)
        self._say_ready()
        if claims:
            self._warm_up(claims[0])
            self._begin(kind, claims, sent_at)

    def _claim_unheard(self) -> None:
        """Ask again for claims whose answer never came: their jobs would lie idle until the leases expire."""
        while self._unheard and now() >= self._claim_at:
            error, kind, sent_at = self._unheard[0]
            if now() < sent_at + self._heard_within:
                again_at = now()  # the first sending may not have come to the server: then this one claims
                try:
                    for claim in kind.client.recover_claims(error):
                        self._begin(kind, [claim], sent_at if claim.replayed else again_at)
                except Unavailable as still:
                    self._claim_at = now() + self._outage.gone(still)
                    return
                except ToolError as refusal:  # the next claim meets it too, if it is more than this call's
                    log.warning("claims without an answer are left to their leases: %s", refusal.message)
            self._unheard.popleft()

    def _take_scouted(self, kind: Kind, claim: JobClaimResult, sent_at: float) -> None:
        self._places.won(kind, claim)
        self._warm_up(claim)
        self._begin(kind, [claim], sent_at)

    def _warm_up(self, claim: JobClaimResult) -> None:
        """Renew the very first claim at once: its script is loaded before handlers compete for the processor."""
        if not self._warm:
            self._warm = True
            with suppress(ToolError):
                self._client.renew(claim)

    def _begin(self, kind: Kind, claims: Sequence[JobClaimResult], sent_at: float) -> None:
        """Hand claims to the handler; those that came too late are given back."""
        batch = []
        for claim in claims:
            held = Held(claim, kind.handler, sent_at, self._deadlines.notice)
            if self._too_late(held, kind):
                held.settle()
                self._endings.add(held, drained(claim) if self._stop.asked else JobOutcome(claim, "released"))
                continue
            self._show(held, kind)
            self._places.take(held, kind)
            batch.append(held)
        if batch:
            self._leases.add(*batch)
            # First, for starting many threads may take longer than a short lease lasts.
            self._watch(batch)
            kind.slots.start(batch)

    def _too_late(self, held: Held, kind: Kind) -> bool:
        """Tell whether a claim came too late: for the stop, for its lease or for its place."""
        return self._stop.asked or held.deadline <= now() or self._places.free(kind) <= 0

    def _show(self, held: Held, kind: Kind) -> None:
        held.bind(InProcess(held, kind.client, self.check))
        self._spans.begin(held)
        self._teller.claimed(held)

    def _watch(self, batch: Sequence[Held]) -> None:
        self._renewals.expect(batch)
        self._deadlines.notice(min(held.deadline for held in batch))

    def _count_scouted(self) -> None:
        """Take note of what the scout has begun."""
        while self._scouted:
            held, kind = self._scouted.popleft()
            self._places.take(held, kind)
            self._places.won(kind, held.claim)

    def _say_ready(self) -> None:
        if not self._ready:
            self._ready = True
            systemd.notify("READY=1")

    # Endings -------------------------------------------------------------------------------------------------

    def _handlers_over(self) -> None:
        """Free the places; what a handler came to counts unless the job was lost or ended before."""
        self._over_posted = False  # first: whoever comes too late for this look posts again
        self._count_scouted()
        while self._over:
            held, verdict = self._over.popleft()
            if self._places.give_back(held) and held.settle():
                self._settled(held, verdict)

    def _settled(self, held: Held, verdict: Verdict) -> None:
        self._leases.discard(held)
        if held.draining and verdict.way == "raised":
            self._endings.add(held, drained(held.claim))
            return
        if verdict.way in ("raised", "fail"):
            log_failure(held, verdict)
        self._endings.add(held, ending(held.claim, held.handler, verdict))

    # The end -------------------------------------------------------------------------------------------------

    def _done(self) -> bool:
        if self._places.running:
            return False
        if self._stop.asked:
            return self._stop.over(bool(self._endings or self._unheard), self._outage.lasting)
        return self._options.burst and not self._endings and self._places.exhausted()

    def _tend_stop(self) -> None:
        """Begin to stop when asked; interrupt what runs when the grace time is over, and then give up on it."""
        match self._stop.step():
            case Step.BEGIN:
                systemd.notify("STOPPING=1")
                self._scout.close()
                self._scout.join(TICK_SECONDS)
                self._take_posted()  # what it may have claimed until then
            case Step.INTERRUPT:
                for held in self._places.running:
                    held.draining = True
                    held.tell("the worker stops")
                    self._interrupt(held)
            case Step.ABANDON:
                self._abandon()

    def _try_again(self) -> None:
        """Wait no longer: some thread has had an answer."""
        self._claim_at = self._endings.send_at = -inf

    def _abandon(self) -> None:
        """Give back the jobs whose handlers do not end, and send what can be sent."""
        for held in list(self._places.running):
            self._places.give_back(held)
            self._endings.note_abandoned(held)
            if held.settle():
                self._leases.discard(held)
                self._endings.add(held, drained(held.claim))
        self._endings.send()


def _nothing() -> None:
    """Wake the dispatcher."""
