"""The job options. Their validation, schemas, CLI options and Lua field lists are derived from `JOB_OPTIONS`."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from functools import cached_property
from typing import Any, Literal, Protocol, TypedDict

from shampoo_queue.contract.limits import limit
from shampoo_queue.contract.option_types import Choice, Duration, Id, Integer, JobIds, Name, OptionType, Seconds, Time


@dataclass(frozen=True)
class JobOption:
    """The definition of a job option.

    Attributes:
        name: Its name in Python, JSON and the CLI.
        type: Its values.
        description: Appears in MCP, OpenAPI and `--help`.
        stored: Whether the job's hash keeps it, under `script_name`.
        in_schedules: Whether a schedule can have it. Its value must then suit every tick.
        default: The value that means the same as omitting the option. It is not sent.
        requires: An option without which this one is rejected.
        excludes: An option with which this one is rejected.
    """

    name: str
    type: OptionType
    description: str
    _: KW_ONLY
    stored: bool = True
    in_schedules: bool = True
    default: Any = None
    requires: str | None = None
    excludes: str | None = None

    @cached_property
    def script_name(self) -> str:
        """Its name in Lua, such as `delay_ms` for `delay_seconds`."""
        return self.name.removesuffix("_seconds") + self.type.script_suffix


_TABLE = (
    JobOption(
        "priority",
        Integer(-limit("priority"), limit("priority")),
        "higher goes first within the project; default 0",
        default=0,
    ),
    JobOption("delay_seconds", Seconds(limit("delay")), "how long until the job is claimable", stored=False, default=0),
    JobOption(
        "run_at",
        Time(),
        "when the job becomes claimable, instead of a delay; a time with a zone, such as 2027-01-01T09:00:00Z",
        stored=False,
        in_schedules=False,
        excludes="delay_seconds",
    ),
    JobOption(
        "ttl_seconds",
        Seconds(limit("ttl"), minimum=0.001),
        "no attempt starts later than this after the job is due; it fails instead",
        stored=False,
    ),
    JobOption("max_attempts", Integer(1, limit("max_attempts")), "how often the job can run; default 5"),
    JobOption("group", Name(limit("group")), "a concurrency group within the project"),
    JobOption(
        "group_limit",
        Integer(1, limit("group_limit")),
        "how many jobs of the group may run at once; default 1",
        default=1,
        requires="group",
    ),
    JobOption(
        "unique_key", Name(limit("unique_key")), "while a job of this kind holds the key, no second one is created"
    ),
    JobOption(
        "unique_until",
        Choice(("finished", "started")),
        "when the unique_key becomes free: finished (the default), or started, for the job's first claim",
        default="finished",
        requires="unique_key",
    ),
    JobOption(
        "label", Name(limit("group")), "what the job does, if its kind has many uses; failures are grouped by it"
    ),
    JobOption(
        "after",
        JobIds(limit("after")),
        'jobs or batches that must complete first, as an array such as ["JOB_ID"]',
        in_schedules=False,
        default=[],
    ),
    JobOption(
        "after_any",
        JobIds(limit("after")),
        'jobs or batches that must all end first, whether they complete or fail, as an array such as ["JOB_ID"]',
        in_schedules=False,
        default=[],
    ),
    # A job's hash has this field too. It is not `stored`, because the scripts read it without the other options.
    JobOption(
        "batch_id",
        Id(),
        "the batch that the job joins, from batch_create; its project is inherited",
        stored=False,
        in_schedules=False,
    ),
)

JOB_OPTIONS = {option.name: option for option in _TABLE}
SCHEDULE_OPTIONS = tuple(option.name for option in _TABLE if option.in_schedules)
STORED_OPTIONS = tuple(option.script_name for option in _TABLE if option.stored)  # fields of a job's hash


class JobReference(Protocol):
    """A `JobHandle`, or the result of creating a job."""

    @property
    def job_id(self) -> str: ...


class BatchReference(Protocol):
    """A `Batch` or a `BatchInfo`."""

    @property
    def batch_id(self) -> str: ...


class JobOptions(TypedDict, total=False):
    """The options that every way of enqueueing a job accepts. `None` counts as omitted.

    Options in seconds also take a `timedelta`. An option is off by default, unless its description gives a default.

    Attributes:
        priority: From -100 to 100, by default 0. Higher goes first within the project, on every attempt.
        delay_seconds: How long until the job becomes claimable, up to a year.
        run_at: When the job becomes claimable by the server's clock, instead of a delay. Needs a time zone.
        ttl_seconds: No attempt starts later than this after the job is due, not even a retry: the job fails instead.
            From 0.001 to a year. Time spent waiting for other jobs counts. A running attempt is not interrupted.
        max_attempts: How often the job can run, from 1 to 100. Defaults to 5. At most five runs may end without an
            error to report, as when its worker is killed: the job is then exhausted.
        group: A concurrency group within the project, up to 300 characters. It can span kinds.
        group_limit: The job is claimed only while its group has fewer live leases than this. Defaults to 1.
        unique_key: Up to 512 characters. While an unfinished job of the same project and kind has this key, that job
            is returned, and nothing is created. `Client.enqueue` then sets `meta.duplicate`.
        unique_until: `"finished"`, the default, or `"started"` to free the key when the job is first claimed. A change
            during the run then gets one more run.
        label: Up to 300 characters that say what the job does, if its kind has many uses, such as the path of a Django
            task. Jobs with different labels never share a row of failures.
        after: The IDs or handles of up to 100 jobs or batches of the same project that must complete first. If one
            fails or is exhausted, this job fails. A missing or hidden one raises `JobNotFound`.
        after_any: Like `after`, but this job runs once they have all ended, however they ended. They are kept until it
            has finished, so it can read their outcomes. A job that is also in `after` must complete.
        batch_id: The batch that the job joins, which must be open unless the caller is one of its jobs. The job's
            project defaults to the batch's.
    """

    priority: int | None
    delay_seconds: Duration | None
    run_at: datetime | None
    ttl_seconds: Duration | None
    max_attempts: int | None
    group: str | None
    group_limit: int | None
    unique_key: str | None
    unique_until: Literal["finished", "started"] | None
    label: str | None
    after: Sequence[str | JobReference | BatchReference] | None
    after_any: Sequence[str | JobReference | BatchReference] | None
    batch_id: str | None
