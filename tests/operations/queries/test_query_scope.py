"""Queries reveal nothing about entries outside the caller's grants."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from shampoo_queue.contract import tokens
from shampoo_queue.contract.errors import JobNotFound, Unauthenticated, UnknownLane
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.queries.history import events_after, job_history, lane_history, list_events
from shampoo_queue.operations.queries.lanes import list_lanes, read_lane
from shampoo_queue.operations.queries.records import get_job, list_claims, list_jobs
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.operations.reports.explain import explain_claim, explain_job
from shampoo_queue.operations.reports.rates import read_kind_rates, read_rates
from shampoo_queue.storage.protocol import Operation
from tests.operations.helpers import MISSING_ID, PROJECT_A, WILDCARD, all_jobs
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import (
    add_principals,
    create_sample_jobs,
)

QUERIES: dict[str, Callable[..., Operation[Any]]] = {
    "list_jobs": list_jobs,
    "list_claimed_jobs": partial(list_jobs, status="claimed"),
    "list_claims": list_claims,
    "count_jobs": count_jobs,
    "read_rates": read_rates,
    "read_kind_rates": read_kind_rates,
    "list_events": list_events,
    "get_job": partial(get_job, job_id=MISSING_ID),
    "explain_job": partial(explain_job, job_id=MISSING_ID),
    "job_history": partial(job_history, job_id=MISSING_ID),
    "read_lane": partial(read_lane, lane_id=MISSING_ID),
    "lane_history": partial(lane_history, lane_id=MISSING_ID),
}


@pytest.mark.parametrize("name", QUERIES)
def test_unknown_or_disabled_principal_is_unauthenticated(queue: Queue, name: str) -> None:
    queue.principal("star", "*")
    queue.shampoo.registry.disable_principal("star")
    for client_id in ("star", "stranger", "operator", ""):
        with pytest.raises(Unauthenticated):
            queue.shampoo.execute(QUERIES[name](Caller(client_id)))


@pytest.mark.parametrize("name", QUERIES)
def test_revoked_token_is_unauthenticated(queue: Queue, name: str) -> None:
    queue.principal("star", "*")
    issued = queue.shampoo.registry.issue_token("star")
    credential = tokens.read(issued.token)
    assert credential
    scopes = Caller(credential), Operator(credential)
    for scope in scopes:
        with suppress(JobNotFound, UnknownLane):
            queue.shampoo.execute(QUERIES[name](scope))
    queue.shampoo.registry.revoke_token(issued.token_id)
    for scope in scopes:
        with pytest.raises(Unauthenticated):
            queue.shampoo.execute(QUERIES[name](scope))


@pytest.mark.costly
def test_operator_with_a_token_is_limited_to_its_grants(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    credential = tokens.read(queue.shampoo.registry.issue_token("a", scope="ops:write").token)
    assert credential
    run, operator = queue.shampoo.execute, Operator(credential)
    for name in ("list_jobs", "list_claimed_jobs", "list_claims", "count_jobs", "read_rates", "list_events"):
        query = QUERIES[name]
        assert run(query(operator)) == run(query(PROJECT_A)) != run(query(WILDCARD)) == run(query(Operator("root")))
    job_id = all_jobs(queue, PROJECT_A, status="queued")[0].job_id
    assert run(explain_job(operator, job_id)).claimable_by == run(explain_job(PROJECT_A, job_id)).claimable_by == ""
    with pytest.raises(Unauthenticated):
        run(events_after(operator, "boss"))
    assert run(list_lanes(operator)).entries == () != run(list_lanes(Operator("root"))).entries
    with pytest.raises(Unauthenticated):
        run(explain_claim(operator, "star"))


@pytest.mark.costly
def test_principal_sees_exactly_its_projects(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    run = queue.shampoo.execute
    assert all_jobs(queue, PROJECT_A) == [job for job in all_jobs(queue, WILDCARD) if job.project == "a"]
    assert all_jobs(queue, PROJECT_A, project="b") == all_jobs(queue, PROJECT_A, owner="one-b") == []
    claims = run(list_claims(WILDCARD)).claims
    assert run(list_claims(PROJECT_A)).claims == tuple(job for job in claims if job.project == "a")
    events = run(list_events(WILDCARD, event="job.", project="a", limit=1_000)).entries
    assert run(list_events(PROJECT_A, limit=1_000)).entries == events != ()


def test_hidden_jobs_do_not_affect_results(queue: Queue, clock: Clock) -> None:
    clients = add_principals(queue)
    queue.create(clients["boss"], 5, project="a")
    clients["a"].job_claim()

    def read_everything() -> list[Any]:
        names = ("list_jobs", "list_claimed_jobs", "list_claims", "count_jobs", "read_rates", "list_events")
        return [queue.shampoo.execute(QUERIES[name](PROJECT_A)) for name in names]

    before = read_everything()
    clients["boss"].create_many([{"kind": "k", "project": "b"}] * 130)
    queue.principal("other", "b").claim_many(40)
    assert read_everything() == before


def test_grant_does_not_cover_projects_with_similar_names(queue: Queue) -> None:
    projects = ("", "a", "a:k", "a%3Ak", "a;", "a-", "ab", "ä😀")
    conductor = queue.principal("boss", *projects, conductor=True)
    conductor.create_many({"kind": "k:ü", "project": project, "delay_seconds": 900} for project in projects)
    for n, project in enumerate(projects):
        queue.principal(f"w{n}", project)
        caller = Caller(f"w{n}")
        assert [row["project"] for row in queue.shampoo.execute(count_jobs(caller)).projects] == [project]
        assert [name for name in projects if all_jobs(queue, caller, status="delayed", project=name)] == [project]


def test_cursor_points_at_a_visible_job(queue: Queue) -> None:
    add_principals(queue)["boss"].create_many({"kind": "k", "project": project} for project in "a" + "b" * 150 + "a")
    first = queue.shampoo.execute(list_jobs(PROJECT_A, limit=1))
    assert first.cursor == str(first.entries[0].last_event)
    second = queue.shampoo.execute(list_jobs(PROJECT_A, limit=1, cursor=first.cursor))
    assert (len(second.entries), second.cursor) == (1, "")


@pytest.mark.parametrize("query", [get_job, explain_job, job_history])
def test_hidden_job_looks_missing(queue: Queue, query: Callable[..., Operation[Any]]) -> None:
    (hidden,) = queue.create(add_principals(queue)["boss"], project="b")
    queue.shampoo.execute(query(WILDCARD, hidden))
    for job_id in (hidden, MISSING_ID, "not an ID", "", "\ud800", "*"):
        with pytest.raises(JobNotFound) as error:
            queue.shampoo.execute(query(PROJECT_A, job_id))
        assert error.value.message == "job not found"


def test_forged_history_cursor_does_not_reach_another_job(queue: Queue) -> None:
    conductor = add_principals(queue)["boss"]
    hidden, own = (queue.create(conductor, project=project)[0] for project in "ba")
    (event,) = queue.shampoo.history(hidden)
    assert queue.shampoo.execute(job_history(PROJECT_A, own, cursor=str(event.id))).entries == ()


def test_lane_queries_follow_lane_list_visibility(queue: Queue) -> None:
    conductor, run = add_principals(queue)["boss"], queue.shampoo.execute
    queue.principal("participant", "a")
    queue.principal("ungranted-participant", "b")
    queue.principal("ungranted-conductor", conductor=True)
    quorum_id = queue.shampoo.registry.quorum_open("a", ["participant", "ungranted-participant"])
    lane_id = conductor.lane_create(quorum_id=quorum_id, repo="r").lane_id
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    for caller in map(Caller, ("boss", "star", "participant", "ungranted-conductor")):
        lane = run(read_lane(caller, lane_id))
        assert (lane["lane_id"], lane["state"], lane["repo"]) == (lane_id, "in_progress", "r")
        for page in (run(lane_history(caller, lane_id)), run(list_events(caller, event="lane."))):
            assert [event.event for event in page.entries] == ["lane.state_changed", "lane.created"]
    for caller in map(Caller, ("a", "all", "ungranted-participant")):
        assert run(list_events(caller, event="lane.")).entries == ()
        for query in (read_lane, lane_history):
            with pytest.raises(UnknownLane) as error:
                run(query(caller, lane_id))
            assert error.value.message == "unknown_lane"
