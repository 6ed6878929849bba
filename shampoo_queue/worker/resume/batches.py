"""What a run must still do for the batches that it has opened. `app/job_batch.py` fills them."""

from collections.abc import Callable

from shampoo_queue.operations.jobs.running_step import CallPath, current_call
from shampoo_queue.worker.resume.call_threads import call_apart
from shampoo_queue.worker.resume.scopes import Name


class RunBatches:
    """The batches of one run whose blocks have ended, but which the queue still takes for open."""

    def __init__(self) -> None:
        self._closing: set[Callable[[], bool]] = set()
        self._abandoned: dict[Name, tuple[CallPath, Callable[[], object]]] = {}

    def note_closing(self, announce: Callable[[], bool]) -> None:
        """Record a close that is in an outbox. ``announce`` tells the queue, or returns False until the commit."""
        self._closing.add(announce)

    def announce_closes(self) -> None:
        """Tell the queue of those closes. Call it before a wait, and before a step hides them from a later run."""
        for announce in self._closing.copy():
            if announce():
                self._closing.discard(announce)

    async def aannounce_closes(self) -> None:
        """Like `announce_closes`, for a coroutine."""
        if self._closing:
            await call_apart(self.announce_closes)

    def note_abandoned(self, name: Name, call: CallPath, cancel: Callable[[], object]) -> None:
        """Record that a batch's block has raised. ``call`` is the `current_call` of that block."""
        self._abandoned[name] = call, cancel

    def note_opened(self, name: Name) -> None:
        """Record that the run opens a batch, which it may have abandoned before."""
        self._abandoned.pop(name, None)

    def cancel_abandoned(self) -> None:
        """Cancel those inside the current step. Call it once its error is stored, because no run will close them."""
        path = current_call.get()
        for name, (call, cancel) in self._abandoned.copy().items():
            if call[: len(path)] == path:
                cancel()
                self._abandoned.pop(name, None)
