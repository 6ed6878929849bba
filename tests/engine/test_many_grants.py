"""A principal with more grants than a script lists: it serves all its tenants, and sees no others."""

import pytest

from shampoo_queue import Client, admin
from shampoo_queue.contract.errors import InvalidArgument, LimitReached, PrincipalExists
from shampoo_queue.operations.jobs.bulk import worker_finish_and_claim
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.queries.records import list_jobs
from shampoo_queue.operations.queries.scope import find_grants
from shampoo_queue.operations.reports.counts import count_jobs
from shampoo_queue.operations.reports.rates import read_rates
from tests.support.cli import Cli
from tests.support.queue import Queue

TENANTS = [f"tenant-{number:04}" for number in range(1_200)]
OTHERS = [f"other-{number:03}" for number in range(300)]


@pytest.fixture
def app(queue: Queue) -> Client:
    return queue.principal("app", *TENANTS, conductor=True)


@pytest.fixture
def rival(queue: Queue) -> Client:
    """Another principal, whose jobs are ahead in every index."""
    client = queue.principal("rival", *OTHERS, conductor=True)
    client.create_many({"kind": "k", "project": project} for project in OTHERS)
    return client


def test_claim_finds_a_tenant_behind_other_projects(app: Client, rival: Client) -> None:
    job_id = app.enqueue(kind="k", project=TENANTS[-1]).job_id

    assert [claim.job_id for claim in app.claim_many(5, kind="k")] == [job_id]


def test_idle_worker_is_woken_only_for_its_tenants(queue: Queue, app: Client) -> None:
    rival = queue.principal("rival", "other", conductor=True)
    app.execute(worker_finish_and_claim(app.caller, [], ClaimSpec.for_kind(1, "k", 60), waiter="idle"))

    rival.enqueue(kind="k", project="other")
    assert not queue.command("EXISTS", queue.key("wake", "idle"))
    app.enqueue(kind="k", project=TENANTS[-1])
    assert queue.command("LLEN", queue.key("wake", "idle")) == 1


@pytest.mark.costly
def test_queries_show_every_tenant_and_no_other_project(app: Client, rival: Client) -> None:
    active = TENANTS[::4]
    app.create_many({"kind": kind, "project": project} for project in active for kind in ("k", "l"))
    for claim in app.claim_many(100, kind="k"):
        app.complete(claim)
    rival.complete(rival.job_claim())
    for client, project in ((app, TENANTS[-1]), (rival, OTHERS[0])):
        client.batch_create("b", project=project)
        client.add_schedule("s", "0 0 1 1 *", project=project)

    assert [batch.project for batch in app.batches().batches] == [TENANTS[-1]]
    assert [schedule["project"] for schedule in app.schedules()] == [TENANTS[-1]]
    assert {row["kind"]: row["queued"] for row in app.execute(count_jobs(app.caller)).kinds} == {"k": 200, "l": 300}
    assert sum(bucket["completed"] for bucket in app.execute(read_rates(app.caller))) == 100
    assert {job.project for job in app.execute(list_jobs(app.caller, kind="k")).entries} == set(active[-100:])


@pytest.mark.costly
def test_routine_check_reads_only_the_grants_that_it_asks_for(app: Client) -> None:
    assert app.execute(find_grants(app.caller, [TENANTS[5], "other"])) == ([TENANTS[5]], False)
    assert app.grants() == TENANTS


@pytest.mark.costly
def test_interrupted_registration_is_completed_by_repeating_it(queue: Queue) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("app", grants=TENANTS[:1_000])

    registry.add_principal("app", grants=TENANTS)

    assert registry.principals()[0].grants == tuple(TENANTS)
    for other in ({"grants": TENANTS[:-1]}, {"grants": [*TENANTS, "a"]}, {"grants": TENANTS, "conductor": True}):
        with pytest.raises(PrincipalExists):
            registry.add_principal("app", **other)


@pytest.mark.costly
def test_doctor_compares_grants_that_fill_several_pages_of_events(unaudited: Queue) -> None:
    unaudited.principal("app", *TENANTS)
    assert admin.doctor(unaudited.shampoo) == []
    unaudited.command("HDEL", unaudited.key("principal", "app"), f"grant:{TENANTS[0]}")
    assert [finding.code for finding in admin.doctor(unaudited.shampoo)] == ["record_altered"]


def test_init_says_what_the_wildcard_does_not_allow(queue: Queue) -> None:
    assert "but not create" in Cli(queue).run("init", "--project", "*").err
    assert "but not create" not in Cli(queue).run("init", "--project", "shop").err


@pytest.mark.integration
def test_principal_can_have_100_000_grants(unaudited: Queue) -> None:
    registry = unaudited.shampoo.registry
    tenants = [f"tenant-{number}" for number in range(100_000)]
    with pytest.raises(InvalidArgument):
        registry.add_principal("app", grants=[*tenants, "more"])
    registry.add_principal("app", grants=tenants)

    with pytest.raises(LimitReached):
        registry.ensure_principal("app", conductor=True, grants=["tenant-1", "more"])
    assert Cli(unaudited).run("init", "--as", "app").status != 0
    assert not registry.principals()[0].conductor
    assert not registry.grant("app", "tenant-7")
    registry.revoke("app", "tenant-7")
    assert registry.ensure_principal("app", conductor=True, grants=["more"])

    app = unaudited.shampoo.client("app")
    job_id = app.enqueue(kind="k", project="more").job_id
    assert app.claim_wait(kind="k", timeout=1).job_id == job_id
