"""Implement the extension tools on top of the job operations and queries."""

from __future__ import annotations

from collections.abc import Callable

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.results import JobExplainResult
from shampoo_queue.operations import explain, history, jobs, queries, stats
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.tool_script import Fields
from shampoo_queue.storage.commands import Operation


def _renew_job(caller: Caller, arguments: Fields, fence: int | None) -> Operation[Fields]:
    if fence is None:
        raise InvalidArgument("job_renew needs the fence of the claim")
    lease_seconds = arguments.get("lease_seconds", limit("lease_default"))
    return (yield from jobs.renew_lease(caller, arguments["job_id"], fence, lease_seconds)).model_dump()


def _get_job(caller: Caller, arguments: Fields, fence: int | None) -> Operation[Fields]:
    return (yield from jobs.get_job(caller, arguments["job_id"])).model_dump()


def _with_limit(arguments: Fields) -> Fields:
    return {"limit": limit("list_default"), **arguments}


def _list_jobs(caller: Caller, arguments: Fields, fence: int | None) -> Operation[Fields]:
    page = yield from queries.list_jobs(caller, **_with_limit(arguments))
    return {"jobs": list(page.entries), "cursor": page.cursor, "now": page.now}


def _read_history(caller: Caller, arguments: Fields, fence: int | None) -> Operation[Fields]:
    page = yield from history.job_history(caller, **_with_limit(arguments))
    return {"events": list(page.events), "cursor": page.cursor, "now": page.now}


def _count_jobs(caller: Caller, arguments: Fields, fence: int | None) -> Operation[Fields]:
    return (yield from stats.count_jobs(caller)).model_dump()


def _explain_job(caller: Caller, arguments: Fields, fence: int | None) -> Operation[Fields]:
    return (yield from explain.explain_job(caller, **arguments)).model_dump(include=set(JobExplainResult.model_fields))


# A handler takes the caller, the validated arguments and the fence, and returns the fields of the result.
HANDLERS: dict[str, Callable[[Caller, Fields, int | None], Operation[Fields]]] = {
    "job_renew": _renew_job,
    "job_get": _get_job,
    "job_list": _list_jobs,
    "job_history": _read_history,
    "queue_status": _count_jobs,
    "job_explain": _explain_job,
}
