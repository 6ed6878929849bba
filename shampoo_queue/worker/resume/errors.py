"""The errors of steps and batches, and the advice that an error carries into its job's reason."""

from contextlib import suppress

from shampoo_queue.contract import safe_name

_ADVICE_START = "the job cannot go past "


class StepFailed(Exception):
    """The stored error of a `Job.try_step`, which every run gets. If it leaves the handler, the job is not retried.

    Attributes:
        step: The step's name.
        type: The name of the error's class, such as ``ConnectionError``.
        message: The error's text, shortened and with credentials masked.
    """

    def __init__(self, step: str, type: str, message: str) -> None:
        super().__init__(step, type, message)
        self.step = step
        self.type = type
        self.message = message

    def __str__(self) -> str:
        return f"the step {safe_name(self.step)} has raised {self.type}: {self.message}"


class BatchFailed(Exception):
    """The batch of a `Job.wait` has failed. If this leaves the handler, the job is not retried.

    Attributes:
        batch_id: The batch's ID.
    """

    def __init__(self, batch_id: str) -> None:
        super().__init__(batch_id)
        self.batch_id = batch_id

    def __str__(self) -> str:
        return f"batch {self.batch_id} has failed: retry its jobs, and then this one"


def add_advice(error: BaseException, subject: str, cure: str) -> None:
    """Note on an error that the run has tried to go past it. `add_note` would fail on a frozen class."""
    if not find_advice(error):
        notes = [*getattr(error, "__notes__", ()), f"{_ADVICE_START}{subject}: {cure}"]
        object.__setattr__(error, "__notes__", notes)


def find_advice(error: BaseException | None) -> str:
    """Return the note of `add_advice`, or an empty string."""
    with suppress(Exception):  # the application may have set the notes to anything
        return next(str(note) for note in getattr(error, "__notes__", ()) if note.startswith(_ADVICE_START))
    return ""
