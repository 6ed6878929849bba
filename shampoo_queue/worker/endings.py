"""Send what became of jobs to the queue, until it knows or their leases are over; and tell everybody else."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence
from math import inf
from typing import Any

from shampoo_queue.client import Client
from shampoo_queue.clock import now
from shampoo_queue.contract import JobClaimResult, JobCompleteResult, JobReleaseResult
from shampoo_queue.contract.errors import (
    Internal,
    JobAlreadyTerminal,
    JobNotClaimed,
    JobNotFound,
    LeaseExpired,
    NotDurable,
    ToolError,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.operations.batches import JobOutcome
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.held import Held
from shampoo_queue.worker.observe import LOST, Spans, Teller, log_end
from shampoo_queue.worker.outage import Outage

log = logging.getLogger("shampoo_queue.worker")

# What says that the job is not ours, whatever came between.
NOT_OURS = (JobNotFound, JobNotClaimed, JobAlreadyTerminal, LeaseExpired)

MOST_BEFORE_A_CLAIM = 100
COUNTED = ("completed", "failed", "released", LOST, "abandoned", "unsent")  # as `Stats` calls them

Answer = JobCompleteResult | JobReleaseResult | ToolError
Unsent = tuple[Held, JobOutcome]


class Endings:
    """The endings that the queue does not know yet. Only the dispatcher's thread comes here."""

    def __init__(self, client: Client, outage: Outage, spans: Spans, teller: Teller) -> None:
        self._client, self._outage, self._spans, self._teller = client, outage, spans, teller
        self._unsent: deque[Unsent] = deque()
        self.counts: dict[str, Any] = dict.fromkeys(COUNTED, 0)
        self.send_at = -inf

    def __len__(self) -> int:
        return len(self._unsent)

    def add(self, held: Held, ending: JobOutcome) -> None:
        self._unsent.append((held, ending))

    def send(self) -> None:
        """Send all in one batch. Raises `ToolError` when the queue refuses the caller altogether."""
        if batch := self._sendable(len(self._unsent)):
            try:
                answers = self._client.finish_many([ending for _, ending in batch])
            except (Unavailable, Internal) as error:
                answers = [error] * len(batch)
            self._take_all(batch, answers)

    def send_and_claim(self, count: int, handler: Handler) -> Sequence[JobClaimResult] | None:
        """Send as many as go before a claim, and claim in the same round trip; None when there is nothing to send.

        Raises `Unavailable` or `Internal` when nobody knows what was claimed, and otherwise as `send`.
        """
        batch = self._sendable(MOST_BEFORE_A_CLAIM)
        if not batch:
            return None
        claims: Sequence[JobClaimResult] = ()
        try:
            answers, claims = self._client.finish_and_claim(
                [ending for _, ending in batch], count, kind=handler.kind, lease_seconds=handler.lease_seconds
            )
        except (Unavailable, Internal) as error:
            answers = [error] * len(batch)
        self._take_all(batch, answers)
        last = answers[-1]  # which travelled with the claims
        if not claims and isinstance(last, ToolError) and _unanswered(last):
            raise last
        return claims

    def _sendable(self, most: int) -> list[Unsent]:
        """Take the first that are to be sent now; nothing of a handler's whose lease may be over."""
        batch: list[Unsent] = []
        instant = now()
        if instant < self.send_at:
            return batch
        while self._unsent and len(batch) < most:
            held, ending = self._unsent.popleft()
            if held.job and held.deadline <= instant:
                self.note_lost(held, "the lease ran out before the ending could be sent")
            else:
                batch.append((held, ending))
        return batch

    def _take_all(self, batch: Sequence[Unsent], answers: Sequence[Answer]) -> None:
        for (held, ending), answer in zip(batch, answers, strict=True):
            if isinstance(answer, ToolError):
                self._take_error(held, ending, answer)
            else:
                self._outage.back()
                self._note_end(held, ending)

    def _take_error(self, held: Held, ending: JobOutcome, answer: ToolError) -> None:
        match answer:
            case NotDurable():
                log.warning("the ending of job %s stands, and %s", held.claim.job_id, answer.message)
                self._note_end(held, ending)
            case Unavailable() | Internal():
                held.unknown = held.unknown or answer.outcome_unknown
                self.send_at = now() + self._outage.gone(answer)
                self._unsent.append((held, ending))
            case JobNotClaimed() | LeaseExpired() if held.unknown and ending.outcome == "released":
                self._note_end(held, ending)  # by the call whose answer never came
            case _:
                if held.job:  # else no handler has seen it
                    self.note_lost(held, answer.message)
                if isinstance(answer, Unauthenticated):
                    raise answer
                if not isinstance(answer, NOT_OURS):
                    log.error("the ending of job %s was refused: %s", held.claim.job_id, answer.message)

    def _note_end(self, held: Held, ending: JobOutcome) -> None:
        if held.job is None:
            return
        seconds = held.seconds
        self.counts[ending.outcome] += 1
        log_end(held, ending.outcome, seconds)
        self._spans.end(held, ending.outcome)
        self._teller.done(held, ending, seconds)

    def note_lost(self, held: Held, why: str) -> None:
        """Tell that a job is lost."""
        self.counts[LOST] += 1
        log_end(held, LOST, held.seconds, logging.WARNING, why)
        self._spans.end(held, LOST)
        self._teller.lost(held)

    def note_unsent(self) -> None:
        """Tell that what is left cannot be sent any more."""
        if self._unsent:
            self.counts["unsent"] = len(self._unsent)
            log.error("the queue could not be told of %d jobs; their leases expire", len(self._unsent))

    def note_abandoned(self, held: Held) -> None:
        """Tell that a handler is left behind."""
        self.counts["abandoned"] += 1
        log.error("the handler of job %s does not end and is left behind", held.claim.job_id)


def _unanswered(answer: Answer) -> bool:
    """Tell whether nobody knows what became of an ending."""
    return isinstance(answer, Unavailable | Internal) and not isinstance(answer, NotDurable)
