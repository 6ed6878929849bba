"""A status on a page follows the engine's rules, and agrees with the command line."""

from collections.abc import Callable

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import Unauthenticated, Unavailable
from shampoo_queue.operations.jobs.workers import remove_worker, send_heartbeat
from shampoo_queue.operations.manage.controls import PauseTarget
from shampoo_queue.operations.schedules import fire_schedules
from tests.server.ui.helpers import Browser, SignIn, check_page, find_link
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue

ON_COPY = "revoke this access on the copy too"
PAUSES = [("holder", "host/1"), ("principal", "w")]


@pytest.fixture
def boss(queue: Queue, clock: Clock) -> Client:
    return queue.principal("boss", "p", conductor=True)


@pytest.fixture
def viewer(sign_in: SignIn, clock: Clock) -> Browser:
    return sign_in("ada", "*")


@pytest.fixture
def worker(queue: Queue, clock: Clock) -> Client:
    return beat(queue.principal("w", "p", holder="host/1"))


def beat(client: Client, worker_id: str = "1") -> Client:
    client.execute(send_heartbeat(client.caller, worker_id, ["k"], 4, 0))
    return client


def read(browser: Browser, path: str) -> str:
    return " ".join(check_page(browser.get(path)).text.split())


def list_links(browser: Browser, path: str, start: str) -> list[str]:
    links = [each["href"] for tag, each in check_page(browser.get(path)).tags if tag == "a"]
    return [link for link in links if link.startswith(start)]


def list_statuses(queue: Queue) -> dict[str, str]:
    return {row["holder"]: row["status"] for row in Cli(queue).done("who")["workers"]}


# Pauses


@pytest.mark.parametrize(("target", "name"), PAUSES)
def test_job_names_the_pause_of_its_only_worker(
    queue: Queue, boss: Client, worker: Client, viewer: Browser, target: PauseTarget, name: str
) -> None:
    _, job_id = queue.create(boss, 2, project="p")
    worker.job_claim()  # a lease and a recent claim must not hide the pause
    queue.shampoo.ops.pause(target, name)
    page = read(viewer, f"/ui/jobs/{job_id}")
    assert "Not claimable" in page and f"The {target}" in page and "would claim the job is paused" in page
    assert "next in line" not in page
    assert Cli(queue).done("explain", job_id)["reason"] == f"{target}_drained"
    assert f"{target} paused" in read(viewer, "/ui/workers")
    assert list_statuses(queue) == {"host/1": f"{target}_paused"}
    overview = read(viewer, "/ui/")
    assert "Only paused workers serve k" in overview and f"Paused {target}s: {name}" in overview
    assert Cli(queue).done("status")["unserved"] == [{"kind": "k", "projects": ["p"], "jobs": 1, "paused": True}]
    # The tool answers for its caller, whom the engine would give the job.
    answer = Cli(queue).done("call", "job_explain", "--as", "boss", "--job-id", job_id)
    assert answer["claimable"] and "is paused" in answer["message"]
    queue.shampoo.ops.resume(target, name)
    assert "next in line" in read(viewer, f"/ui/jobs/{job_id}")


@pytest.mark.parametrize("other", [beat, Client.job_claim], ids=["worker", "executor"])
@pytest.mark.usefixtures("worker")
def test_pause_is_no_obstacle_while_someone_else_serves_the_job(
    queue: Queue, boss: Client, viewer: Browser, other: Callable[[Client], object]
) -> None:
    _, job_id = queue.create(boss, 2, project="p")
    other(queue.principal("other", "p"))
    queue.shampoo.ops.pause("holder", "host/1")
    queue.shampoo.ops.pause("principal", "ada")  # the viewer claims nothing anyway
    assert "The job can be claimed now. Claimable for" in read(viewer, f"/ui/jobs/{job_id}")
    assert queue.shampoo.ops.status().unserved == ()


def test_tenant_learns_only_of_its_own_pauses(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    queue.create(boss, project="p")
    pauses: dict[str, PauseTarget] = {"p": "project", "hidden": "project", "hidden/1": "holder", "hidden-kind": "kind"}
    for name, target in pauses.items():
        queue.shampoo.ops.pause(target, name)
    page = read(sign_in("tenant", "p"), "/ui/")
    assert "Paused projects: p." in page and "hidden" not in page


# Workers


@pytest.mark.costly
def test_crashed_worker_is_silent_wherever_its_jobs_are_shown(
    queue: Queue, clock: Clock, boss: Client, worker: Client, viewer: Browser
) -> None:
    lane_id = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p", ["boss"])).lane_id
    (job_id,) = queue.create(boss, project="p", lane_id=lane_id)
    queue.create(boss, 3, project="p")
    for _ in range(3):
        worker.job_claim()
    queue.shampoo.client("w", holder="agent").job_claim()
    clock.advance(29)
    assert list_statuses(queue) == {"host/1": "live", "agent": "no_heartbeat"}
    clock.advance(31)
    beat(queue.shampoo.client("w", holder="host/2"), "2")  # must not erase what is known of the other
    assert list_statuses(queue) == {"host/1": "silent", "host/2": "live", "agent": "no_heartbeat"}
    assert "host/1 silent k 3 held" in read(viewer, "/ui/workers")
    assert read(viewer, "/ui/").count("silent") == 3
    assert "worker silent" in read(viewer, "/ui/lanes")
    assert "has gone silent" in read(viewer, f"/ui/jobs/{job_id}")
    assert Cli(queue).done("explain", job_id)["holder_silent"]
    beat(worker)
    assert list_statuses(queue)["host/1"] == "live"
    assert "silent" not in read(viewer, f"/ui/jobs/{job_id}")


def test_worker_of_a_disabled_principal_is_not_live(queue: Queue, worker: Client) -> None:
    queue.shampoo.registry.disable_principal("w")
    assert list_statuses(queue) == {"host/1": "disabled"}
    queue.shampoo.registry.enable_principal("w")
    worker.execute(remove_worker(worker.caller, "1"))
    assert list_statuses(queue) == {}


def test_count_of_a_worker_leads_to_its_jobs(queue: Queue, boss: Client, worker: Client, viewer: Browser) -> None:
    own, other = queue.create(boss, 2, project="p")
    worker.job_claim()
    queue.shampoo.client("w", holder="host/2").job_claim()
    link, _ = list_links(viewer, "/ui/workers", "/ui/jobs?")
    assert set(list_links(viewer, link, "/ui/jobs/")) == {f"/ui/jobs/{own}"}
    assert "Cancel 1 job?" in read(viewer, list_links(viewer, link, "/ui/bulk/cancel")[0])
    assert [job["job_id"] for job in Cli(queue).done("job", "list", "--holder", "host/2")["jobs"]] == [other]


def test_counts_of_the_overview_lead_to_their_jobs(queue: Queue, boss: Client, viewer: Browser) -> None:
    (job_id,) = queue.create(boss, project="p")
    links = list_links(viewer, "/ui/", "/ui/jobs?kind=k")
    assert len(links) == 2  # the warning and the backlog
    for link in links:
        assert f"/ui/jobs/{job_id}" in list_links(viewer, link, "/ui/jobs/")


@pytest.mark.costly
def test_cause_leads_to_the_jobs_that_it_does_not_show(queue: Queue, boss: Client, viewer: Browser) -> None:
    job_ids = queue.create(boss, 21, project="p")
    queue.shampoo.ops.cancel_many(job_ids, "oops")
    (cause,) = list_links(viewer, "/ui/failures", "/ui/failures?")
    (link,) = set(list_links(viewer, cause, "/ui/jobs?"))
    assert set(list_links(viewer, link, "/ui/jobs/")) == {f"/ui/jobs/{job_id}" for job_id in job_ids}


# Schedules


def test_skipped_tick_is_not_a_run(queue: Queue, clock: Clock, boss: Client, viewer: Browser) -> None:
    def tick() -> list[str]:
        clock.advance(60)
        return boss.execute(fire_schedules(boss.caller))["job_ids"]

    boss.add_schedule("sync", "* * * * *", project="p", unique_key="sync")
    (job_id,) = tick()
    ran_at = boss.schedules()[0]["last_at"]
    assert tick() == tick() == []
    (row,) = Cli(queue).done("schedule", "list")["schedules"]
    assert (row["status"], row["blocked_by"], row["last_at"]) == ("skipped", job_id, ran_at)
    assert row["skipped_at"] > ran_at
    assert "Its last tick created no job" in read(viewer, "/ui/schedules")
    assert list_links(viewer, "/ui/schedules", "/ui/jobs/") == [f"/ui/jobs/{job_id}"]
    queue.shampoo.ops.cancel(job_id, "stuck")
    assert queue.shampoo.ops.explain_claim("boss").reason == "scheduled"
    assert tick()
    (row,) = boss.schedules()
    assert (row["status"], row["skipped_at"]) == ("active", "") and row["last_at"] > ran_at


def test_schedule_that_nobody_fires_is_overdue(clock: Clock, boss: Client) -> None:
    boss.add_schedule("sync", "* * * * *", project="p")
    clock.advance(120)
    assert boss.schedules()[0]["status"] == "active"
    clock.advance(1)
    assert boss.schedules()[0]["status"] == "overdue"


# Access


def test_token_is_blocked_while_its_principal_is_disabled(queue: Queue, clock: Clock, viewer: Browser) -> None:
    registry = queue.shampoo.registry
    queue.principal("leaky", "p")
    token = registry.issue_token("leaky")
    registry.issue_token("leaky", expires_seconds=5)
    clock.advance(5)
    registry.disable_principal("leaky")
    assert [row["status"] for row in Cli(queue).done("token", "list")["tokens"]] == ["live", "blocked", "expired"]
    assert f"{token.token_id} blocked" in read(viewer, "/ui/principals")
    viewer.send(viewer.find_form("/ui/principals", f"Revoke {token.token_id}"))
    registry.enable_principal("leaky")
    assert [each.status for each in registry.tokens()] == ["live", "revoked", "expired"]


def test_page_revokes_a_token_during_a_pause(queue: Queue, sign_in: SignIn, anonymous: Browser) -> None:
    thief = sign_in("leaky", "p")
    token_id = queue.shampoo.registry.tokens()[-1].token_id
    queue.principal("ada", "*", conductor=True)
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    queue.shampoo.ops.pause_profile()
    assert anonymous.post("/ui/sign-in", token=token).status_code == 303
    assert thief.get("/ui/jobs").status_code == 200
    page = anonymous.send(anonymous.find_form("/ui/principals", f"Revoke {token_id}"))
    assert "Token revoked." in page.text and ON_COPY in page.text
    assert thief.get("/ui/jobs").status_code == 303


def test_commands_revoke_access_during_a_pause(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    cli, registry = Cli(queue), queue.shampoo.registry
    leaky = queue.principal("leaky", "p", "q", "r")
    token_id = registry.issue_token("leaky").token_id
    assert "warning" not in cli.done("principal", "revoke", "leaky", "r")
    queue.shampoo.ops.pause_profile()
    assert registry.revoke("leaky", "q") and ON_COPY in caplog.text
    commands = [("token", "revoke", token_id), ("principal", "revoke", "leaky", "p"), ("principal", "disable", "leaky")]
    for changed in (True, False):
        for command in commands:
            reply = cli.done(*command)
            assert reply["changed"] is changed and ON_COPY in reply["warning"]
    with pytest.raises(Unauthenticated):
        leaky.lane_list()


def test_pause_still_refuses_to_give_access(queue: Queue) -> None:
    queue.principal("w", "p")
    task_id = queue.shampoo.registry.add_task()
    queue.shampoo.registry.disable_principal("w")
    queue.shampoo.ops.pause_profile()
    before = queue.contents()
    with queue.connect(retry_seconds=0) as shampoo:
        registry = shampoo.registry
        changes: list[Callable[[], bool]] = [
            lambda: registry.enable_principal("w"),
            lambda: registry.set_conductor("w"),
            lambda: registry.grant("w", "q"),
            lambda: registry.close_task(task_id),
        ]
        for change in changes:
            with pytest.raises(Unavailable, match="paused"):
                change()
    assert queue.contents() == before


# Text


@pytest.mark.parametrize("repo", ["https://deploy:hunter2@git.example/shop.git", "https://deploy:hunter2@git.example"])
def test_password_of_a_repository_is_masked(queue: Queue, boss: Client, viewer: Browser, repo: str) -> None:
    lane_id = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p", ["boss"]), repo=repo).lane_id
    queue.create(boss, project="p", lane_id=lane_id)
    for path in ("/ui/lanes", f"/ui/lanes/{lane_id}"):
        assert "hunter2" not in viewer.get(path).text
    assert "***@git.example" in read(viewer, f"/ui/lanes/{lane_id}")
    for shown in (Cli(queue).run("job", "list"), Cli(queue).run("lane", "show", lane_id, tty=True)):
        assert b"***@git.example" in shown.out and b"hunter2" not in shown.out


def test_run_time_counts_every_attempt(queue: Queue, clock: Clock, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    queue.create(boss, project="p")
    for seconds, end in ((0.9, boss.release), (0.8, boss.release), (0.1, boss.complete)):
        claim = boss.job_claim()
        clock.advance(seconds)
        end(claim)
    ada = sign_in("ada", "p")
    for path in ("/ui/kinds?kind=k", "/ui/"):
        assert "running 600 ms" in read(ada, path)


def test_job_behind_other_groups_has_no_place_in_line(queue: Queue, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    last = [boss.enqueue(kind="k", project="p", group=group).job_id for group in "aabbcc"][-1]
    page = read(sign_in("ada", "p"), f"/ui/jobs/{last}")
    assert "Claimable for" in page and "ahead of it" not in page and "next in line" not in page


def test_explanations_have_no_raw_backticks(queue: Queue, clock: Clock, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    job_id = boss.enqueue(kind="k", project="p", max_attempts=1).job_id
    boss.job_claim(lease_seconds=1)
    clock.advance(2)
    ada = sign_in("ada", "p")
    for path in (f"/ui/jobs/{job_id}", find_link(ada, "/ui/failures", "lease expired")):
        page = ada.get(path).text
        assert "<code>lease_seconds</code>" in page and "`" not in page


def test_overview_and_job_say_within_a_minute_that_the_only_worker_is_gone(
    queue: Queue, clock: Clock, sign_in: SignIn
) -> None:
    boss, worker = queue.principal("boss", "p", conductor=True), queue.principal("w", "p")
    worker.execute(send_heartbeat(worker.caller, "1", ["k"], 1, 0))
    _, job_id = queue.create(boss, 2, project="p")
    worker.job_claim()
    clock.advance(31)
    ada = sign_in("ada", "p")
    assert "No worker serves k" in read(ada, "/ui/") and "no worker serves it" in read(ada, f"/ui/jobs/{job_id}")


def test_times_of_a_schedule_name_their_zone_on_a_phone(queue: Queue, sign_in: SignIn) -> None:
    queue.principal("boss", "p", conductor=True).add_schedule("nightly", "0 3 * * *", kind="k", project="p")
    tags = check_page(sign_in("ada", "p").get("/ui/schedules")).tags
    assert {"Last run (UTC)", "Next run (UTC)"} <= {attributes.get("data-label") for _, attributes in tags}
