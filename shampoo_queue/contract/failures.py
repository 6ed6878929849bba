"""What went wrong in an attempt at a job."""

from __future__ import annotations

from dataclasses import dataclass

from pydantic import ConfigDict, StrictInt, with_config


@with_config(ConfigDict(extra="forbid"))  # Not strict, so that a tool argument can be a dict.
@dataclass(frozen=True, slots=True)
class AttemptError:
    """The cause of a failed attempt, to store with the job. Text that is too long is truncated.

    Attributes:
        type: A short name that similar failures share, such as the exception's class. Up to 128 bytes.
        message: A summary. Up to 1 KiB.
        detail: A traceback or a response body. Up to 8 KiB.
        status: An HTTP status or an exit code.
        duration_ms: How long the attempt ran.
    """

    type: str
    message: str
    detail: str = ""
    status: StrictInt | None = None
    duration_ms: StrictInt | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedAttempt(AttemptError):
    """A stored error.

    Attributes:
        attempt: The attempt's number, which starts from 1 again after a requeue.
        at: When the error was stored, by the server's clock.
    """

    attempt: int
    at: str
