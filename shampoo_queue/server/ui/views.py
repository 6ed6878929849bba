"""Dashboard pages. Queries run as the signed-in principal, so each page shows only what its grants cover."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Any

from cachetools import LRUCache
from starlette.requests import Request
from starlette.responses import Response

from shampoo_queue.contract import LANE_STATES, limit
from shampoo_queue.contract.errors import Denied, NotFound
from shampoo_queue.operations import explain, history, queries, rates, schedules, stats, triage
from shampoo_queue.operations.registry import RegistryOperations, Token
from shampoo_queue.operations.tools import call_tool
from shampoo_queue.operations.workers import list_workers
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.ui import actions, charts
from shampoo_queue.server.ui.filters import build_job_url
from shampoo_queue.server.ui.rendering import redirect, render
from shampoo_queue.server.ui.sessions import Session
from shampoo_queue.storage.codec import format_timestamp

_PAGE_SIZE = 50
_OVERVIEW_ROWS = 10
_PAYLOAD_PREVIEW_BYTES = 16_384
_BULK_JOBS = 10_000
_BULK_SEARCH_SECONDS = 20
_JOB_FILTERS = ("status", "kind", "project", "lane", "owner", "untagged")
_EVENT_PREFIXES = ("job.", "lane.", "principal.", "quorum.", "task.", "token.", "kind.")


async def show_overview(request: Request, session: Session) -> Response:
    """Show job counts, throughput, active leases, the backlog and Redis health."""
    context = session.context
    counts = await context.execute(stats.count_jobs(context.caller))
    claims = await context.execute(queries.list_claims(context.caller, limit=_OVERVIEW_ROWS))
    last_hour = await context.execute(rates.read_rates(context.caller))
    backlog = sorted((row for row in counts.kinds if row["oldest_since"]), key=lambda row: str(row["oldest_since"]))
    started_at = time.perf_counter()
    role = await context.verify()
    round_trip_ms = (time.perf_counter() - started_at) * 1_000
    return render(
        request,
        "overview.html",
        session,
        now=counts.now,
        counts=counts,
        backlog=backlog[:_OVERVIEW_ROWS],
        claims=claims,
        show_charts=last_hour.available,
        throughput=charts.plot_throughput(last_hour.minutes),
        wait_times=charts.plot_durations(last_hour.minutes, "wait_ms"),
        run_times=charts.plot_durations(last_hour.minutes, "run_ms"),
        rows=charts.tabulate(last_hour.minutes),
        redis=await context.queue.execute(stats.read_info()) if role.all_projects else None,
        round_trip_ms=round_trip_ms,
    )


async def show_failures(request: Request, session: Session) -> Response:
    """Show failures by cause or, with ``cause``, one group and its latest error."""
    context, filters = session.context, _read_filters(request, "kind", "project")
    failures = await context.execute(triage.group_failures(context.caller, **filters))
    values: dict[str, Any] = _read_filters(request, "cause") | {"failures": failures, "filters": filters}
    values["can_operate"] = await actions.can_operate(context)
    for group in failures.groups:
        if group.cause == values.get("cause"):
            detail = await context.execute(queries.get_job(context.caller, group.jobs[0]["job_id"]))
            return render(request, "cause.html", session, now=detail.now, group=group, detail=detail, **values)
    counts = await context.execute(stats.count_jobs(context.caller))
    return render(request, "failures.html", session, now=counts.now, counts=counts, **values)


async def confirm_bulk(request: Request, session: Session) -> Response:
    """Count the jobs that a bulk action would change, and ask for confirmation."""
    context, action = session.context, request.path_params["action"]
    if action not in triage.ACTION_STATUSES:
        raise NotFound
    if not await actions.can_operate(context):
        raise Denied("bulk actions require a conductor's token with the ops:write scope")
    filters = _read_filters(request, *_JOB_FILTERS, "cause", "error")
    where = triage.JobFilter(**_to_arguments(filters))
    query = triage.select_jobs(context.caller, action, where, limit=_BULK_JOBS, seconds=_BULK_SEARCH_SECONDS)
    selection = await context.execute(query)
    return render(request, "bulk.html", session, now=_format_now(), action=action, filters=filters, selection=selection)


async def show_kinds(request: Request, session: Session) -> Response:
    """Show each kind's counts, limits and pause."""
    context = session.context
    counts, role = await context.execute(stats.count_jobs(context.caller)), await context.verify()
    kinds: dict[str, dict[str, Any]] = {row["kind"]: dict(row) for row in counts.kinds}
    if role.all_projects:  # the counts omit kinds that have no jobs
        paused = await context.execute(context.controls.paused_kinds())
        limits = await context.execute(context.controls.kind_limits())
        rate_limits = await context.execute(context.controls.rate_limits())
        for kind in (*paused, *limits, *rate_limits):
            kinds.setdefault(kind, {"paused": kind in paused, "limit": limits.get(kind), "rate": rate_limits.get(kind)})
    can_pause = role.all_projects and await actions.can_operate(context)
    return render(request, "kinds.html", session, kinds=kinds, partial=counts.partial, can_pause=can_pause)


async def show_schedules(request: Request, session: Session) -> Response:
    """Show the schedules, and why any of them is stopped."""
    rows = await session.context.execute(schedules.list_schedules(session.context.caller))
    return render(request, "schedules.html", session, schedules=rows)


async def show_jobs(request: Request, session: Session) -> Response:
    """Show one page of jobs, most recently changed first, or go to the job that ``id`` names."""
    if job_id := request.query_params.get("id", "").strip():
        return redirect(build_job_url(job_id.lower()))
    filters = _read_filters(request, *_JOB_FILTERS)
    cursor = request.query_params.get("cursor") or None
    query = queries.list_jobs(session.context.caller, limit=_PAGE_SIZE, cursor=cursor, **_to_arguments(filters))
    page = await session.context.execute(query)
    return render(
        request,
        "jobs.html",
        session,
        now=page.now,
        jobs=page.entries,
        statuses=queries.STATUSES,
        bulk_actions=triage.ACTION_STATUSES if await actions.can_operate(session.context) else {},
        filters=filters,
        page_size=_PAGE_SIZE,
        cursor=cursor,
        next=filters | {"cursor": page.cursor} if page.cursor else None,
    )


async def show_job(request: Request, session: Session) -> Response:
    """Show a job's fields, payload and history, and explain whether it can be claimed."""
    context, job_id = session.context, request.path_params["job_id"]
    before = request.query_params.get("before") or None
    detail = await context.execute(queries.get_job(context.caller, job_id, payload_bytes=_PAYLOAD_PREVIEW_BYTES))
    return render(
        request,
        "job.html",
        session,
        now=detail.now,
        job=detail.job,
        detail=detail,
        explanation=await context.execute(explain.explain_job(context.caller, job_id)),
        events=await context.execute(history.job_history(context.caller, job_id, cursor=before)),
        before=before,
        actions=actions.list_job_actions(context, await context.verify(), detail.job),
    )


class LaneBoard:
    """The lanes page. It caches each lane's repository and branch, which never change and ``lane_list`` omits."""

    def __init__(self) -> None:
        self._names: LRUCache[tuple[str, str], dict[str, str]] = LRUCache(10_000)

    async def show(self, request: Request, session: Session) -> Response:
        """Show a column of lanes for each execution state."""
        context, page_size = session.context, limit("list_max")
        filters = _read_filters(request, "project", "quorum_id", "state")
        await context.verify()  # an unknown state filter runs no other query
        columns = []
        for state in LANE_STATES:
            if filters.get("state", state) == state:
                arguments = {**filters, "state": state, "limit": page_size}
                result = await context.execute(call_tool(context.caller, "lane_list", arguments))
                lanes = await asyncio.gather(*(self._add_name(context, lane) for lane in result["lanes"]))
                columns.append({"state": state, "lanes": lanes, "full": len(lanes) == page_size})
        return render(
            request, "lanes.html", session, now=_format_now(), columns=columns, filters=filters, states=LANE_STATES
        )

    async def _add_name(self, context: RequestContext, lane: Mapping[str, Any]) -> dict[str, Any]:
        key = context.identity.profile, lane["lane_id"]
        if key not in self._names:
            detail = await context.execute(queries.get_lane(context.caller, lane["lane_id"]))
            self._names[key] = {"repo": detail.lane["repo"], "branch": detail.lane["branch"]}
        return {**lane, **self._names[key]}


async def show_lane(request: Request, session: Session) -> Response:
    """Show a lane's states, fields, jobs and history."""
    context, lane_id = session.context, request.path_params["lane_id"]
    before = request.query_params.get("before") or None
    detail = await context.execute(queries.get_lane(context.caller, lane_id))
    return render(
        request,
        "lane.html",
        session,
        now=detail.now,
        lane=detail.lane,
        jobs=await context.execute(queries.list_jobs(context.caller, lane_id=lane_id, limit=_PAGE_SIZE)),
        events=await context.execute(history.lane_history(context.caller, lane_id, cursor=before)),
        before=before,
        choices=actions.list_lane_choices(context, await context.verify(), detail.lane),
    )


async def show_workers(request: Request, session: Session) -> Response:
    """Show the live workers and other lease holders."""
    listing = await session.context.execute(list_workers(session.context.caller))
    return render(request, "workers.html", session, now=listing.now, listing=listing)


async def show_history(request: Request, session: Session) -> Response:
    """Show one page of events, newest first."""
    context, filters = session.context, _read_filters(request, "event", "project", "actor")
    cursor = request.query_params.get("cursor") or None
    page = await context.execute(history.list_events(context.caller, limit=_PAGE_SIZE, cursor=cursor, **filters))
    return render(
        request,
        "history.html",
        session,
        now=page.now,
        events=page.events,
        prefixes=_EVENT_PREFIXES,
        filters=filters,
        page_size=_PAGE_SIZE,
        cursor=cursor,
        next=filters | {"cursor": page.cursor} if page.more else None,
    )


async def show_principals(request: Request, session: Session) -> Response:
    """Show principals and tokens. Without access to all projects, users see only their own principal."""
    context = session.context
    registry = RegistryOperations(context.operator, context.identity.profile)
    cursors = {name: request.query_params.get(name, "") for name in ("principals", "tokens")}
    principals, next_principals = await context.execute(registry.principals_page(cursors["principals"] or None))
    tokens, next_tokens = await context.execute(registry.tokens_page(cursors["tokens"] or None))
    role, now = await context.verify(), _format_now()
    return render(
        request,
        "principals.html",
        session,
        now=now,
        principals=principals,
        tokens=[(token, _get_token_status(token, now), actions.can_revoke(context, role, token)) for token in tokens],
        role=role,
        cursors=cursors,
        next_principals=cursors | {"principals": next_principals} if next_principals else None,
        next_tokens=cursors | {"tokens": next_tokens} if next_tokens else None,
    )


def _read_filters(request: Request, *names: str) -> dict[str, Any]:
    """Return the named query parameters that are not empty."""
    return {name: request.query_params[name] for name in names if request.query_params.get(name)}


def _to_arguments(filters: Mapping[str, str]) -> dict[str, Any]:
    """Convert job filters from the names in a URL to those of the queries."""
    arguments = {"lane_id" if name == "lane" else name: value for name, value in filters.items()}
    return arguments | {"project": ""} if arguments.pop("untagged", None) else arguments


def _get_token_status(token: Token, now: str) -> str:
    if not token.live:
        return "revoked"
    return "expired" if token.expires_at and token.expires_at <= now else "live"


def _format_now() -> str:
    """Return this machine's time, for pages whose queries do not return the Redis time."""
    return format_timestamp(time.time_ns() // 1_000_000)
