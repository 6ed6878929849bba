"""Dashboard pages. Queries run as the signed-in principal, so each page shows only what its grants cover."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any
from urllib.parse import quote, urlencode

from starlette.responses import Response

from shampoo_queue.contract import LANE_STATES, LogEntry, limit
from shampoo_queue.contract.errors import BatchNotFound, Denied, JobNotFound, NotFound
from shampoo_queue.contract.results import QueueStatusResult
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations import batches, board, lanes, plans, schedules
from shampoo_queue.operations.jobs import logs
from shampoo_queue.operations.jobs.workers import WORKER_STATUSES, list_workers, read_statuses
from shampoo_queue.operations.manage.registry import Principal, RegistryOperations, Token
from shampoo_queue.operations.queries import history, probes, records, short_ids, triage
from shampoo_queue.operations.queries.lanes import read_lane
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.reports import explain, rates, stats, unserved
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.ui import charts, choices
from shampoo_queue.server.ui.filters import build_batch_url, build_job_url, build_lane_url, build_plan_url
from shampoo_queue.server.ui.rendering import Page, redirect
from shampoo_queue.storage.codec import format_timestamp

_PAGE_SIZE = 50
_OVERVIEW_ROWS = 10
_PAYLOAD_PREVIEW_BYTES = 16_384
# Enough pages to read a log of the maximum size, even if each page is one entry short of full. Without a limit,
# `show_log` might never finish for a job that keeps writing.
_MAX_LOG_PAGES = limit("log") // (limit("log_page") - limit("log_entry")) + 1
_BULK_JOBS = 10_000
_BULK_SEARCH_SECONDS = 20
_JOB_FILTERS = ("status", "kind", "project", "lane", "batch", "owner", "holder", "untagged", "search")
_EVENT_PREFIXES = ("job.", "lane.", "principal.", "quorum.", "task.", "token.", "kind.")


async def show_overview(page: Page) -> Response:
    """Show job counts, throughput, active leases, the backlog and Redis health."""
    counts = await page.user.run(stats.count_jobs)
    claims = await page.user.execute(records.list_claims(page.user.caller, limit=_OVERVIEW_ROWS))
    window = _read_window(page)
    buckets = await page.user.run(rates.read_rates, window=window)
    backlog = sorted((row for row in counts.kinds if row["oldest_since"]), key=lambda row: str(row["oldest_since"]))
    started_at = time.perf_counter()
    role = await page.user.verify()
    round_trip_ms = (time.perf_counter() - started_at) * 1_000
    redis_info = None
    if role.all_projects:
        redis_info = await page.user.queue.execute(stats.read_info())
    return page.render(
        "overview.html",
        now=counts.now,
        counts=counts,
        rejection=await page.user.queue.execute(probes.find_rejection()),
        unserved=await page.user.run(unserved.list_unserved),
        paused=await _list_paused(page, counts, sees_all=role.all_projects),
        backlog=backlog[:_OVERVIEW_ROWS],
        claims=claims,
        holders=await page.user.run(read_statuses, [(job.owner or "", job.holder or "") for job in claims.claims]),
        snippets=await page.user.run(read_snippets, claims.claims),
        failing=sorted(filter(_count_failures, counts.kinds), key=_count_failures, reverse=True),
        activity=charts.Activity(buckets, window),
        redis=redis_info,
        round_trip_ms=round_trip_ms,
    )


async def _list_paused(page: Page, counts: QueueStatusResult, *, sees_all: bool) -> dict[str, list[str]]:
    """Return the paused names by their type. Without the wildcard grant, only those of the user's own jobs."""
    controls = await page.user.execute(page.user.controls.controls())
    names = controls["drained"]
    if sees_all:
        paused = {"kinds": controls["paused_kinds"], "projects": names["projects"]}
        return paused | {"principals": names["principals"], "holders": names["holders"]}
    return {
        "kinds": [row["kind"] for row in counts.kinds if row["paused"]],
        "projects": [row["project"] for row in counts.projects if row["project"] in names["projects"]],
    }


def _read_window(page: Page) -> rates.Window:
    return "day" if page.get("window") == "day" else "hour"


def _count_failures(counts: Mapping[str, Any]) -> int:
    return sum(counts[status] for status in triage.FAILURE_STATUSES)


async def show_failures(page: Page) -> Response:
    """Show failures by cause or, with ``cause``, one group and its latest error."""
    filters = page.read_filters("status", "kind", "project", "batch")
    failures = await page.user.run(triage.group_failures, **_to_arguments(filters))
    values: dict[str, Any] = page.read_filters("cause") | {"failures": failures, "filters": filters}
    values["statuses"] = triage.FAILURE_STATUSES
    values["can_operate"] = await choices.can_operate(page.user)
    for group in failures.groups:
        if group.cause == values.get("cause"):
            detail = await page.user.run(records.preview_job, group.jobs[0].job_id)
            values["snippets"] = await page.user.run(read_snippets, group.jobs)
            values["advice"] = explain.advise_on_expiry(group.jobs[0])
            return page.render("cause.html", now=detail.now, group=group, detail=detail, **values)
    counts = await page.user.run(stats.count_jobs)
    return page.render("failures.html", now=counts.now, counts=counts, **values)


async def confirm_bulk(page: Page, action: str) -> Response:
    """Count the jobs that a bulk action would change, and ask for confirmation."""
    if action not in triage.ACTION_STATUSES:
        raise NotFound
    if not await choices.can_operate(page.user):
        raise Denied("bulk actions require a conductor's token with the ops:write scope")
    filters = page.read_filters(*_JOB_FILTERS, "cause", "error")
    where = triage.JobFilter(**_to_arguments(filters))
    query = triage.select_jobs(page.user.caller, action, where, limit=_BULK_JOBS, seconds=_BULK_SEARCH_SECONDS)
    selection = await page.user.execute(query)
    snippets = await page.user.run(read_snippets, selection.sample)
    return page.render(
        "bulk.html",
        live=False,
        now=_format_now(),
        action=action,
        filters=filters,
        reason=page.get("reason") or "",
        priority=page.get("priority") or "",
        selection=selection,
        snippets=snippets,
    )


async def show_result(page: Page) -> Response:
    """Show the outcome of a bulk action, or that a form is still being carried out."""
    await page.user.verify()
    if not page.outcome:
        raise NotFound("this result is no longer kept; History has what was changed")
    return page.render("result.html", live=bool(page.outcome.running), outcome=page.outcome)


async def show_kinds(page: Page) -> Response:
    """Show each kind's counts, activity, limits and pause or, with ``kind``, the page of one kind."""
    counts = await page.user.run(stats.count_jobs)
    role = await page.user.verify()
    kinds: dict[str, dict[str, Any]] = {row["kind"]: dict(row) for row in counts.kinds}
    # Add the paused or limited kinds that have no jobs, which `count_jobs` omits.
    if role.all_projects:
        controls = await page.user.execute(page.user.controls.controls())
        paused = controls["paused_kinds"]
        limits = controls["limited_kinds"]
        rate_limits = controls["rate_limits"]
        for kind in (*paused, *limits, *rate_limits):
            kinds.setdefault(kind, {"paused": kind in paused, "limit": limits.get(kind), "rate": rate_limits.get(kind)})
    values: dict[str, Any] = {"now": counts.now, "partial": counts.partial}
    values["can_pause"] = role.all_projects and await choices.can_operate(page.user)
    chosen = page.get("kind")
    if chosen:
        return await _show_kind(page, chosen, kinds.get(chosen, {}), values)
    summaries = {kind: charts.Summary(each) for kind, each in (await page.user.run(rates.read_kind_rates)).items()}
    for kind, summary in summaries.items():
        # List a kind with recent activity, even if retention has deleted all its jobs.
        if any(summary.totals.values()):
            kinds.setdefault(kind, {})
    return page.render("kinds.html", kinds=kinds, summaries=summaries, no_activity=charts.Summary([]), **values)


async def _show_kind(page: Page, kind: str, row: Mapping[str, Any], values: Mapping[str, Any]) -> Response:
    window = _read_window(page)
    buckets = (await page.user.run(rates.read_kind_rates, window, kind))[kind]
    return page.render(
        "kind.html",
        kind=kind,
        row=row,
        unserved=[each for each in await page.user.run(unserved.list_unserved) if each["kind"] == kind],
        activity=charts.Activity(buckets, window),
        failures=await page.user.run(triage.group_failures, kind=kind),
        **values,
    )


async def show_schedules(page: Page) -> Response:
    """Show the schedules, and why any of them is stopped."""
    rows = await page.user.run(schedules.list_schedules)
    return page.render("schedules.html", schedules=rows)


async def show_jobs(page: Page) -> Response:
    """Show one page of jobs, most recently created first, or handle the search box, which sends ``id``."""
    text = page.request.query_params.get("id", "").strip()
    if text:
        return redirect(page.request, await _locate(page.user, text))
    filters = page.read_filters(*_JOB_FILTERS)
    if "lane" in filters and encode_id(filters["lane"]) != filters["lane"]:
        lane_ids = (await page.user.run(short_ids.find_ids, filters["lane"])).lanes
        if len(lane_ids) == 1:
            filters["lane"] = lane_ids[0]
    id_matches = short_ids.IdMatches()
    if not page.get("cursor"):
        id_matches = await page.user.run(short_ids.find_ids, filters.get("search", ""))
    query = records.list_jobs(
        page.user.caller, brief=True, limit=_PAGE_SIZE, cursor=page.get("cursor"), **_to_arguments(filters)
    )
    listing = await page.user.execute(query)
    bulk_actions: Mapping[str, Any] = {}
    if await choices.can_operate(page.user):
        bulk_actions = triage.ACTION_STATUSES
    paging = _describe_paging(page, filters, listing.cursor)
    return page.render(
        "jobs.html",
        live=not (page.get("cursor") or "search" in filters),  # a search reads every payload
        now=listing.now,
        jobs=listing.entries,
        snippets=await page.user.run(read_snippets, listing.entries),
        searched=listing.searched,
        id_matches=id_matches,
        **await _search_kinds_and_errors(page, filters),
        statuses=records.STATUSES,
        bulk_actions=bulk_actions,
        **paging,
    )


async def _search_kinds_and_errors(page: Page, filters: Mapping[str, str]) -> dict[str, Any]:
    """Return the kinds and the failure groups that match the search text.

    The page shows them apart from the matching jobs. Bulk actions use the same `search` filter, so if that matched
    kinds and errors too, it would widen what a bulk action cancels.
    """
    text = filters.get("search", "").lower()
    if not text or page.get("cursor"):
        return {"matching_kinds": [], "matching_causes": []}
    counts = await page.user.run(stats.count_jobs)
    failures = await page.user.run(
        triage.group_failures, **_to_arguments(page.read_filters("kind", "project", "batch"))
    )
    causes = [
        group
        for group in failures.groups
        if any(text in f"{job.label or ''} {job.last_error or ''}".lower() for job in group.jobs)
    ]
    kinds = sorted(row["kind"] for row in counts.kinds if text in row["kind"].lower())
    return {"matching_kinds": kinds[:_PAGE_SIZE], "matching_causes": causes}


async def _locate(user: RequestContext, text: str) -> str:
    """Return the path of the only job or lane whose ID starts with the text, of that batch, or else of a search."""
    if await _is_batch(user, text):
        return build_batch_url(text)
    matches = await user.run(short_ids.find_ids, text)
    paths = [*map(build_job_url, matches.jobs), *map(build_lane_url, matches.lanes)]
    if len(paths) == 1:
        return paths[0]
    # If the lookup was incomplete but the text is a full ID, assume that it is a job's, and go to that page.
    if matches.partial and encode_id(text.lower()) == text.lower():
        return build_job_url(text.lower())
    return f"/ui/jobs?{urlencode({'search': text})}"


async def _is_batch(user: RequestContext, text: str) -> bool:
    """Return whether the text is the ID of a batch that the user can see."""
    with suppress(BatchNotFound, Denied):  # Redis denies it if the server's ACL lacks the keys of batches
        return bool(encode_id(text) == text and await user.run(batches.get_batch, text))
    return False


async def show_job(page: Page, job_id: str) -> Response:
    """Show a job's fields, latest output, payload and history, and explain whether it can be claimed."""
    before = page.get("before")
    try:
        detail = await page.user.run(records.preview_job, job_id, payload_bytes=_PAYLOAD_PREVIEW_BYTES)
    except JobNotFound:
        if await _is_batch(page.user, job_id):  # a job's page links to its parents without knowing which are batches
            return redirect(page.request, build_batch_url(job_id))
        raise
    explanation = await page.user.run(explain.observe_job, job_id)
    role = await page.user.verify()
    group_delayed = bool(explanation.group_delayed_until)
    latest = await page.user.run(history.job_history, job_id)
    return page.render(
        "job.html",
        now=detail.now,
        job=detail.job,
        detail=detail,
        explanation=explanation,
        output=_join_attempts((await page.user.run(logs.job_log, job_id)).entries),
        events=await page.user.run(history.job_history, job_id, cursor=before) if before else latest,
        may_still_run=choices.may_still_run(detail.job, latest.entries),
        before=before,
        actions=choices.list_job_actions(page.user, role, detail.job, group_delayed=group_delayed),
    )


async def show_log(page: Page, job_id: str) -> Response:
    """Show all that is kept of a job's log."""
    log = await page.user.run(logs.job_log, job_id, cursor="0")
    entries = list(log.entries)
    dropped = log.dropped
    for _ in range(_MAX_LOG_PAGES - 1):
        log = await page.user.run(logs.job_log, job_id, cursor=log.cursor)
        if not log.entries:
            break
        entries += log.entries
        dropped = dropped or log.dropped
    return page.render("log.html", live=False, job_id=job_id, output=_join_attempts(entries), dropped=dropped)


def _join_attempts(entries: Sequence[LogEntry]) -> list[tuple[int, str]]:
    """Return the number and the output of each attempt in turn."""
    attempts = groupby(entries, key=lambda entry: entry.attempt)
    return [(attempt, "".join(entry.text for entry in group)) for attempt, group in attempts]


async def show_lanes(page: Page) -> Response:
    """Show a column of lanes for each execution state."""
    filters = page.read_filters("project", "quorum_id", "state", "review")
    role = await page.user.verify()
    review_state = filters.get("review")
    if review_state == "none":
        review_state = ""
    scope = page.read_filters("project", "quorum_id")
    states = [state for state in LANE_STATES if filters.get("state", state) == state]
    return page.render(
        "lanes.html",
        now=_format_now(),
        columns=[await page.user.run(board.read_column, state, review_state, **scope) for state in states],
        filters=filters,
        states=LANE_STATES,
        can_review=role.conductor and page.user.has_scope("ops:write"),
        column_size=board.COLUMN_SIZE,
        max_searched=board.MAX_SEARCHED,
    )


async def show_lane(page: Page, lane_id: str) -> Response:
    """Show a lane's states, fields, notes, jobs and history."""
    before = page.get("before")
    # Read the version first, so that it is never newer than what the page shows.
    version = await page.user.run(lanes.read_version, lane_id)
    lane = await page.user.run(read_lane, lane_id, notes_after=0)
    notes = list(lane["notes"])
    while lane["notes"] and notes[-1]["number"] < lane["note_count"]:
        lane = await page.user.run(read_lane, lane_id, notes_after=notes[-1]["number"])
        notes += lane["notes"]
    is_conducted = plans.is_conducted(lane, notes)
    jobs = await page.user.run(records.list_jobs, lane_id=lane_id, limit=_PAGE_SIZE, brief=True)
    return page.render(
        "lane.html",
        now=jobs.now,
        lane=lane,
        notes=notes,
        version=version,
        diff=next((note for note in reversed(notes) if note["key"].startswith("diff:")), None),
        is_conducted=is_conducted,
        can_read_notes=await choices.can_read_notes(page.user, lane),
        can_add_note=await choices.can_add_note(page.user, lane),
        jobs=jobs,
        snippets=await page.user.run(read_snippets, jobs.entries),
        events=await page.user.run(history.lane_history, lane_id, cursor=before),
        before=before,
        choices=choices.list_lane_choices(page.user, await page.user.verify(), lane, is_conducted=is_conducted),
    )


async def show_plans(page: Page) -> Response:
    """List the runs of plans."""
    runs = await page.user.run(plans.list_runs)
    return page.render("plans.html", now=_format_now(), runs=runs, max_searched=plans.MAX_SEARCHED)


async def show_plan(page: Page, name: str) -> Response:
    """Show a plan's tasks, and the changes that wait for a review. Without `quorum_id`, show its newest run."""
    quorum_id = page.get("quorum_id")
    if not quorum_id:
        runs = await page.user.run(plans.list_runs)
        quorum_id = next((run.quorum_id for run in runs if run.name == name), None)
    tasks = await page.user.run(plans.read_tasks, name, quorum_id) if quorum_id else []
    if not tasks:
        raise NotFound(f"there is no plan of that name among the newest {plans.MAX_SEARCHED:,} lanes")
    can_review = await choices.can_operate(page.user)
    return page.render(
        "plan.html",
        address=f"{build_plan_url(name)}?{urlencode({'quorum_id': quorum_id})}",
        now=_format_now(),
        plan=name,
        quorum_id=quorum_id,
        tasks=tasks,
        can_review=can_review,
        can_read_notes=await choices.can_read_notes(page.user, tasks[0].lane),
        can_add_note=await choices.can_add_note(page.user, tasks[0].lane),
    )


async def show_workers(page: Page) -> Response:
    """Show the live workers and other lease holders."""
    listing = await page.user.run(list_workers)
    return page.render("workers.html", now=listing.now, listing=listing, meanings=WORKER_STATUSES)


async def show_history(page: Page) -> Response:
    """Show one page of events, newest first."""
    filters = page.read_filters("event", "project", "actor")
    listing = await page.user.run(history.list_events, limit=_PAGE_SIZE, cursor=page.get("cursor"), **filters)
    paging = _describe_paging(page, filters, listing.cursor)
    return page.render(
        "history.html",
        live=not page.get("cursor"),
        now=listing.now,
        events=listing.entries,
        prefixes=_EVENT_PREFIXES,
        **paging,
    )


async def show_principals(page: Page) -> Response:
    """Show principals and tokens. Without access to all projects, users see only their own principal."""
    registry = RegistryOperations(page.user.operator, page.user.identity.profile)
    cursors = {name: page.request.query_params.get(name, "") for name in ("principals", "tokens")}
    principals, next_principals = await page.user.execute(registry.read_page(Principal, cursors["principals"]))
    tokens, next_tokens = await page.user.execute(registry.read_page(Token, cursors["tokens"]))
    role = await page.user.verify()
    return page.render(
        "principals.html",
        now=_format_now(),
        principals=principals,
        tokens=[(token, choices.can_revoke(page.user, role, token)) for token in tokens],
        role=role,
        cursors=cursors,
        next_principals=_build_next_query(cursors, "principals", next_principals),
        next_tokens=_build_next_query(cursors, "tokens", next_tokens),
    )


async def show_not_found(page: Page, rest: str) -> Response:
    """Show the 404 page. A path with a trailing slash redirects instead."""
    if rest.endswith("/") and ".." not in rest:
        return redirect(page.request, f"/ui/{quote(rest.rstrip('/'))}")
    await page.user.verify()
    raise NotFound("there is no such page")


def _build_next_query(query: dict[str, Any], name: str, cursor: str | None) -> dict[str, Any] | None:
    """Return the query parameters of the next page, or None if this is the last."""
    if not cursor:
        return None
    return query | {name: cursor}


def _describe_paging(page: Page, filters: dict[str, Any], next_cursor: str | None) -> dict[str, Any]:
    next_query = _build_next_query(filters, "cursor", next_cursor)
    return {"filters": filters, "page_size": _PAGE_SIZE, "cursor": page.get("cursor"), "next": next_query}


def _to_arguments(filters: Mapping[str, str]) -> dict[str, Any]:
    """Convert job filters from the names in a URL to those of the queries."""
    arguments = dict(filters)
    for name in arguments.keys() & {"lane", "batch"}:
        arguments[f"{name}_id"] = arguments.pop(name)
    if arguments.pop("untagged", None):
        arguments["project"] = ""
    return arguments


def _format_now() -> str:
    """Return this machine's time, for pages whose queries do not return the Redis time."""
    return format_timestamp(time.time_ns() // 1_000_000)
