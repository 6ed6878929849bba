"""Pausing a schedule, running it by hand, and its jobs' ticks. The fake clock starts at 2027-01-15 08:00 UTC."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from shampoo_queue import Client, Job
from shampoo_queue.admin.export import export_pages
from shampoo_queue.contract.errors import Denied, InvalidArgument, QuotaExceeded, ScheduleNotFound, UniqueKeyInUse
from shampoo_queue.operations.schedules import FireResult, fire_schedules
from shampoo_queue.shell.environment import build_environment
from tests.support.cli import Cli
from tests.support.queue import Clock, Queue

DAY = 86_400
DAILY: dict[str, Any] = {"cron": "30 0 * * *", "timezone": "Asia/Tokyo", "project": "p"}  # 15:30 UTC of the day before
IN_CODE = DAILY | {"kind": "report"}
BACKENDS = ["memory", "valkey", "redis7", pytest.param("cluster", marks=pytest.mark.slow)]


@pytest.fixture
def owner(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "p", conductor=True)


def fire(client: Client, *declared: dict[str, Any], replace: bool = False) -> FireResult:
    return client.execute(fire_schedules(client.caller, declared, replace=replace))


def claim_tick(client: Client) -> str | None:
    tick = Job.from_claim(client.job_claim(), "default").tick
    return tick.isoformat() if tick else None


@pytest.mark.parametrize("engine", BACKENDS, indirect=True)
@pytest.mark.parametrize("is_polled", [True, False])
def test_paused_schedule_creates_nothing_and_catches_up_nothing(clock: Clock, owner: Client, is_polled: bool) -> None:
    owner.add_schedule("s", **DAILY)
    assert [owner.pause_schedule("s", project="p") for _ in range(2)] == [True, False]
    clock.advance(3 * DAY)
    assert fire(owner) == {"job_ids": [], "wait_seconds": 5, "problems": [], "denied": []}
    assert [(each["status"], each["next_at"]) for each in owner.schedules()] == [("paused", "")]

    assert [owner.resume_schedule("s", project="p") for _ in range(2)] == [True, False]
    if is_polled:
        assert not fire(owner)["job_ids"]
    (schedule,) = owner.schedules()
    assert (schedule["status"], schedule["next_at"][:16], schedule["last_at"]) == ("active", "2027-01-18T15:30", "")

    clock.advance(DAY)
    assert len(fire(owner)["job_ids"]) == 1
    assert claim_tick(owner) == "2027-01-19T00:30:00+09:00"


def test_pause_outlasts_deploys_and_a_long_absence(clock: Clock, owner: Client) -> None:
    fire(owner, IN_CODE, replace=True)
    owner.pause_schedule("report", project="p")
    clock.advance(40 * DAY)
    fire(owner)  # a server, between two deploys

    assert not fire(owner, IN_CODE | {"cron": "0 1 * * *"}, replace=True)["job_ids"]
    assert [(each["name"], each["status"]) for each in owner.schedules()] == [("code:report", "paused")]


def test_late_job_knows_the_latest_tick_on_every_attempt(clock: Clock, owner: Client) -> None:
    owner.add_schedule("s", **DAILY)
    clock.advance(3 * DAY)
    (job_id,) = fire(owner)["job_ids"]

    assert claim_tick(owner) == "2027-01-18T00:30:00+09:00"
    clock.advance(DAY)
    claims = [owner.job_claim(request_id="resent") for _ in range(2)]
    environments = [build_environment({}, Job.from_claim(claim, "default"), None) for claim in claims]
    assert [each["SHAMPOO_JOB_TICK"] for each in environments] == ["2027-01-18T00:30:00+09:00"] * 2
    assert owner.job(job_id).tick == datetime(2027, 1, 17, 15, 30, tzinfo=UTC)


def test_other_jobs_have_no_tick(owner: Client) -> None:
    owner.enqueue(kind="k", project="p", max_attempts=2)
    job = Job.from_claim(owner.job_claim(), "default")

    assert (job.tick, build_environment({}, job, None)["SHAMPOO_JOB_TICK"]) == (None, "")


@pytest.mark.parametrize("engine", BACKENDS, indirect=True)
@pytest.mark.parametrize(
    ("arguments", "tick"),
    [
        ((), "2027-01-15T17:00:00+09:00"),
        (("--tick", "2026-12-24"), "2026-12-24T00:00:00+09:00"),
        (("--tick", "2026-12-24t15:30z"), "2026-12-25T00:30:00+09:00"),
    ],
)
def test_run_creates_one_job_while_paused(queue: Queue, owner: Client, arguments: tuple[str, ...], tick: str) -> None:
    owner.add_schedule("s", **DAILY, payload="x", priority=3, ttl_seconds=60)
    owner.pause_schedule("s", project="p")
    before = owner.schedules()

    if queue.engine.url.startswith("memory:"):
        given = datetime.fromisoformat(arguments[1].upper()) if arguments else None
        job_id = owner.run_schedule("s", project="p", tick=given)
    else:
        job_id = Cli(queue).done("schedule", "run", "s", "--project", "p", *arguments)["job_id"]

    job = owner.job(job_id, payload=True)
    assert (job.kind, job.payload, job.priority, job.start_by) == ("s", "x", 3, job.created_at + timedelta(seconds=60))
    assert claim_tick(owner) == tick
    assert owner.schedules() == before


def test_refused_run_creates_nothing(queue: Queue, owner: Client) -> None:
    owner.add_schedule("unique", **DAILY, unique_key="u")
    owner.add_schedule("s", **DAILY)
    owner.run_schedule("unique", project="p")
    queue.shampoo.ops.change_setting("max_jobs", 1, project="p")
    events = queue.events()

    with pytest.raises(UniqueKeyInUse):
        owner.run_schedule("unique", project="p")
    with pytest.raises(QuotaExceeded):
        owner.run_schedule("s", project="p")
    for tick in (None, datetime.fromisoformat("2027-01-01")):
        with pytest.raises(ScheduleNotFound):
            owner.run_schedule("missing", project="p", tick=tick)
    with pytest.raises(InvalidArgument, match="after 1970"):
        owner.run_schedule("s", project="p", tick=datetime.min.replace(tzinfo=UTC))
    assert "write it like" in Cli(queue).run("schedule", "run", "s", "--tick", "yesterday").err
    assert queue.events() == events


@pytest.mark.parametrize("method", ["pause_schedule", "resume_schedule", "run_schedule"])
@pytest.mark.parametrize(("grant", "conductor"), [("p", False), ("*", True), ("other", True)])
def test_controls_need_the_right_to_create(
    queue: Queue, owner: Client, method: str, grant: str, conductor: bool
) -> None:
    owner.add_schedule("s", **DAILY)
    client = queue.principal("x", grant, conductor=conductor)

    for name in ("s", "missing"):
        with pytest.raises(Denied):
            getattr(client, method)(name, project="p")


def test_command_line_pauses_and_resumes(queue: Queue, owner: Client) -> None:
    owner.add_schedule("s", **DAILY)
    cli = Cli(queue)

    for action, status in (("pause", "paused"), ("resume", "active")):
        assert cli.done("schedule", action, "s", "--project", "p")["changed"]
        assert [each["status"] for each in cli.done("schedule", "list")["schedules"]] == [status]
    assert cli.run("schedule", "pause", "s").error.endswith("schedule_not_found")


def test_export_has_the_pause_and_the_tick(queue: Queue, owner: Client) -> None:
    owner.add_schedule("s", **DAILY)
    owner.pause_schedule("s", project="p")
    owner.run_schedule("s", project="p")

    (schedule,), (job,) = (next(export_pages(queue.shampoo, f"{part}:0")) for part in ("schedules", "jobs"))

    assert (schedule["status"], job["tick"]) == ("paused", "2027-01-15T08:00:00.000Z")
