"""The scheduling options of a new job."""

from collections.abc import Sequence
from datetime import datetime
from typing import Protocol, TypedDict


class JobReference(Protocol):
    """A `JobHandle`, or the result of creating a job."""

    @property
    def job_id(self) -> str: ...


class JobOptions(TypedDict, total=False):
    """The options that every way of enqueueing a job accepts. `None` counts as omitted.

    Attributes:
        priority: From -100 to 100, by default 0. Higher goes first within the project, on every attempt.
        delay_seconds: How long until the job becomes claimable, up to a year.
        run_at: When the job becomes claimable by the server's clock, instead of a delay. Needs a time zone.
        max_attempts: How often the job can be claimed, from 1 to 5. Defaults to 5.
        group: A concurrency group within the project, up to 300 characters. It can span kinds.
        group_limit: The job is claimed only while its group has fewer live leases than this. Defaults to 1.
        unique_key: Up to 512 characters. While an unfinished job of the same project and kind has this key, that job
            is returned with `meta.duplicate` set, and nothing is created.
        after: The IDs or handles of up to 100 jobs of the same project that must complete first. If one fails or is
            exhausted, this job fails. A missing or hidden one raises `JobNotFound`.
    """

    priority: int | None
    delay_seconds: float | None
    run_at: datetime | None
    max_attempts: int | None
    group: str | None
    group_limit: int | None
    unique_key: str | None
    after: Sequence[str | JobReference] | None
