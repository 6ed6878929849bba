"""A job that has its ID before it is created."""

from datetime import UTC, datetime, timedelta
from typing import Any, Self

from pydantic import AwareDatetime, BaseModel, Field

from shampoo_queue.client import Client
from shampoo_queue.operations.calls.arguments import encode_payload, new_id
from shampoo_queue.operations.jobs.creation import CREATE, create, derive_id, simplify_options

MIN_TTL_SECONDS = 0.001


class PendingJob(BaseModel):
    """A validated job. Its ID is fixed, so creating it again, from any process, changes nothing while the job exists.

    The outbox stores its JSON, so a new field needs a default.
    """

    kind: str
    payload: str
    run_at: AwareDatetime | None
    options: dict[str, Any]  # the other `JobOptions`
    id_seed: str = Field(default_factory=new_id)

    @classmethod
    def prepare(cls, kind: str, payload: dict[str, Any], run_at: datetime | None, **options: Any) -> Self:
        """Validate a job. Raises `InvalidArgument` like `Client.enqueue`."""
        arguments = CREATE.validate({"kind": kind, "payload": encode_payload(payload)})
        run_at = run_at.astimezone(UTC) if run_at else None
        return cls(kind=kind, payload=arguments["payload"], run_at=run_at, options=dict(simplify_options(options)))

    @property
    def job_id(self) -> str:
        """The ID that the job will have."""
        return derive_id(self.id_seed)

    def after_waiting(self, waited: timedelta) -> Self | None:
        """Return the job with what is left of its ``ttl_seconds``, or None if they have ended."""
        if "ttl_seconds" not in self.options:
            return self
        if self.run_at:
            waited = min(waited, datetime.now(UTC) - self.run_at)
        seconds = self.options["ttl_seconds"] - max(waited.total_seconds(), 0)
        if seconds < MIN_TTL_SECONDS:
            return None
        return self.model_copy(update={"options": self.options | {"ttl_seconds": seconds}})

    def create(self, client: Client) -> None:
        """Create the job in the client's project. The errors are those of `job_create`."""
        caller = client.caller
        arguments = {"kind": self.kind, "payload": self.payload, "project": caller.project}
        options = self.options | {"run_at": self.run_at}
        client.execute(caller.with_setup(create(caller, arguments, options, None, self.id_seed), [caller.project]))
