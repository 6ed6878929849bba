"""Write and read the log of a job. `lua/engine/store/logs.lua` describes how logs are stored and bounded."""

import re
import time

from shampoo_queue.contract import BY_NAME, JobClaimResult, JobLogResult, LogEntry, limit, safe_name, validate_arguments
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import check_fence, check_integer, is_unicode
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.calls.remote import APPEND_LOG, remote
from shampoo_queue.operations.jobs.leases import require_fence
from shampoo_queue.operations.queries.scope import Scope, run_query
from shampoo_queue.storage.codec import decode_datetime, decode_int, decode_text
from shampoo_queue.storage.protocol import Operation, Sleep

_POLL_SECONDS = 0.5
_MAX_SEQUENCE = 10**15 - 1  # small enough for Lua's doubles to represent exactly
_CURSOR = re.compile(r"0|[1-9][0-9]{0,17}-[0-9]{1,15}")


@remote(APPEND_LOG, "job_renew")
def append_log(caller: Caller, claim: JobClaimResult, sequence: int, text: str) -> Operation[None]:
    """Add text to the log of a claimed job. No event is recorded, and the call does not wait for durability.

    Args:
        sequence: The entry's number within this claim, from 0. An entry is ignored unless its number is the highest so
            far, so a call is safe to repeat.
        text: Up to 16,384 UTF-8 bytes. Readers join the entries without a separator, so include the newlines.

    Raises:
        JobNotFound: The job is missing or outside the caller's grants.
        JobAlreadyTerminal: The job has finished.
        JobNotClaimed: The job is not claimed or belongs to another principal.
        LeaseExpired: The lease has expired, or the job has been claimed again.
        Unavailable: Redis is unreachable or out of memory. Over HTTP, such a response is not retried.
    """
    fence = check_fence(require_fence(claim))
    check_integer("sequence", sequence, 0, _MAX_SEQUENCE)
    if not is_unicode(text):
        raise InvalidArgument("text must be a string without lone surrogates")
    if len(text.encode()) > limit("log_entry"):
        raise InvalidArgument(f"text is larger than {limit('log_entry'):,} UTF-8 bytes; split it into several entries")
    yield from caller.run_script("log_append", encode_id(claim.job_id), fence, str(sequence), text)


def job_log(
    scope: Scope, job_id: str, *, cursor: str | None = None, wait_seconds: float | None = None
) -> Operation[JobLogResult]:
    """Return up to 64 KiB of a job's log, oldest entry first.

    To follow a log, pass each result's `cursor` to the next call, until a result is `ended` and has no entries.

    Args:
        cursor: Where to continue. `"0"` starts at the oldest entry, and None returns the last 16 KiB.
        wait_seconds: If there is no entry to return, how long to wait for one or for the job to end. Up to 30.

    Raises:
        JobNotFound: The job is missing or outside the caller's grants.
    """
    validate_arguments(BY_NAME["job_log"], {"job_id": job_id, "cursor": cursor, "wait_seconds": wait_seconds})
    return (yield from watch_log(scope, job_id, cursor, timeout=wait_seconds or 0.0))


@remote("log.watch.v1", "job_log")
def watch_log(scope: Scope, job_id: str, cursor: str | None, timeout: float) -> Operation[JobLogResult]:
    """Return a page of a log once it has an entry or the job has ended, or else after `timeout` seconds."""
    if cursor and not _CURSOR.fullmatch(cursor):
        raise InvalidArgument(f"invalid cursor {safe_name(cursor)}: pass the cursor of the previous result, or 0")
    deadline = time.monotonic() + timeout
    while True:
        status, dropped, next_cursor, rows = yield from run_query(scope, "job_log", encode_id(job_id), cursor or "")
        entries = [LogEntry(decode_int(attempt), decode_datetime(at), decode_text(text)) for attempt, at, text in rows]
        page = JobLogResult(
            job_id=job_id, status=status.decode(), entries=entries, cursor=next_cursor.decode(), dropped=bool(dropped)
        )
        remaining = deadline - time.monotonic()
        if page.entries or page.ended or not remaining > 0:
            return page
        yield Sleep(min(_POLL_SECONDS, remaining))
