"""The methods that a principal can call. Each is documented at its operation."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, TypeVar

from shampoo_queue.client.binding import Async, AsyncExecute, Blocking, Method, SyncExecute
from shampoo_queue.operations import batches, claims, extensions, jobs, lanes, queries, schedules, tools, waiting
from shampoo_queue.operations.caller import Caller
from shampoo_queue.storage.commands import Operation, T

Execute = TypeVar("Execute")


class _ClientMethods(Generic[Execute]):
    def __init__(self, caller: Caller, execute: Execute) -> None:
        self.caller = self._identity = caller
        self._execute = execute

    @property
    def client_id(self) -> str:
        """The principal that makes the calls."""
        return str(self.caller.client_id)

    @property
    def holder(self) -> str:
        """The name of this process in the history."""
        return self.caller.holder

    @property
    def project(self) -> str | None:
        """The project that `enqueue` and `create_many` use for a job with neither a project nor a lane."""
        return self.caller.project

    call = Method(tools.call_tool)
    resume = Method(tools.resume)
    grants = Method(queries.list_grants)

    # The nine tools
    job_create = Method(jobs.job_create)
    job_claim = Method(claims.job_claim)
    job_complete = Method(claims.job_complete)
    job_release = Method(claims.job_release)
    lane_create = Method(lanes.lane_create)
    lane_list = Method(lanes.lane_list)
    lane_set_state = Method(lanes.lane_set_state)
    lane_review = Method(lanes.lane_review)
    lane_merge = Method(lanes.lane_merge)

    # Jobs
    enqueue = Method(jobs.enqueue)
    job = Method(jobs.get_job)
    wait = Method(waiting.wait)
    result = Method(waiting.result)
    cancel = Method(extensions.cancel)
    retry = Method(extensions.retry)

    # Lanes and quorums
    lane_get = Method(lanes.get_lane)
    quorum_open = Method(extensions.quorum_open)
    quorum_close = Method(extensions.quorum_close)
    quorum_set_participant = Method(extensions.quorum_set_participant)

    # Claims
    claim_wait = Method(waiting.claim_wait)
    renew = Method(claims.renew)
    progress = Method(claims.progress)
    complete = Method(claims.complete)
    fail = Method(claims.fail)
    release = Method(claims.release)
    defer = Method(claims.defer)

    # Batches
    create_many = Method(batches.create_many)
    claim_many = Method(batches.claim_many)
    renew_many = Method(batches.renew_many)
    complete_many = Method(batches.complete_many)
    finish_many = Method(batches.finish_many)
    finish_and_claim = Method(batches.finish_and_claim)

    # Building blocks for workers
    wait_for_work = Method(waiting.wait_for_work)
    wait_and_claim = Method(waiting.wait_and_claim)
    stop_waiting = Method(waiting.stop_waiting)

    # Schedules
    add_schedule = Method(schedules.add_schedule)
    remove_schedule = Method(schedules.remove_schedule)
    fire_schedules = Method(schedules.fire_schedules)
    schedules = Method(schedules.list_schedules)


class Client(_ClientMethods[SyncExecute], Blocking):
    """The nine tools, and helpers built on them, called as one principal. Safe for concurrent use.

    Besides the errors it lists, any method can raise `Unauthenticated`, `InvalidArgument`, `Unavailable` or
    `Internal`. Batch methods return an item's error in its position in the result instead of raising it.

    Tools that write accept a `request_id`, an idempotency key of up to 128 visible ASCII characters that is generated
    if omitted. Repeating a call with the same ID returns the original result; using it for a different call raises
    `RequestIdReused`. If an error has `outcome_unknown` set, pass it to `resume` instead of making a new call.

    Attributes:
        caller: The identity to pass to low-level operations.
    """

    def execute(self, operation: Operation[T], projects: Sequence[object] = ()) -> T:
        """Run a low-level operation. `projects` are those that it creates in, which the local principal is granted."""
        return self._execute(self.caller.with_setup(operation, projects))


class AsyncClient(_ClientMethods[AsyncExecute], Async):
    """The methods of `Client`, as coroutines."""

    async def execute(self, operation: Operation[T], projects: Sequence[object] = ()) -> T:
        """Run a low-level operation, like `Client.execute`."""
        return await self._execute(self.caller.with_setup(operation, projects))
