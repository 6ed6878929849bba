"""Batches: named sets of jobs that are counted together, and that other jobs can wait for.

The scripts are in `lua/batches/`. A job joins a batch through the option `batch_id`.
"""

import json
import secrets
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import cast

from shampoo_queue.contract import BatchInfo, BatchListResult, safe_name
from shampoo_queue.contract import limit as get_limit
from shampoo_queue.contract.errors import JobNotFound
from shampoo_queue.contract.option_types import Duration, to_seconds
from shampoo_queue.contract.states import BATCH_STATUSES, BatchStatus
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import ScriptArgs, check_fence, check_integer, check_name, new_id
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.calls.tool_script import Fields, Reply, ToolScript
from shampoo_queue.operations.jobs import waiting
from shampoo_queue.operations.jobs.creation import derive_id
from shampoo_queue.operations.queries import paging
from shampoo_queue.operations.queries.paging import ListingStep, clamp, encode_cursor, fill_page
from shampoo_queue.operations.queries.scope import Scope, check_choice, check_filters, run_query
from shampoo_queue.operations.queries.triage import JobFilter
from shampoo_queue.storage.codec import decode_datetime, decode_hash, decode_int, decode_text
from shampoo_queue.storage.protocol import Operation

_AS_PRINCIPAL = ""
_COUNTS = ("total", "pending", "failed", "skipped", "skipped_pending", "skipped_failed", "deleted_failures")


def _get_role(scope: Scope) -> str:
    """Return the first argument of a script that both operators and principals call."""
    return "operator" if isinstance(scope, Operator) else _AS_PRINCIPAL


def _decode_fields(row: Sequence[bytes]) -> Fields:
    """Decode a row of `batch_views.lua` into the fields of `BatchInfo`."""
    stored = decode_hash(row)
    counts = {name: decode_int(stored[name]) for name in _COUNTS}
    rate = 1000 * decode_int(stored["recent"]) / max(1, decode_int(stored["recent_ms"]))
    seconds_left = None
    if "ended_at" in stored:
        seconds_left = 0.0
    elif rate and counts["pending"]:
        seconds_left = round(counts["pending"] / rate, 1)
    return {
        **{name: stored.get(name, "") for name in ("batch_id", "name", "project", "status", "created_by")},
        **counts,
        "completed": counts["total"] - counts["pending"] - counts["failed"],
        "stopping": decode_int(stored["stopping"]),
        "cancelled": "cancelled" in stored,
        "cancelled_by": stored.get("cancelled_by", ""),
        "incomplete": "incomplete" in stored,
        "clearing": "clearing" in stored,
        "rate": float(f"{rate:.4g}"),
        "seconds_left": seconds_left,
        "created_at": decode_datetime(stored["created_at"]),
        "changed_at": decode_datetime(stored["changed_at"]),
        "ended_at": decode_datetime(stored["ended_at"]) if "ended_at" in stored else None,
    }


def decode_batch(row: Sequence[bytes]) -> BatchInfo:
    """Decode a row of `batch_views.lua`."""
    return BatchInfo.model_validate(_decode_fields(row))


class _BatchScript(ToolScript[BatchInfo]):
    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        _effect, row = reply
        return _decode_fields(row)


class _Create(_BatchScript):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (new_id(), arguments.get("project", ""), arguments["name"])


class _Close(_BatchScript):
    def encode(self, arguments: Fields) -> ScriptArgs:
        return (_AS_PRINCIPAL, encode_id(arguments["batch_id"]), "close")


CREATE = _Create("batch_create", BatchInfo)
CLOSE = _Close("batch_close", BatchInfo)
SCRIPTS = [CREATE, CLOSE]


def create_batch(
    caller: Caller, name: str, *, project: str | None = None, request_id: str | None = None
) -> Operation[BatchInfo]:
    """Create an open batch. Add jobs with the option `batch_id`, and then call `batch_close`.

    Args:
        name: A label of up to 128 characters. It need not be unique: each call creates a new batch.
        project: The project of its jobs. Defaults to the client's `project`. `""` means untagged.

    Raises:
        Denied: The caller is not a conductor or has no explicit grant for the project.
        LimitReached: The project has 10,000 open batches.

    Examples:
        >>> batch = client.batch_create("reindex")
        >>> job = client.enqueue(kind="index", payload="a.pdf", batch_id=batch.batch_id)
        >>> client.batch_close(batch.batch_id).pending
        1
    """
    if project is None:
        project = caller.find_default_project()
    return caller.with_setup(CREATE.run(caller, {"name": name, "project": project}, request_id=request_id), [project])


@remote("batches.fill.v1", "batch_create")
def open_for_job(
    caller: Caller, name: str, project: str, job_id: str, fence: int, step: str, occurrence: int
) -> Operation[tuple[BatchInfo, str]]:
    """Return the batch that a running job fills, and the secret of its `Fill`. Both are the same in each run.

    The errors are those of `batch_create`, and the two below.

    Args:
        step: The name of the `Job.step` that opens it, or an empty string.
        occurrence: How many batches with this name and project the run has opened before, in that step.

    Raises:
        JobNotFound: The job is missing or outside the caller's grants.
        LeaseExpired: The fence is not that of the job's current run.
    """
    CREATE.validate({"name": name, "project": project})
    check_integer("occurrence", occurrence, 0, 2**53)
    identity = json.dumps([job_id, project, name, check_name("step", step, empty=True), occurrence])
    batch_id = derive_id(f"\n{identity}")  # a job's `id_seed` cannot have a newline, so no job can take this ID
    arguments = (batch_id, project, name, encode_id(job_id), check_fence(fence), secrets.token_hex(16))
    _effect, row, secret = yield from caller.run_script("batch_create", *arguments)
    return decode_batch(row), secret.decode()


def close_batch(scope: Scope, batch_id: str) -> Operation[BatchInfo]:
    """Close a batch, so that it ends once none of its jobs is pending. Closing it again changes nothing.

    Raises:
        Denied: The caller may not create jobs in the batch's project.
        BatchNotFound: The batch is missing or outside the caller's grants.
    """
    if isinstance(scope, Operator):
        _effect, row = yield from scope.run_script("batch_close", "operator", encode_id(batch_id), "close")
        return decode_batch(row)
    return (yield from CLOSE.run(scope, {"batch_id": batch_id}))


def cancel_batch(scope: Scope, batch_id: str) -> Operation[BatchInfo]:
    """Close a batch and cancel its pending jobs, so that it fails. Errors are those of `batch_close`.

    No claim starts one of its jobs from the moment of the call, even if it is interrupted. It returns once no job is
    left waiting. The batch ends when its `stopping` jobs have stopped; `batch_wait` waits for that.

    A batch that has failed can be cancelled too, so that only a retry that names it or one of its jobs revives them.
    A batch that has completed stays as it is.
    """
    batch = yield from cancel_some(scope, batch_id)
    while batch.clearing:
        batch = yield from cancel_some(scope, batch_id, resume=True)
    return batch


@remote("batches.cancel.v1", "job_cancel")
def cancel_some(scope: Scope, batch_id: str, *, resume: bool = False) -> Operation[BatchInfo]:
    """Do one step of `cancel_batch`, which cancels up to 100 jobs. With `resume`, begin no new cancellation."""
    action = "clear" if resume else "cancel"
    _effect, row = yield from scope.run_script("batch_close", _get_role(scope), encode_id(batch_id), action)
    return decode_batch(row)


def prepare_retry(operator: Operator, where: JobFilter) -> Operation[BatchInfo | None]:
    """Return the batch that a bulk retry names, if any. If the retry is of the whole batch, lift its cancellation."""
    if not where.batch_id:
        return None
    batch = yield from get_batch(operator, where.batch_id)
    if not batch.cancelled or replace(where, project=None) != JobFilter(batch_id=where.batch_id):
        return batch
    if where.project not in (None, batch.project):
        return batch
    _effect, row = yield from operator.run_script("batch_close", "operator", encode_id(where.batch_id), "restore")
    return decode_batch(row)


@remote("batches.get.v1", "batch_get")
def get_batch(scope: Scope, batch_id: str) -> Operation[BatchInfo]:
    """Return a batch with its counts, its rate and the time left. This costs the same at any size.

    Raises:
        BatchNotFound: The batch is missing or outside the caller's grants.
    """
    return decode_batch((yield from run_query(scope, "batch_get", encode_id(batch_id))))


def list_follow_ups(scope: Scope, batch_id: str) -> Operation[list[str]]:
    """Return the IDs of the ten newest jobs that have a batch as a parent, even if they have ended or are deleted."""
    row = yield from run_query(scope, "batch_get", encode_id(batch_id))
    return decode_hash(row).get("follow_ups", "").split()


# A completed job's ID, kind, result, result_ref and reason.
ResultRow = tuple[str, str, str, str, str]


@remote("batches.results.v1", "job_get")
def read_results(scope: Scope, batch_id: str, cursor: int = 0) -> Operation[tuple[list[ResultRow], int]]:
    """Return a page of the batch's jobs that have a result, oldest first, and the next cursor, which is 0 at the end.

    Raises:
        JobNotFound: Retention has deleted one of those jobs.
    """
    check_integer("cursor", cursor, 0, 2**53)
    gone, cursor, rows = yield from run_query(scope, "batch_results", encode_id(batch_id), str(cursor))
    if gone:
        raise JobNotFound(
            f"retention has deleted {gone:,} of the results of batch {batch_id}: "
            "read them in a job with after=[batch], which keeps them"
        )
    return [cast(ResultRow, tuple(map(decode_text, row))) for row in rows], cursor


@remote("batches.list.v1", "batch_list")
def list_batches(
    scope: Scope,
    *,
    status: BatchStatus | None = None,
    name: str | None = None,
    project: str | None = None,
    limit: int = get_limit("list_default"),
    cursor: str | None = None,
) -> Operation[BatchListResult]:
    """Return one page of batches, newest first. Continue until its `cursor` is empty.

    Args:
        status: `open`, `running`, `completed` or `failed`.
        name: Only batches with this name.
        project: Only batches of this project; `""` selects untagged ones.
        limit: The page size, clamped to 1..100.
        cursor: The previous page's cursor.
    """
    check_choice("status", status, BATCH_STATUSES)
    filters = json.dumps(check_filters(status=status, name=name, project=project))

    def read(cursor: str, count: int) -> Operation[ListingStep[BatchInfo]]:
        now, stop, rows = yield from run_query(scope, "batch_list", cursor, str(count), filters)
        return now, decode_text(stop), {decode_text(position): decode_batch(row) for position, row in rows}

    size = clamp("limit", limit, get_limit("list_max"))
    page = yield from fill_page(read, encode_cursor(cursor), size, paging.PAGE_SECONDS)
    return BatchListResult(batches=list(page.entries), cursor=page.cursor, now=page.now)


@remote("batches.watch.v1", "batch_get")
def watch_batch(scope: Scope, batch_id: str, timeout: float) -> Operation[BatchInfo]:
    """Return a batch once it has ended, or as it is after `timeout` seconds."""
    script = partial(scope.run_script, "batch_watch", _get_role(scope))
    return waiting.watch(script, batch_id, partial(get_batch, scope, batch_id), timeout)


def wait_for_batch(caller: Caller, batch_id: str, *, timeout: Duration | None = None) -> Operation[BatchInfo]:
    """Wait for the notification that a batch has ended, and return it. Its `status` is then `completed` or `failed`.

    Raises:
        TimeoutError: The batch did not end within `timeout` seconds.
        BatchNotFound: The batch is missing or outside the caller's grants.
    """
    seconds = to_seconds(timeout)
    batch = yield from waiting.watch_until_ended(partial(watch_batch, caller, batch_id), seconds)
    if batch.ended:
        return batch
    reason = f"{batch.pending:,} of its {batch.total:,} jobs are pending"
    if batch.status == "open":
        reason += ", and it is still open: close it first"
    elif batch.skipped_pending:
        reason += f", and so are {batch.skipped_pending:,} that it skipped as duplicates"
    raise TimeoutError(f"batch {safe_name(batch.name)} ({batch_id}) has not ended after {seconds} s; {reason}")


def format_rate(rate: float) -> str:
    """Format a batch's jobs per second in the shortest unit of time that has a whole job, such as "12 jobs/min"."""
    units = {"s": 1, "min": 60, "h": 3_600}
    unit = next((unit for unit, seconds in units.items() if rate * seconds >= 1), "h" if rate else "s")
    count = rate * units[unit]
    return f"{count:,.0f} jobs/{unit}" if count >= 10 or not count else f"{count:.1f} jobs/{unit}"
