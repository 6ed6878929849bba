"""The methods of a principal's client. Each is documented at its operation."""

from collections.abc import Sequence
from typing import Any

from shampoo_queue.client.binding import Async, AsyncExecute, Blocking, Method, SyncExecute
from shampoo_queue.client.claim_tracking import track_claims, track_tool_claims
from shampoo_queue.contract.results import JobSendResult
from shampoo_queue.operations import batch_loading, batches, lanes, schedules, tools
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs import bulk, claims, creation, logs, values, waiting
from shampoo_queue.operations.queries import records
from shampoo_queue.operations.queries.scope import list_grants
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.transactions.current import asend_after_commit, send_after_commit


class _ClientMethods[Execute]:
    def __init__(self, caller: Caller, execute: Execute) -> None:
        self.caller = self._identity = caller
        self._execute = execute

    @property
    def principal(self) -> str:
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

    call = Method(tools.call_tool, wrap=track_tool_claims)
    resend = Method(tools.resend, wrap=track_claims)
    grants = Method(list_grants)

    # The nine core tools (see docs/reference/tools.md)
    job_create = Method(creation.job_create)
    job_claim = Method(claims.job_claim, wrap=track_claims)
    job_complete = Method(claims.job_complete, wrap=track_claims)
    job_release = Method(claims.job_release, wrap=track_claims)
    lane_create = Method(lanes.lane_create)
    lane_list = Method(lanes.lane_list)
    lane_set_state = Method(lanes.lane_set_state)
    lane_review = Method(lanes.lane_review)
    lane_merge = Method(lanes.lane_merge)

    # Jobs
    enqueue = Method(creation.enqueue)
    job = Method(records.get_job)
    job_log = Method(logs.job_log)
    wait = Method(waiting.wait)
    result = Method(waiting.result)
    cancel = Method(tools.cancel)
    retry = Method(tools.retry)

    # Batches
    batch_create = Method(batches.create_batch)
    batch_load = Method(batch_loading.load_lines)
    batch_close = Method(batches.close_batch)
    batch_cancel = Method(batches.cancel_batch)
    batch_wait = Method(batches.wait_for_batch)
    batch_results = Method(batches.list_results)
    batch = Method(batches.get_batch)
    batches = Method(batches.list_batches)

    # Lanes and quorums
    lane = Method(lanes.get_lane)
    lane_note = Method(lanes.lane_note)
    quorum_open = Method(tools.quorum_open)
    quorum_close = Method(tools.quorum_close)
    quorum_set_participant = Method(tools.quorum_set_participant)

    # Claims
    claim_wait = Method(waiting.claim_wait, wrap=track_claims)
    renew = Method(claims.renew)
    progress = Method(claims.progress)
    append_log = Method(logs.append_log)
    complete = Method(claims.complete, wrap=track_claims)
    fail = Method(claims.fail, wrap=track_claims)
    release = Method(claims.release, wrap=track_claims)
    defer = Method(claims.defer, wrap=track_claims)

    # Bulk calls
    create_many = Method(bulk.create_many)
    claim_many = Method(bulk.claim_many, wrap=track_claims)
    renew_many = Method(bulk.renew_many)
    finish_many = Method(bulk.finish_many, wrap=track_claims)
    finish_and_claim = Method(bulk.finish_and_claim, wrap=track_claims)

    # Schedules
    add_schedule = Method(schedules.add_schedule)
    remove_schedule = Method(schedules.remove_schedule)
    pause_schedule = Method(schedules.pause_schedule)
    resume_schedule = Method(schedules.resume_schedule)
    run_schedule = Method(schedules.run_schedule)
    schedules = Method(schedules.list_schedules)


class Client(_ClientMethods[SyncExecute], Blocking):
    """The nine tools, and helpers built on them, called as one principal. Safe for concurrent use.

    Besides the errors it lists, any method can raise `Unauthenticated`, `InvalidArgument`, `Unavailable` or
    `Internal`. Bulk methods that act on claims return an item's error in its position instead of raising it.

    Tools that write accept a `request_id`, an idempotency key of up to 128 visible ASCII characters that is generated
    if omitted. Repeating a call with the same ID returns the original result; using it for a different call raises
    `RequestIdReused`. If an error has `outcome_unknown` set, pass it to `resend` instead of making a new call.

    A client remembers the fences of its latest 10,000 open claims. A call without a `fence` that would end or renew
    a later claim of such a job raises `LeaseExpired`.

    Attributes:
        caller: The identity to pass to low-level operations.
    """

    def execute[T](self, operation: Operation[T], projects: Sequence[object] = ()) -> T:
        """Run a low-level operation. `projects` are those that it creates in, which the local principal is granted."""
        return self._execute(self.caller.with_setup(operation, projects))

    def send(self, job_id: str, name: str, value: Any = None, *, on_commit: bool | None = None) -> JobSendResult:
        """Send a job a message of plain JSON, which `Job.receive` returns. A deferred job becomes due.

        Only the first message of a name counts. Sending an equal one again is no error, and sets `duplicate`.

        In a Django transaction, the message waits for the last commit, unless `on_commit` is False. The result then
        says nothing of the job, and the commit raises the queue's errors.

        Raises:
            InvalidArgument: The message would wait for a commit, but Django's autocommit is off.
            Denied: The caller may not cancel the job.
            JobNotFound: The job is missing or outside the caller's grants.
            JobAlreadyTerminal: The job has ended.
            MessageRefused: The job has another message of this name, or its wait for it has timed out.
            LimitReached: The job has no room for the message.
        """
        message = values.Message.prepare(name, value)

        def send() -> JobSendResult:
            return self.execute(values.send_text(self.caller, job_id, *message))

        if on_commit is False or not send_after_commit(send, message.describe(job_id)):
            return send()
        return JobSendResult(job_id=str(job_id), name=name, duplicate=False)


class AsyncClient(_ClientMethods[AsyncExecute], Async):
    """The methods of `Client`, as coroutines."""

    async def execute[T](self, operation: Operation[T], projects: Sequence[object] = ()) -> T:
        """Run a low-level operation, like `Client.execute`."""
        return await self._execute(self.caller.with_setup(operation, projects))

    async def send(self, job_id: str, name: str, value: Any = None, *, on_commit: bool | None = None) -> JobSendResult:
        """Send a job a message, like `Client.send`."""
        message = values.Message.prepare(name, value)

        async def send() -> JobSendResult:
            return await self.execute(values.send_text(self.caller, job_id, *message))

        if on_commit is False or not await asend_after_commit(send, message.describe(job_id)):
            return await send()
        return JobSendResult(job_id=str(job_id), name=name, duplicate=False)
