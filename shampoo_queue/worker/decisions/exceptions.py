"""The exceptions that end a run: a handler's decisions, and the worker's `Lost` and `Suspended`."""

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Any, ClassVar, Literal, Self

from shampoo_queue.contract import AttemptError, limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.option_types import Duration, to_seconds
from shampoo_queue.operations.calls.arguments import encode_job_options, is_number

MAX_DELAY = limit("delay")  # seconds
SHUTDOWN_REASON = "drained"  # stored in the history of a job that a shutdown defers
# The pause of a deferred job that would otherwise come straight back, and so loop at full speed.
DEFER_SECONDS = 1.0
MAX_STRAYS = 100  # each holds the frames of its traceback, and some never reach a job

# While a handler runs, this is told of each new `Decision`; see `shampoo_queue.worker.decisions.swallowed`.
record_decision: ContextVar[Callable[[Decision], None] | None] = ContextVar("record_decision", default=None)
# The decisions that were created in threads without a job, by `id` and oldest first.
stray_decisions: OrderedDict[int, Decision] = OrderedDict()


class Decision(Exception):
    """The base class of `Fail`, `Release` and `Defer`, with which a handler chooses its job's outcome.

    Once raised, a decision counts even if ``except Exception`` or ``gather(return_exceptions=True)`` swallows it. The
    code then goes on, but the decision outranks the handler's return value and its later errors, and the worker logs a
    warning. A swallowed `Defer` without a delay waits one second.

    Only catching a decision by name cancels it, as ``except Release``, ``except* Release`` and ``suppress(Release)``
    do, unless the clause always re-raises it. This also applies to middleware.

    The worker tracks the decisions that are created in the job's thread, in its asyncio tasks and in
    ``asyncio.to_thread``. It also tracks those that a plain handler catches from another thread, as with
    ``future.result()``. Any other, such as one from ``run_in_executor`` or one that a module creates at import, counts
    only if it leaves the handler.

    Decisions also work in a task group of asyncio or anyio. If several tasks raise, the worker acts on just one
    exception. It chooses `Fail` first, then an ordinary exception, then `Release`, and last the `Defer` with the
    longest delay.
    """

    action: ClassVar[Literal["fail", "release", "defer"]]
    # Defaults for subclasses that skip the constructor.
    reason = ""
    delay_seconds = group_delay_seconds = kind_delay_seconds = 0.0
    error: AttemptError | None = None
    group: str | None = None
    group_limit: int | None = None
    _is_explicit = True  # false if we derived it from a handler's return value or error; see `mark_implicit`

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        decision = super().__new__(cls, *args, **kwargs)
        record = record_decision.get() or _keep_stray
        record(decision)
        return decision

    def __init__(
        self,
        reason: str = "",
        *,
        delay_seconds: Duration = 0.0,
        error: AttemptError | None = None,
        group_delay_seconds: Duration = 0.0,
    ) -> None:
        if isinstance(reason, Duration | int):
            raise TypeError("the first argument is the reason: pass a delay as delay_seconds=")
        super().__init__(reason)
        self.reason = reason
        self.delay_seconds = _check_delay("delay_seconds", delay_seconds)
        self.error = error
        self.group_delay_seconds = max(_check_delay("group_delay_seconds", group_delay_seconds), 0.0)


def _keep_stray(decision: Decision) -> None:
    """Keep a new decision, unless the main thread creates it, as for a module's constant that all jobs share."""
    if threading.current_thread() is threading.main_thread():
        return
    stray_decisions[id(decision)] = decision
    if len(stray_decisions) > MAX_STRAYS:
        stray_decisions.popitem(last=False)


def mark_implicit[DecisionT: Decision](decision: DecisionT) -> DecisionT:
    """Mark a decision that we derived from a return value or an error, such as the `Fail` for an invalid result.

    If a shutdown has stopped the handler, a marked decision is ignored, and the job is treated as interrupted.
    """
    decision._is_explicit = False  # noqa: SLF001
    return decision


def _check_delay(name: str, delay: Duration) -> float:
    seconds = to_seconds(delay)
    if not (is_number(seconds) and seconds <= MAX_DELAY):
        raise ValueError(f"{name} must be a number of seconds from now, at most {MAX_DELAY:,}")
    # Accept a negative delay. A handler may compute the delay until some time that has just passed.
    return seconds


class Fail(Decision):
    """Raise in a handler to fail the job without retrying.

    Args:
        reason: Stored with the job.
        error: What went wrong in this attempt, stored with the job.
        group_delay_seconds: As for `Release`.
    """

    action = "fail"

    def __init__(
        self, reason: str = "", *, error: AttemptError | None = None, group_delay_seconds: Duration = 0.0
    ) -> None:
        super().__init__(reason=reason, error=error, group_delay_seconds=group_delay_seconds)


class Release(Decision):
    """Raise in a handler to return the job to the queue. This uses an attempt; on the last one the job fails.

    Args:
        reason: Recorded in the job's history.
        delay_seconds: How long until the job can be claimed again, up to one year. Defaults to 0. If it is negative,
            the job waits for its kind's backoff.
        error: What went wrong in this attempt, stored with the job.
        group_delay_seconds: How long no worker claims any job of this job's concurrency group, if it has one. A
            negative value counts as 0.

    Raises:
        ValueError: A delay is invalid.
    """

    action = "release"


class Defer(Decision):
    """Raise in a handler to return a job whose work has not started. This does not use an attempt.

    Only its ``ttl_seconds`` limit how often a job is deferred: a delay beyond them fails the job at once.

    Args:
        reason: Recorded in the job's history.
        delay_seconds: How long until the job can be claimed again, up to one year. If it is negative, the job waits
            one second. That is also the default, unless the deferral sets a group, its limit or its delay.
        group: Moves the job to this concurrency group. By default it keeps its group and limit. Check `Job.group`
            first, and defer only if the job is not in that group yet.
        group_limit: The limit for ``group``. Defaults to 1.
        error: Why the job cannot start, stored with the job and logged.
        group_delay_seconds: As for `Release`.
        kind_delay_seconds: How long this worker starts no job of this kind, as after a provider's status 429. It is
            also the default of ``delay_seconds``. Other kinds and other workers go on.

    Raises:
        ValueError: An argument is invalid.
    """

    action = "defer"

    def __init__(
        self,
        reason: str = "",
        *,
        delay_seconds: Duration | None = None,
        group: str | None = None,
        group_limit: int | None = None,
        error: AttemptError | None = None,
        group_delay_seconds: Duration = 0.0,
        kind_delay_seconds: Duration = 0.0,
    ) -> None:
        self.kind_delay_seconds = max(_check_delay("kind_delay_seconds", kind_delay_seconds), 0.0)
        if delay_seconds is None and self.kind_delay_seconds:
            delay_seconds = self.kind_delay_seconds
        try:
            encode_job_options({"group": group, "group_limit": group_limit})
        except InvalidArgument as invalid:
            raise ValueError(invalid.message) from None
        if delay_seconds is None:
            delay_seconds = 0.0 if group or group_limit or group_delay_seconds else DEFER_SECONDS
        super().__init__(reason, delay_seconds=delay_seconds, error=error, group_delay_seconds=group_delay_seconds)
        self.group = group
        self.group_limit = group_limit


class DeferInPlace(Defer):
    """A `Defer` that returns the job to the front of its line, as `JobOutcome.keep_place` does."""


def find_decision(error: BaseException) -> Decision | None:
    """Return the decision that an exception is or stands for, as a group from an `asyncio.TaskGroup` may.

    In a group, `Fail` always decides. Otherwise any ordinary exception makes it an error, which is retried as usual.
    """
    errors = list(flatten_group(error))
    decisions = [each for each in errors if isinstance(each, Decision)]
    if len(decisions) < len(errors) and not any(each.action == "fail" for each in decisions):
        return None
    return choose_decision(decisions)


def choose_decision(decisions: Iterable[Decision]) -> Decision:
    """Return the one that decides: the first `Fail`, else a `Release`, else a `Defer`, with the longest delay.

    A negative delay wins over 0, because it is later replaced with a pause.
    """

    def rank(decision: Decision) -> tuple[bool, bool, bool, float]:
        seconds = to_seconds(decision.delay_seconds)
        delay = seconds if is_number(seconds) else 0.0  # a subclass that skips the constructor may set anything
        return decision.action == "fail", decision.action == "release", bool(delay), delay

    return max(decisions, key=rank)


def flatten_group(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions in a group and its subgroups, or the exception itself if it is no group."""
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from flatten_group(member)
    else:
        yield error


def list_causes(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions that were being handled when this one was raised."""
    seen = set()  # code that assigns `__context__` can form a cycle
    while error.__context__ is not None and id(error) not in seen:
        seen.add(id(error))
        error = error.__context__
        yield from flatten_group(error)


class Lost(Exception):
    """The handler must stop: it lost the lease, exceeded its time limit, or outlasted the shutdown grace period.

    Raised by `Job.check`, `Job.progress`, `Job.save` and `Job.step`. Catching or wrapping it does not complete or fail
    the job.
    """


class Suspended(BaseException):
    """Leaves a handler whose run must end: to wait, because its worker is stopping, or because a step has raised.

    Raised by `Job.step`, `Job.receive` and the like. It is no `Exception`, so that ``except Exception`` lets it pass.
    Catching it changes nothing. The job goes back to the queue without using an attempt, or gets the step's error.
    In a task that an async handler has started, those calls cancel that task and the handler instead.
    """
