"""How a run ends: its running steps finish, and an error that it has tried to go past becomes its own."""

import asyncio

from shampoo_queue.transactions.errors import TransactionIsOpen
from shampoo_queue.worker.decisions.exceptions import Defer, Fail, Lost, Suspended, flatten_group, mark_implicit
from shampoo_queue.worker.resume.errors import BatchFailed, StepFailed
from shampoo_queue.worker.resume.run import Run

FINAL_ERRORS = (BatchFailed, StepFailed, TransactionIsOpen)  # a retry would get these again
_LEAVING = (Lost, Suspended, asyncio.CancelledError)  # with these, we or the handler's own tasks have left it


def end_run(run: Run | None, error: BaseException | None) -> None:
    """Call this when a handler has ended. It raises what takes the place of its result or ``error``, if anything."""
    if run and _lets_steps_finish(run, error):
        run.end()
        run.wait_for_threads()
    elif run and run.is_given_back:
        run.wait_for_young_steps()
    _raise_ending(run, error)


async def aend_run(run: Run | None, error: BaseException | None) -> None:
    """Like `end_run`, for an async handler."""
    if run and _lets_steps_finish(run, error):
        run.end()
        await run.async_calls.wait()
        if run.has_steps_in_threads:
            await asyncio.to_thread(run.wait_for_threads)
    elif run and run.is_given_back and run.has_steps_in_threads:
        await asyncio.to_thread(run.wait_for_young_steps)
    _raise_ending(run, error)


def _lets_steps_finish(run: Run, error: BaseException | None) -> bool:
    return run.blocker is not None or (isinstance(error, Exception) and not isinstance(error, Lost))


def find_blocker(run: Run | None, error: BaseException | None) -> BaseException | None:
    """Return the error of a step that the run has tried to go past, unless the handler has raised one of its own.

    A decision that has halted the run takes the place of the handler's own error too.
    """
    if run and run.halted_by and all(isinstance(each, (Exception, *_LEAVING)) for each in _list(error)):
        return run.halted_by
    if run and all(isinstance(each, _LEAVING) for each in _list(error)):
        return run.blocker
    return None


def _raise_ending(run: Run | None, error: BaseException | None) -> None:
    blocker = find_blocker(run, error)
    failure = _find_failure(run, error if blocker is None else blocker)
    ending = failure or blocker
    if ending is not None:
        context = ending.__context__
        try:
            raise ending
        finally:
            object.__setattr__(ending, "__context__", context)  # the `raise` has replaced it with ``error``


def _find_failure(run: Run | None, error: BaseException | None) -> Fail | None:
    """Return what fails the job, if another run would only end in the same way."""
    for each in _list(error):
        if isinstance(each, FINAL_ERRORS) or (run and run.has_rejected(each)):
            return _fail(each)
        if run and isinstance(each, Defer) and not run.has_left_step(each):
            for cause in _list(each.__context__):
                if isinstance(cause, StepFailed):
                    cure = "every run gets it again, so raise Defer inside the step's function"
                    return _fail(cause, f"the job was deferred for a stored error; {cure}: {cause}")
    return None


def _fail(cause: BaseException, reason: str = "") -> Fail:
    failure = mark_implicit(Fail(reason))
    failure.__cause__ = cause
    return failure


def _list(error: BaseException | None) -> list[BaseException]:
    return [] if error is None else list(flatten_group(error))
