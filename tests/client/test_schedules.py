"""Cron schedules through the client, on a fake clock that starts at 2027-01-15 08:00 UTC."""

import json
import uuid
from datetime import datetime, timedelta
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue import Client, Shampoo
from shampoo_queue.client.periodic import Scheduler
from shampoo_queue.contract.errors import Denied, InvalidArgument, QuotaExceeded
from shampoo_queue.operations import schedules
from shampoo_queue.operations.cron import next_tick
from shampoo_queue.operations.schedules import fire_schedules, list_schedules
from shampoo_queue.storage.protocol import Operation, Sleep
from tests.support.cli import Cli, on_terminal
from tests.support.queue import Clock, Queue

MINUTELY = "* * * * *"
OLD: dict[str, Any] = {"kind": "k", "cron": MINUTELY, "project": "p"}
NEW = OLD | {"cron": "*/2 * * * *"}


@pytest.fixture
def owner(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "p", conductor=True)


@pytest.fixture
def worker(queue: Queue, owner: Client) -> Client:
    """A principal that is not a conductor, in a project with the minutely schedule ``s``."""
    owner.add_schedule("s", **OLD)
    return queue.principal("w", "p")


def fire(client: Client, *declared: dict[str, Any], replace: bool = False) -> int:
    return len(client.execute(fire_schedules(client.caller, declared, replace=replace))["job_ids"])


def to_ms(time: str) -> int:
    return int(datetime.fromisoformat(time).timestamp() * 1000)


def fire_raw(client: Client, version: str, tick: int, next_tick: int, newest: int | None = None) -> Any:
    arguments = (
        "",
        "p:s",
        version,
        str(tick),
        str(next_tick),
        str(uuid.uuid4()),
        str(tick if newest is None else newest),
    )
    return client.execute(client.caller.run_script("schedule_fire", *arguments))[0]


@pytest.mark.parametrize("engine", ["memory", "valkey"], indirect=True)
def test_tick_creates_one_job_as_the_owner(queue: Queue, clock: Clock, owner: Client, worker: Client) -> None:
    assert owner.add_schedule("s", **OLD, payload="é", max_attempts=2)
    clock.advance(59)
    nothing_due = {"job_ids": [], "wait_seconds": 1, "problems": [], "denied": []}
    assert worker.execute(fire_schedules(worker.caller)) == nothing_due
    clock.advance(1)
    assert [fire(worker), fire(worker)] == [1, 0]
    claim = worker.job_claim()
    created = queue.shampoo.history(claim.job_id)[0]
    assert (claim.payload, claim.meta.max_attempts, created["actor"], created["holder"]) == ("é", 2, "c", "schedule/s")
    assert [owner.remove_schedule("s", project="p") for _ in range(2)] == [True, False]


def test_missed_ticks_collapse_and_survive_adding_again(clock: Clock, owner: Client, worker: Client) -> None:
    clock.advance(3600)
    assert not owner.add_schedule("s", **OLD)
    assert [fire(worker), fire(worker)] == [1, 0]


@pytest.mark.parametrize("engine", ["memory", "valkey"], indirect=True)
def test_job_of_a_late_tick_fails_and_can_be_retried(clock: Clock, owner: Client) -> None:
    owner.add_schedule("s", "30 3 * * *", kind="k", project="p", ttl_seconds=600)
    clock.set(to_ms("2027-01-18T12:00Z"))
    (job_id,) = owner.execute(fire_schedules(owner.caller))["job_ids"]
    assert not owner.job_claim()
    job = owner.job(job_id)
    assert (job.status, job.reason) == ("failed", "not started within its ttl_seconds")
    owner.retry(job_id)
    assert owner.job_claim().job_id == job_id


@pytest.mark.parametrize(
    ("options", "late_seconds", "due_at", "start_by", "runs"),
    [
        ({"ttl_seconds": 600}, 599, None, "09:10", True),
        ({"ttl_seconds": 600}, 600, None, "09:10", False),
        ({"ttl_seconds": 600, "delay_seconds": 300}, 60, "09:05", "09:15", False),
        ({"ttl_seconds": 600, "delay_seconds": 300}, 899, None, "09:15", True),
        ({"ttl_seconds": 600, "delay_seconds": 300}, 900, None, "09:15", False),
        ({"delay_seconds": 300}, 1800, "09:35", None, False),
        ({}, 1800, None, None, True),
    ],
)
def test_deadline_and_its_delay_count_from_the_tick(
    clock: Clock, owner: Client, options: Any, late_seconds: int, due_at: str | None, start_by: str | None, runs: bool
) -> None:
    owner.add_schedule("s", "0 * * * *", kind="k", project="p", **options)
    clock.advance(3600 + late_seconds)
    (job_id,) = owner.execute(fire_schedules(owner.caller))["job_ids"]
    job = owner.job(job_id)
    assert [time and f"{time:%H:%M}" for time in (job.due_at, job.start_by)] == [due_at, start_by]
    assert owner.job_claim().claimed == runs


@pytest.mark.parametrize(
    ("cron", "now", "newest_tick", "max_searches"),
    [
        ("* * * * * *", "2028-01-15T08:00:00.500Z", "2028-01-15T08:00:00Z", 10),
        ("30 3 * * *", "2028-01-15T11:00Z", "2028-01-15T02:30Z", 10),
        ("* * 3 * * *", "2028-01-15T11:00Z", "2028-01-15T02:59:59Z", 100),
        ("0 9 * * 1-5", "2027-02-07T11:00Z", "2027-02-05T08:00Z", 20),
        ("30 2 * * *", "2027-03-28T11:00Z", "2027-03-28T01:00Z", 10),  # the clock skips 02:30
        ("30 2 * * *", "2027-10-31T11:00Z", "2027-10-31T00:30Z", 10),  # the clock repeats 02:30
        ("*/20 2 * * *", "2027-10-31T01:10Z", "2027-10-31T01:00Z", 20),
    ],
)
def test_deadline_counts_from_the_newest_missed_tick(
    clock: Clock, owner: Client, cron: str, now: str, newest_tick: str, max_searches: int
) -> None:
    owner.add_schedule("s", cron, timezone="Europe/Berlin", kind="k", project="p", ttl_seconds=1)
    clock.set(to_ms(now))
    with patch("shampoo_queue.operations.cron.next_tick", wraps=next_tick) as search:
        (job_id,) = owner.execute(fire_schedules(owner.caller))["job_ids"]
    assert owner.job(job_id).start_by == datetime.fromisoformat(newest_tick) + timedelta(seconds=1)
    assert search.call_count <= max_searches


@pytest.mark.parametrize(
    ("options", "late_seconds", "is_late"),
    [
        ({"ttl_seconds": 600}, 599, False),
        ({"ttl_seconds": 600}, 600, True),
        ({"ttl_seconds": 600}, 3600, False),  # a newer tick is on time
        ({"ttl_seconds": 600, "delay_seconds": 300}, 899, False),
        ({"ttl_seconds": 600, "delay_seconds": 300}, 900, True),
        ({}, 1800, False),
    ],
)
def test_late_tick_logs_one_warning_whose_command_runs_the_job(
    queue: Queue,
    clock: Clock,
    owner: Client,
    caplog: pytest.LogCaptureFixture,
    options: Any,
    late_seconds: int,
    is_late: bool,
) -> None:
    owner.add_schedule("hourly", "0 * * * *", kind="k", project="p", **options)
    clock.advance(3600 + late_seconds)
    scheduler = Scheduler(owner.caller, queue.profile)
    for _ in range(2):
        scheduler.poll(owner.execute)
    assert len(caplog.messages) == is_late
    for warning in caplog.messages:
        assert "schedule 'hourly'" in warning and "ttl_seconds" in warning
        assert not owner.job_claim().claimed
        Cli(queue).done(*warning.partition(": shampoo ")[2].split(), env={"SHAMPOO_PROFILE": None})
    assert owner.job_claim().claimed


def test_searches_for_newest_ticks_are_separated_by_pauses(clock: Clock, owner: Client) -> None:
    for name in "abc":
        owner.add_schedule(name, **OLD, ttl_seconds=600)
    owner.add_schedule("without-limit", **OLD)
    owner.add_schedule("not-due", "0 0 * * *", kind="k", project="p", ttl_seconds=600)
    clock.advance(3600)
    order = []

    def record_pauses() -> Operation[Any]:
        firing, reply = fire_schedules(owner.caller), None
        try:
            while True:
                step = firing.send(reply)
                if isinstance(step, Sleep):
                    order.append("pause")
                reply = yield step
        except StopIteration as stop:
            return stop.value

    def record_search(_cron: str, _timezone: str, _due_ms: int, now_ms: int) -> int:
        order.append("search")
        return now_ms

    with patch.object(schedules, "find_newest_tick", record_search):
        assert len(owner.execute(record_pauses())["job_ids"]) == 4
    assert order == ["pause", "search"] * 4


def test_unknown_time_zone_does_not_block_the_other_searches(queue: Queue, clock: Clock, owner: Client) -> None:
    for name in "ab":
        owner.add_schedule(name, **OLD, ttl_seconds=600)
    queue.command("HSET", queue.key("schedule", "p", "a"), "timezone", "Mars/Olympus")
    clock.advance(60)
    result = owner.execute(fire_schedules(owner.caller))
    (problem,) = result["problems"]
    assert len(result["job_ids"]) == 1 and problem.startswith("schedule 'a'")
    owner.remove_schedule("a", project="p")


def test_newest_tick_is_validated_before_any_write(queue: Queue, clock: Clock, owner: Client) -> None:
    owner.add_schedule("s", **OLD, ttl_seconds=60)
    version, tick = queue.command("HGET", queue.key("schedule", "p", "s"), "version").decode(), clock.now + 60_000
    clock.advance(60)
    with pytest.raises(InvalidArgument):
        fire_raw(owner, version, tick, tick + 60_000, newest=0)
    assert fire(owner) == 1


def test_removing_a_schedule_repairs_it_after_the_clock_was_set_back(clock: Clock, owner: Client) -> None:
    owner.add_schedule("s", **OLD)
    fire(owner, OLD)
    clock.advance(86_400)
    assert fire(owner, OLD) == 2
    clock.advance(-86_400)
    for name in ("s", "code:k"):
        assert owner.remove_schedule(name, project="p")
    owner.add_schedule("s", **OLD)
    fire(owner, OLD)
    clock.advance(60)
    assert fire(owner, OLD) == 2


def test_stale_early_or_foreign_call_changes_nothing(queue: Queue, clock: Clock, worker: Client) -> None:
    version, tick = queue.command("HGET", queue.key("schedule", "p", "s"), "version").decode(), clock.now + 60_000
    assert fire_raw(worker, version, tick, tick + 60_000) == b"unchanged"
    clock.advance(120)
    later = clock.now + 60_000
    assert fire_raw(worker, version, tick, clock.now) == b"unchanged"
    assert fire_raw(worker, "0", tick, later) == b"unchanged"
    assert fire_raw(queue.principal("x", "other"), version, tick, later) == b"unchanged"
    with pytest.raises(InvalidArgument):
        fire_raw(worker, version, tick, 2**53)
    queue.shampoo.registry.set_conductor("c", False)
    assert fire_raw(worker, version, tick, later) == b"unchanged"
    queue.shampoo.registry.set_conductor("c", True)
    assert [fire_raw(worker, version, tick, later) for _ in range(2)] == [b"written", b"unchanged"]


@pytest.mark.parametrize("cron", ["30 2 * * *", "15 30 2 * * *"])
@pytest.mark.parametrize("day", ["2027-03-28", "2027-10-31"])
def test_daily_job_runs_once_when_the_clocks_change(clock: Clock, owner: Client, cron: str, day: str) -> None:
    clock.set(to_ms(f"{day}T00:00Z"))
    fired = 0
    for _ in range(18):
        fired += fire(owner, OLD | {"cron": cron, "timezone": "Europe/Berlin"}, replace=True)
        clock.advance(600)
    assert fired == 1


def test_revoking_the_owner_stops_it(queue: Queue, clock: Clock, worker: Client) -> None:
    assert queue.shampoo.ops.explain_claim("w").until == "2027-01-15T08:01:00.000Z"
    queue.shampoo.registry.revoke("c", "p")
    clock.advance(60)
    assert (fire(worker), worker.schedules()[0]["status"]) == (0, "denied")
    assert queue.shampoo.ops.explain_claim("w").reason == "schedule_stopped"


def test_tick_waits_for_quota(queue: Queue, clock: Clock, owner: Client, worker: Client) -> None:
    owner.add_schedule("t", **OLD)
    queue.shampoo.ops.change_setting("max_jobs", 1)
    clock.advance(60)
    assert (fire(worker), worker.schedules()[1]["status"]) == (1, "quota_exceeded")
    worker.complete(worker.job_claim())
    assert fire(worker) == 1


def test_unique_key_skips_ticks(clock: Clock, owner: Client) -> None:
    owner.add_schedule("s", **OLD, unique_key="one")
    for expected in (1, 0):
        clock.advance(60)
        assert fire(owner) == expected
    owner.complete(owner.job_claim())
    assert fire(owner) == 0


@pytest.mark.parametrize("options", [{}, {"group": "g"}, {"ttl_seconds": 7200}])
def test_tick_ends_the_backoff_of_its_predecessor(
    queue: Queue, clock: Clock, owner: Client, options: dict[str, Any]
) -> None:
    owner.add_schedule("s", **OLD, unique_key="one", **options)
    worker = queue.principal("w", "p")
    clock.advance(60)
    fire(worker)
    first = worker.job_claim()
    worker.release(first, delay_seconds=900)
    clock.advance(59)
    assert (fire(worker), worker.job_claim().claimed) == (0, False)
    clock.advance(1)
    assert fire(worker) == 0
    retry = worker.job_claim()
    assert (retry.job_id, retry.attempts) == (first.job_id, 2)
    (event,) = (event for event in queue.shampoo.history() if event["event"] == "job.expedited")
    assert (event["actor"], event["holder"]) == ("c", "schedule/s")


def test_tick_leaves_a_running_or_deferred_predecessor_alone(clock: Clock, owner: Client) -> None:
    owner.add_schedule("s", **OLD, unique_key="one")
    clock.advance(60)
    fire(owner)
    claim = owner.job_claim()
    clock.advance(60)
    assert (fire(owner), owner.job_claim().claimed) == (0, False)
    owner.defer(claim, delay_seconds=900)
    clock.advance(60)
    assert (fire(owner), owner.job_claim().claimed) == (0, False)


def test_schedules_follow_the_grants(queue: Queue, worker: Client) -> None:
    stranger = queue.principal("x", "other", conductor=True)
    assert stranger.schedules() == []
    for client in (stranger, worker, queue.principal("star", "*", conductor=True)):
        with pytest.raises(Denied):
            client.add_schedule("s", **OLD)
        with pytest.raises(Denied):
            client.remove_schedule("s", project="p")
    assert "needs a conductor" in worker.execute(fire_schedules(worker.caller, [OLD]))["problems"][0]


@pytest.mark.parametrize(
    "change",
    [{"cron": "0 0 30 2 *"}, {"timezone": "Europe"}, {"payload": "x" * 16_385}, {"after": []}, {"name": "code:k"}],
)
def test_invalid_schedule_is_rejected(owner: Client, change: dict[str, Any]) -> None:
    arguments: dict[str, Any] = {"name": "s", **OLD, **change}
    with pytest.raises(InvalidArgument):
        owner.add_schedule(**arguments)


@pytest.mark.integration
def test_full_project_fires_every_schedule_and_rejects_more(clock: Clock, owner: Client) -> None:
    declared = [OLD | {"kind": f"k{number}"} for number in range(500)]
    fire(owner, *declared)
    with pytest.raises(QuotaExceeded, match=r"500 schedules.* one cron job"):
        owner.add_schedule("s", **OLD)
    clock.advance(60)
    assert fire(owner, *declared) == 500


@pytest.mark.parametrize("field", ["cron", "timezone", "options", "next_at"])
def test_damaged_schedule_blocks_no_other(
    queue: Queue, clock: Clock, owner: Client, worker: Client, field: str
) -> None:
    owner.add_schedule("bad", **OLD)
    queue.command("HSET", queue.key("schedule", "p", "bad"), field, "nan")
    clock.advance(60)
    assert (fire(worker), worker.schedules()[0]["status"]) == (1, "damaged")
    assert owner.add_schedule("bad", **OLD)


def test_schedule_stops_with_the_code_that_declares_it(clock: Clock, owner: Client) -> None:
    clock.advance(59)
    fire(owner, OLD)
    clock.advance(1)
    assert fire(owner) == 0
    clock.advance(7 * 86_400)
    assert (fire(owner), owner.schedules()[0]["status"]) == (0, "undeclared")
    assert [fire(owner, OLD, replace=True) for _ in range(2)] == [1, 0]
    clock.advance(31 * 86_400)
    assert (fire(owner), owner.schedules()) == (0, [])


@pytest.mark.costly
def test_rolling_deployment_and_rollback(queue: Queue, clock: Clock, owner: Client) -> None:
    other = queue.principal("c2", "p", conductor=True)
    fired = fire(owner, OLD, replace=True) + fire(owner, NEW, replace=True)
    for _ in range(48):
        clock.advance(5)
        fired += fire(owner, OLD) + fire(other, NEW) + fire(owner, NEW)
    assert (fired, queue.events().count("profile.scheduled")) == (2, 2)
    clock.advance(61)
    assert fire(owner, OLD) == 1


def test_schedule_defaults_to_the_clients_project() -> None:
    with Shampoo.connect("memory://", profile="schedules", project="shop") as shampoo:
        client = shampoo.client()
        client.add_schedule("s", MINUTELY, payload={"a": 1})
        assert [(each["project"], each["payload"]) for each in client.schedules()] == [("shop", '{"a":1}')]
        assert client.remove_schedule("s")


def test_commands(queue: Queue, owner: Client) -> None:
    cli = Cli(queue)
    assert cli.done("schedule", "add", "s", "--cron", MINUTELY, "--as", "c", "--project", "p")["changed"]
    assert "payload" not in cli.done("schedule", "list")["schedules"][0]
    (entry,) = cli.done("schedule", "list", "--payload")["schedules"]
    assert json.loads(cli.run("export").out.splitlines()[-1]) == {"cursor": "schedules:1", **entry}
    queue.shampoo.registry.revoke("c", "p")
    assert cli.done("schedule", "list", "--as", "c")["count"] == 0
    assert "denied" in on_terminal(cli, "schedule", "list")
    assert cli.done("schedule", "remove", "s", "--project", "p")["changed"]
    assert cli.run("schedule", "remove", "s").error == "2 invalid_argument"


@pytest.mark.usefixtures("owner")
def test_add_command_takes_the_job_options(queue: Queue) -> None:
    cli = Cli(queue)
    add = ("schedule", "add", "s", "--cron", MINUTELY, "--as", "c", "--project", "p")
    assert cli.run(*add, "--max-attempts", "many").error == "2 invalid_argument"
    cli.done(
        *add, "--priority", "-3", "--delay-seconds", "1.5", "--group", "7", "--group-limit", "2", "--ttl-seconds", "9"
    )
    (entry,) = cli.done("schedule", "list")["schedules"]
    assert entry["options"] == {"priority": -3, "delay_seconds": 1.5, "group": "7", "group_limit": 2, "ttl_seconds": 9}


@pytest.mark.costly
def test_doctor_repairs_the_index(queue: Queue) -> None:
    owner = queue.principal("c", "p", conductor=True)
    owner.add_schedule("s", **OLD)
    queue.command("DEL", queue.key("schedules"))
    queue.command("ZADD", queue.key("schedules"), 0, "p:gone")
    assert Cli(queue).run("doctor").status == 1
    Cli(queue).run("doctor", "--repair")
    assert (Cli(queue).run("doctor").status, [entry["name"] for entry in owner.schedules()]) == (0, ["s"])


@pytest.mark.costly
@pytest.mark.parametrize("grants", [("*",), ("p:", "p", "p-2")])
def test_removal_between_pages_skips_no_schedule(queue: Queue, grants: tuple[str, ...]) -> None:
    projects = ("p", "p-1", "p-2", "p:")
    owner, reader = queue.principal("c", *projects, conductor=True), queue.principal("w", *grants)
    keys = [(project, f"s{n:02}") for project in projects for n in range(60)]
    for project, name in keys:
        owner.add_schedule(name, kind="k", cron=MINUTELY, project=project)

    def list_during_removal() -> Operation[Any]:
        listing, page = list_schedules(reader.caller), None
        try:
            while True:
                page = yield listing.send(page)
                owner.remove_schedule("s00", project="p:")  # on the first page
        except StopIteration as stop:
            return stop.value

    listed = [(each["project"], each["name"]) for each in reader.execute(list_during_removal())]
    assert listed == [key for key in keys if key[0] in grants or "*" in grants]
