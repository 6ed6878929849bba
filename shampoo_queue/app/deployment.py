"""Leave a job that has an unknown argument for a worker with newer code."""

from dataclasses import dataclass

from shampoo_queue.client import Client
from shampoo_queue.contract import AttemptError
from shampoo_queue.contract.errors import ConfigurationError, ShampooError
from shampoo_queue.contract.option_types import Duration, to_seconds
from shampoo_queue.operations.calls.arguments import is_number
from shampoo_queue.worker import Defer, Fail

DEFAULT_WAIT_SECONDS = 3600.0
MIN_DELAY_SECONDS = 1.0
MAX_DELAY_SECONDS = 60.0

# When a job is first deferred for an unknown argument, an error of this type is stored. That error's timestamp tells
# every worker when the job began to wait.
WAITING = "UnknownArgument"


@dataclass(frozen=True)
class UnknownArgumentPolicy:
    """Defers a job with an unknown argument for `wait_seconds` from when a worker first saw it, and then fails it."""

    wait_seconds: float
    option: str  # the setting of `wait_seconds`, for messages

    @classmethod
    def parse(cls, option: str, wait: Duration) -> UnknownArgumentPolicy:
        """Convert the value of a setting. Raises `ConfigurationError`."""
        wait_seconds = to_seconds(wait)
        if not (is_number(wait_seconds) and wait_seconds >= 0):
            raise ConfigurationError(f"{option} must be a number of seconds, at least 0")
        return cls(wait_seconds, option)

    def decide(self, client: Client, job_id: str, problem: str) -> Defer | Fail:
        """Return the exception that ends this claim."""
        try:
            job = client.job(job_id)
        except ShampooError:
            # Defer the job if we cannot read it. Raising the error would use up one of its attempts.
            return Defer(problem, delay_seconds=MAX_DELAY_SECONDS)
        is_waiting = bool(job.errors) and job.errors[-1].type == WAITING
        waited_seconds = 0.0
        if is_waiting:
            # Measure up to `changed_at`, the time of this claim, so that both times come from the server.
            waited_seconds = (job.changed_at - job.errors[-1].at).total_seconds()
        if waited_seconds >= self.wait_seconds:
            remedy = f"deploy a worker that does and retry the job, or raise {self.option}"
            return Fail(f"{problem}, and no worker ran the job within {self.wait_seconds:g} s: {remedy}")
        reason = f"{problem}: the job waits up to {self.wait_seconds:g} s for a newer worker"
        if not is_waiting:
            return Defer(reason, delay_seconds=MIN_DELAY_SECONDS, error=AttemptError(WAITING, reason))
        delay_seconds = min(waited_seconds / 2, MAX_DELAY_SECONDS, self.wait_seconds - waited_seconds)
        return Defer(reason, delay_seconds=max(delay_seconds, MIN_DELAY_SECONDS))
