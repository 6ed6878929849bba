"""See a profile as an operator: its status, its jobs and lanes page by page, who holds what, and why nothing moves.

Nothing here writes, everything is seen, and every look is bounded whatever the queue's size.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from shampoo_queue import clock
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations import seen
from shampoo_queue.operations.operating import Operating
from shampoo_queue.operations.queries import REASONS, SightOperations, _cursor, _filter, _known, _link, _most
from shampoo_queue.operations.registry import _name
from shampoo_queue.operations.seen import CLAIM_REASONS, ClaimExplained, Explained, Holders, Page, Shown, Status
from shampoo_queue.operations.stats import Stock
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash, decode_int, decode_text, decode_timestamp
from shampoo_queue.storage.commands import Command, Operation, ScriptCall

JOB_REASONS = {
    **REASONS,
    "principal_drained": "Every live principal that covers its project is drained; an operator can resume one.",
}
"""What `SeeOperations.explain` can answer, each with its sentence."""

LANE_STATES = ("open", "in_progress", "done", "failed", "cancelled")
_LANE = (
    *("lane_id", "quorum_id", "project", "state", "review_state", "merge_state", "assignee", "task_id"),
    *("result_commit", "created_at", "changed_at"),
)
_PAGE_SECONDS = 1.0  # after which a page is given as it is
_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 604_800}


class SeeOperations(Operating):
    """The operators' looks. All raise `Unavailable`, and `InvalidArgument` for an argument of a wrong form."""

    def _see(self, script: str, *arguments: str) -> Operation[Any]:
        """Run a script that only reads, in the operator's name."""
        return (yield ScriptCall(script, (self._operator.operator, "", "", "", "", "", *arguments)))

    # Jobs ----------------------------------------------------------------------------------------------------

    def jobs(
        self,
        *,
        status: str | None = None,
        kind: str | None = None,
        project: str | None = None,
        lane_id: str | None = None,
        owner: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
    ) -> Operation[Page]:
        """Give one page of jobs, newest change first; of a lane, newest creation first.

        ``status`` is one of queued, delayed, claimed, expired, exhausted, completed, failed, damaged.
        ``project=""`` asks for untagged jobs; of the other filters an empty text is refused. ``limit`` is clamped to
        1..100. A page may be short before the end: go on until ``cursor`` is empty. A job that moves while pages are
        read comes to the front.
        """
        _not_empty(kind=kind, lane_id=lane_id, owner=owner)
        page = yield from SightOperations(self._operator).job_list(
            status=status, kind=kind, project=project, lane_id=lane_id, owner=owner, limit=limit, cursor=cursor
        )
        return Page(tuple(page["jobs"]), page["cursor"], page["now"])

    def look(self, job_id: str) -> Operation[dict[str, Any]]:
        """Give one job as `jobs` lists it: ``status`` is how it stands now, ``state`` what is stored.

        Raises `JobNotFound`.
        """
        found = yield from SightOperations(self._operator).job_look(job_id, payload_bytes=0)
        job: Shown = found["job"]
        return job

    def explain(self, job_id: str) -> Operation[Explained]:
        """Tell whether a job can be claimed now and, if not, the one reason why not and what would change that.

        Whoever could claim it is looked for among the 1,000 principals that were registered first. Raises
        `JobNotFound`.
        """
        *told, partial, besides = yield from self._see("job_explain", "operator", _known(job_id), "more")
        now, reason, until, since, before, most, attempts, kind, project, owner, holder, claimer = map(
            decode_text, told
        )
        return Explained(
            job_id=job_id,
            claimable=reason == "claimable",
            reason=reason,
            message=JOB_REASONS[reason],
            until=decode_timestamp(until),
            since=decode_timestamp(since),
            besides=tuple(map(decode_text, besides)),
            before=decode_int(before),
            kind=kind,
            kind_limit=decode_int(most) if most else None,
            project=project,
            attempts=decode_int(attempts),
            attempts_max=limit("attempts"),
            owner=owner,
            holder=holder,
            claimable_by=claimer,
            partial=bool(partial),
            now=decode_timestamp(now),
        )

    def explain_claim(
        self, client_id: str, kind: str | None = None, holder: str | None = None
    ) -> Operation[ClaimExplained]:
        """Tell what a claim of a principal would give now and, if nothing, why: one word of `CLAIM_REASONS`.

        ``kind`` is that of the claim, None for any; ``holder`` the process that would claim, where one may be drained.
        Neither may be empty.
        """
        _not_empty(kind=kind)
        name = _name("client_id", client_id)
        process = "" if holder is None else _name("holder", holder)
        asked = (name, process, "", "", "", "", _filter("kind", kind))
        reply = further = yield ScriptCall("claim_explain", asked)
        while decode_text(further[1]) != "claimable" and further[11]:  # as the claim itself goes on
            further = yield ScriptCall("claim_explain", (*asked, further[11]))
        if decode_text(further[1]) == "claimable":
            reply = further
        now, reason, until, job_id, partial, due, later, exhausted, damaged = map(decode_text, reply[:9])
        if reason == "nothing_queued" and kind is None and reply[10] and (yield from self._something_counted()):
            reason = "unindexed"  # a star covers all that is counted
        return ClaimExplained(
            client_id=name,
            kind=kind,
            holder=process,
            claimable=reason == "claimable",
            reason=reason,
            message=CLAIM_REASONS[reason],
            until=decode_timestamp(until),
            job_id=job_id,
            due=decode_int(due),
            later=decode_int(later),
            exhausted=decode_int(exhausted),
            damaged=decode_int(damaged),
            pairs=tuple(map(seen.pair_row, reply[9])),
            partial=bool(partial),
            now=decode_timestamp(now),
        )

    def _something_counted(self) -> Operation[bool]:
        """Tell whether the counters know of a job without an outcome, as far as one reading of them shows."""
        _, page = yield Command(("HSCAN", keys.build_key(self._profile, "backlog"), "0", "COUNT", "1000"))
        return any(name.startswith("jobs:") and decode_int(count) for name, count in decode_hash(page).items())

    def who(self) -> Operation[Holders]:
        """Tell who holds claims: at most 1,800 claims are looked at, and ``more`` tells that there are others."""
        now, more, rows = yield from self._see("holders_list", "operator")
        holders = sorted(map(seen.holder_row, rows), key=lambda row: (-row["claimed"], row["client_id"], row["holder"]))
        return Holders(tuple(holders), bool(more), decode_timestamp(decode_text(now)))

    # Lanes and history ---------------------------------------------------------------------------------------

    def lanes(
        self,
        *,
        state: str | None = None,
        project: str | None = None,
        quorum_id: str | None = None,
        assignee: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
    ) -> Operation[Page]:
        """Give one page of lanes, newest creation first: the facts that ``lane_list`` shows.

        ``project=""`` asks for untagged lanes; of the other filters an empty text is refused. ``limit`` is clamped to
        1..100. Go on until ``cursor`` is empty.
        """
        _not_empty(quorum_id=quorum_id, assignee=assignee)
        if state is not None and state not in LANE_STATES:
            raise InvalidArgument(f"state must be {', '.join(LANE_STATES[:-1])} or {LANE_STATES[-1]}")
        filters = (
            *(state or "", "" if project is None else "project", _filter("project", project)),
            *(_link(quorum_id), _filter("assignee", assignee)),
        )
        most, before, until = _most("limit", limit, 100), _cursor(cursor), clock.now() + _PAGE_SECONDS
        lanes: list[Shown] = []
        while True:
            reply = yield from self._see("lanes_page", before, str(most - len(lanes)), *filters)
            before = decode_text(reply[1])
            lanes += map(_lane, reply[2])
            if not before or len(lanes) == most or clock.now() >= until:
                return Page(tuple(lanes), before, decode_timestamp(decode_text(reply[0])))

    def event_before(self, since: str) -> Operation[str]:
        """Give the id of the last event before an instant, for ``history(after=…)``; "0" when there is none.

        ``since`` is a length before the server's present (``90s``, ``15m``, ``2h``, ``7d``), an instant in ISO-8601,
        UTC where it names no zone, or ``0`` for the beginning of time. Raises `InvalidArgument` for any other text.
        """
        reply = yield from self._see("history_since", *_instant(since))
        return decode_text(reply[1])

    def has_begun(self) -> Operation[bool]:
        """Tell whether anything ever happened in the profile: one that nobody has used is as good as none."""
        return bool((yield Command(("HEXISTS", keys.build_key(self._profile, "profile"), "seq"))))

    # The whole ------------------------------------------------------------------------------------------------

    def status(self, *, thorough: bool = True) -> Operation[Status]:
        """Tell how the profile and its server stand.

        It counts up to 20,000 pairs of project and kind, 500 in one run of a script; with ``thorough=False``, for who
        looks every second, 1,000.
        """
        return (yield from Stock(self._operator, self._profile).status(thorough))


# Reading and checking -------------------------------------------------------------------------------------------


def _lane(row: Sequence[Any]) -> Shown:
    facts = dict(zip(_LANE, map(decode_text, row[1:]), strict=True))
    return {
        **facts,
        "created_at": decode_timestamp(facts["created_at"]),
        "changed_at": decode_timestamp(facts["changed_at"]),
    }


def _not_empty(**filters: Any) -> None:
    """Refuse an empty text, which an unset variable gives: it must never widen what is asked for."""
    for name, value in filters.items():
        if value == "":
            raise InvalidArgument(f"{name} must not be empty; omit it to leave it open")


def _instant(since: Any) -> tuple[str, str]:
    """Read a length before the present or an instant, in milliseconds."""
    if since == "0":
        return "at", "0"
    if isinstance(since, str):
        if length := re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]{1,3})?)(ms|s|m|h|d|w)", since):
            return "ago", str(round(float(length[1]) * _UNITS[length[2]] * 1000))
        try:
            instant = datetime.fromisoformat(since)
            at = instant if instant.tzinfo else instant.replace(tzinfo=UTC)
            return "at", str(max(0, round(at.timestamp() * 1000)))
        except (ValueError, OverflowError):
            pass
    raise InvalidArgument("since must be a length such as 90s, 15m, 2h or 7d, or an instant such as 2027-01-31T09:00Z")
