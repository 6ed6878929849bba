"""`Run`: what one run of a job has done so far, and the rules for its steps, values, waits and batches.

Each step, message and batch has a name, which a run uses once. A later run gets what the earlier run got. Where that
is impossible, the job fails.
"""

import asyncio
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from shampoo_queue.contract import safe_name
from shampoo_queue.operations.jobs.running_step import CallPath, current_call
from shampoo_queue.worker.decisions.exceptions import Fail, Lost, Suspended, mark_implicit, record_decision
from shampoo_queue.worker.lease_handle import LeaseHandle
from shampoo_queue.worker.resume import transactions
from shampoo_queue.worker.resume.async_calls import AsyncCalls
from shampoo_queue.worker.resume.call_threads import call_apart, find_running_loop
from shampoo_queue.worker.resume.scopes import Call, Name, Raised, Scope, Scopes
from shampoo_queue.worker.resume.values import RunValues

_STEP_CURE = "handle the error inside the step's function, or use job.try_step(), which stores the error"
_TIMEOUT_CURE = "put the timeout or the race inside the step's function"


class Run:
    """Any thread or task of a handler may use it.

    Args:
        thread_id: That of the handler, or None if the job was built by hand.
    """

    def __init__(self, handle: LeaseHandle, thread_id: int | None) -> None:
        self.handle = handle
        self._thread_id = thread_id
        self._scopes = Scopes()
        self._lock = threading.Condition()  # an event loop takes it too, so never hold it during a call
        self._steps_in_threads = 0
        self._has_ended = False
        self.values = RunValues(handle)
        # For each batch whose close is in an outbox: tells the queue, or returns False if its transaction is open.
        self.pending_closes: set[Callable[[], bool]] = set()
        self.async_calls = AsyncCalls(handle, lambda: self.blocker is not None)

    @staticmethod
    def refuse(reason: str) -> Fail:
        """Return the exception that fails the job without a retry."""
        return mark_implicit(Fail(reason))

    # The rules

    @property
    def blocker(self) -> BaseException | None:
        """The first error of a step that the run has tried to go past."""
        return self._scopes.blocker

    @property
    def _scope(self) -> Scope:
        return self._scopes.find(current_call.get())

    def has_left_step(self, error: BaseException) -> bool:
        """Return whether an error has reached the handler out of a step."""
        with self._lock:
            return self._scopes.has_left_step(error)

    def begin(self, name: Name = (), call: Call | None = None) -> Scope:
        """Return the current scope if something may begin in it. Otherwise leave the handler."""
        with self._lock:
            scope = self._scope
            is_late = self._has_ended and scope is self._scopes.handler and not self._is_in_handler()
            if is_late or not self._scopes.may_begin(scope, name, call):
                raise self._turn_away()
            return scope

    def begin_wait(self, name: Name = (), call: Call | None = None) -> Scope:
        """Like `begin`. After the handler's error a running step may finish, but its wait must not replace that."""
        if self._has_ended:
            with self._lock:
                self._scope.block()
        return self.begin(name, call)

    def _is_in_handler(self) -> bool:
        """Middleware runs in the handler's thread, and may save a value after the handler's error."""
        return self._thread_id in (None, threading.get_ident()) and not _is_on_loop()

    def _turn_away(self) -> BaseException:
        if not _knows_job():
            self._scopes.block_own_steps()
        reason = "the run must end here, because a step has raised or the job must wait"
        # `Suspended` would end a thread of `multiprocessing.pool.ThreadPool`, whose caller then waits forever.
        return Suspended(reason) if self._is_in_handler() or _is_on_loop() else Lost(reason)

    def reserve(self, scope: Scope, name: Name) -> None:
        """Use a name, or fail the job if the run has used it."""
        with self._lock:
            is_free = self._scopes.reserve(scope, name)
        if not is_free:
            sort = name[0]
            advice = f'give each {sort} its own name, such as f"{sort} {{number}}"'
            raise self.refuse(f"this run already has a {sort} {safe_name(name[1])}: {advice}")

    def refuse_transaction(self, subject: str) -> None:
        """Fail the job if the current code is inside a transaction."""
        if transactions.is_in_transaction():
            raise self._describe_transaction(subject)

    async def arefuse_transaction(self, subject: str) -> None:
        """Like `refuse_transaction`, for a coroutine."""
        if await transactions.ais_in_transaction():
            raise self._describe_transaction(subject)

    def _describe_transaction(self, subject: str) -> Fail:
        cure = "put the whole transaction inside a step's function, and commit it there"
        return self.refuse(f"{subject} is inside an open transaction, whose rollback would not undo it: {cure}")

    def pass_safe_point(self, name: Name) -> None:
        """Give the job back if its worker is stopping, unless that would hide an error and refund its attempt."""
        self.offer_interruption(name)
        with self.noting_suspension():
            self.handle.check_run(is_safe_point=self._is_safe())

    def offer_interruption(self, name: Name) -> None:
        """Let `app.testing(interrupt=True)` end the run here."""
        if self._is_safe():
            with self.noting_suspension():
                self.handle.interrupt(name)

    def _is_safe(self) -> bool:
        return not (self._has_ended or self._scopes.has_errors)

    @contextmanager
    def noting_suspension(self) -> Iterator[None]:
        """Keep the enclosing steps from being stored if the block is suspended."""
        try:
            yield
        except Suspended:
            self._scope.cut_short()
            raise

    def end(self) -> None:
        """Let no new step begin, because the handler has ended."""
        self._has_ended = self.async_calls.has_handler_ended = True

    def wait_for_threads(self) -> None:
        """Wait until the steps in other threads have finished."""
        with self._lock:
            self._lock.wait_for(lambda: not self._steps_in_threads)

    @property
    def has_steps_in_threads(self) -> bool:
        """Whether `wait_for_threads` would block."""
        return self._steps_in_threads > 0

    # Steps

    @contextmanager
    def inside_step(self, name: str, call: Call) -> Iterator[None]:
        """Surround a step. If the block raises, its names are free again, and the run cannot go past it."""
        key = "step", name
        parent = self.begin(key, call)
        self.reserve(parent, key)
        is_in_thread = not _is_on_loop()
        with self._lock:
            scope = self._scopes.enter(parent, name, _knows_job())
            self._steps_in_threads += is_in_thread
        has_finished = False
        try:
            with (
                self.watching(parent, key, call, f"the step {safe_name(name)}", _STEP_CURE),
                current_call.set(scope.path),
            ):
                yield
            has_finished = True
        finally:
            with self._lock:
                self._scopes.leave(scope, has_finished)
                if not has_finished:
                    self._scopes.free(parent, key)
                self._steps_in_threads -= is_in_thread
                self._lock.notify_all()

    @contextmanager
    def watching(self, scope: Scope, name: Name, call: Call, subject: str, cure: str) -> Iterator[None]:
        """Record whether a step or a wait raises, because the run cannot go past its error."""
        try:
            yield
        except Suspended:
            scope.cut_short()
            raise
        except BaseException as error:
            raised = Raised(error, call, subject, cure)
            if isinstance(error, asyncio.CancelledError):
                raised = Raised(TimeoutError(f"{subject} was cancelled"), call, subject, _TIMEOUT_CURE)
            with self._lock:
                self._scopes.record(scope, name, raised)
            raise
        with self._lock:
            self._scopes.settle(scope, name)

    def find_step(self, name: str) -> str | None:
        """Return a finished step's JSON, or None if its function must run. Skipping it uses the names inside it."""
        text = self.values.find("step", name)
        if text is None:
            self.handle.check_run(is_safe_point=False)
        elif inner_names := self.values.find("inner", name):
            with self._lock:
                for each in json.loads(inner_names):
                    self._scopes.reserve(self._scope, tuple(each))
        return text

    def store_step(self, name: str, text: str) -> None:
        """Store the current step's JSON, with the names of the steps and messages inside it."""
        with self._lock:
            names = sorted(each for each in self._scope.names if each[0] != "batch")
        self.values.store("step", name, text, json.dumps(names) if names else "")

    def check_whole(self) -> None:
        """Leave the current step without storing it, if its function has caught the end of the run."""
        with self._lock:
            if self._scope.is_cut_short:
                raise self._turn_away()

    # Batches

    def begin_batch(self, name: str, project: str, step: str) -> None:
        """Use the name of a batch in the current step."""
        self.reserve(self.begin(), ("batch", name, project, step))

    def free_batch(self, name: str, project: str, step: str) -> None:
        """Let the run open a batch again, because its block has raised."""
        with self._lock:
            self._scopes.free(self._scope, ("batch", name, project, step))

    def has_steps_inside(self, path: CallPath) -> bool:
        """See `Scopes.has_steps_inside`."""
        with self._lock:
            return self._scopes.has_steps_inside(path)

    def announce_closes(self) -> None:
        """Tell the queue of the closes in an outbox. Call it before a wait, and before a step hides them from a run."""
        for announce in self.pending_closes.copy():
            if announce():
                self.pending_closes.discard(announce)

    async def aannounce_closes(self) -> None:
        """Like `announce_closes`, for a coroutine."""
        if self.pending_closes:
            await call_apart(self.announce_closes)

    def before_close(self, name: str, project: str, step: str) -> None:
        """Leave the handler if a batch must not close now, because an error inside its block may have cost it jobs."""
        self.begin()
        self.offer_interruption(("batch", name, project, step))


def _is_on_loop() -> bool:
    return find_running_loop() is not None


def _knows_job() -> bool:
    return record_decision.get() is not None
