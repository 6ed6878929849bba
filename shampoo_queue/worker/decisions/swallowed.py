"""Let a `Fail`, `Release` or `Defer` decide a job's outcome even if a broad ``except`` has swallowed it.

Decisions are ordinary exceptions, so that a rollback in ``except Exception`` runs for them. Each job therefore keeps
the decisions that it creates. When its handler ends, any that was raised, and not caught by name, is raised again.
"""

import sys
from collections.abc import Callable, Sequence
from functools import cache
from typing import NamedTuple

from shampoo_queue.util.safe_logger import SafeLogger
from shampoo_queue.worker.decisions import strays
from shampoo_queue.worker.decisions.except_clauses import Catch, classify_catch
from shampoo_queue.worker.decisions.exceptions import (
    DEFER_SECONDS,
    Decision,
    choose_decision,
    find_decision,
    flatten_group,
    list_causes,
    record_decision,
    stray_decisions,
)
from shampoo_queue.worker.decisions.tasks import Link, trace_route

# A job that catches decisions in a loop must not keep them all, because each holds the frames of its traceback.
MAX_DECISIONS = 1000

log = SafeLogger("shampoo_queue.worker")


class _Created(NamedTuple):
    decision: Decision
    route: list[Link]

    def classify(self) -> Catch | None:
        """Return what has caught the decision, or None if it was never raised."""
        if self.decision.__traceback__ is None:
            return None
        return classify_catch(self.decision, Decision, self.route)


class DecisionScope(list[_Created]):
    """A block that ends by raising the decision made in it, even one that was swallowed or is inside a group.

    It holds the decisions that were created in the block, oldest first.
    """

    __slots__ = ("_token",)

    def __enter__(self) -> None:
        self._token = record_decision.set(self.record)

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        record_decision.reset(self._token)
        self.raise_verdict(error, record_decision.get(), depth=2)

    def raise_verdict(
        self, error: BaseException | None, record_outside: Callable[[Decision], None] | None = None, depth: int = 1
    ) -> None:
        """Raise the decision that takes the place of a return value or of ``error``, if there is one.

        ``depth`` is how far up the stack the block's frame is.
        """
        if stray_decisions:
            self.extend(_Created(each, []) for each in strays.take_caught_under(sys._getframe(depth)))  # noqa: SLF001
        if error is None and not self:
            return
        if not isinstance(error, Exception | BaseExceptionGroup | None):  # such as a cancellation or Ctrl-C
            self.clear()
            return
        verdict = self._take_verdict(error)
        if verdict is None:
            return
        if record_outside:
            record_outside(verdict)
        if verdict is not error:
            context = verdict.__context__
            try:
                raise verdict
            finally:
                object.__setattr__(verdict, "__context__", context)  # the `raise` has replaced it with ``error``
                del verdict  # its traceback refers to this frame, a cycle that would keep the handler's locals alive

    def record(self, decision: Decision) -> None:
        """Keep a new decision. At the limit, the older half is reduced to the one that would decide."""
        if len(self) >= MAX_DECISIONS:
            older = slice(MAX_DECISIONS // 2)
            swallowed = [each.decision for each in self[older] if each.classify() is Catch.BROADLY]
            self[older] = [_Created(choose_decision(swallowed), [])] if swallowed else []
        self.append(_Created(decision, trace_route()))

    def _take_verdict(self, error: BaseException | None) -> Decision | None:
        """Return the decision that counts, if any, and forget the others.

        A swallowed decision outranks an ordinary error, which going on may have caused. It also outranks a decision
        that was raised in its place, as by ``except Exception: raise Fail(...)``.
        """
        leaving = list(flatten_group(error)) if error is not None else []
        swallowed = self._take_swallowed(leaving)
        raised = find_decision(error) if error is not None else None
        if not swallowed:
            return raised
        candidates = [*swallowed, raised] if raised is not None else swallowed
        originals = [each for each in candidates if not any(_is_among(old, swallowed) for old in list_causes(each))]
        verdict = choose_decision(originals or candidates)
        if verdict is not raised:
            _revive(verdict)
        return verdict

    def _take_swallowed(self, leaving: list[BaseException]) -> list[Decision]:
        catches = [(each.decision, each.classify()) for each in self if not _is_among(each.decision, leaving)]
        self.clear()
        # A loop over `asyncio.as_completed` or the like ends at its first exception, and never sees the other tasks'.
        # So catching that by name also cancels theirs, if they are of its class.
        named = {type(decision) for decision, catch in catches if catch is Catch.BY_NAME}
        return [
            decision
            for decision, catch in catches
            if catch is Catch.BROADLY or (catch is Catch.UNKNOWN and type(decision) not in named)
        ]


def _is_among(error: BaseException, others: Sequence[BaseException]) -> bool:
    return any(error is other for other in others)  # not `in`, because a subclass may define equality


def _revive(decision: Decision) -> None:
    """Prepare a swallowed decision for being raised again."""
    last = decision.__traceback__
    assert last is not None
    _warn_of_swallowing(type(decision).__name__, last.tb_frame.f_code.co_filename, last.tb_lineno)
    # The code after the `except` runs on every attempt, and nothing limits the number of deferrals.
    if decision.action == "defer" and not decision.delay_seconds:
        object.__setattr__(decision, "delay_seconds", DEFER_SECONDS)  # this also works for a frozen dataclass


@cache  # so that it warns once for each place
def _warn_of_swallowing(name: str, path: str, line: int) -> None:
    log.warning(
        "%s from %s:%s was swallowed, and still decides its job's outcome; to cancel it, catch it by name, "
        "with 'except %s' in the thread or task that raises it",
        name,
        path,
        line,
        name,
    )
