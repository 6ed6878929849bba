"""One worker with several profiles."""

import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from shampoo_queue import ConfigurationError, Job, Worker
from shampoo_queue.contract.errors import Unauthenticated
from tests.support.cli import Cli
from tests.support.queue import Engine, Queue
from tests.support.servers import wait_until
from tests.worker.helpers import ROOT, TIMEOUT, Harness


@pytest.fixture
def both(queue: Queue, engine: Engine) -> Iterator[tuple[Harness, Harness]]:
    other = Queue(engine)
    yield Harness(queue), Harness(other)
    problems = other.problems()
    other.close()
    assert not problems


def profile_options(both: tuple[Harness, Harness]) -> list[str]:
    return [f"--profile={each.queue.profile}" for each in both]


@pytest.mark.parametrize(("total", "per_kind"), [(2, 8), (None, 2)])
def test_profiles_share_the_limits(both: tuple[Harness, Harness], total: int | None, per_kind: int) -> None:
    worker = Worker(concurrency=total)
    running: set[str] = set()
    counts: list[int] = []
    startups: list[None] = []
    worker.on_startup(lambda: startups.append(None))

    @worker.handles("k", concurrency=per_kind)
    def handle(job: Job) -> None:
        running.add(job.job_id)
        counts.append(len(running))
        time.sleep(0.005)
        running.remove(job.job_id)

    for each in both:
        each.create_many(15)
    stats = worker.run([each.shampoo for each in both], "w", burst=True)
    assert (stats.completed, max(counts), len(startups)) == (30, 2, 1)


def test_each_job_logs_to_its_own_profile(both: tuple[Harness, Harness]) -> None:
    worker = Worker()
    worker.handles("k")(lambda job: job.log(job.profile))
    jobs = {each: each.create() for each in both}
    worker.run([each.shampoo for each in both], "w", burst=True)
    assert [each.log(job_id) for each, job_id in jobs.items()] == [f"{each.queue.profile}\n" for each in both]


def test_endless_backlog_does_not_starve_another_profile(both: tuple[Harness, Harness]) -> None:
    busy, quiet = both
    worker = Worker(concurrency=1)

    @worker.handles("k")
    def handle(job: Job) -> None:
        if job.profile == busy.queue.profile:
            busy.create()

    busy.create_many(3)
    with ThreadPoolExecutor(1) as executor:
        executor.submit(worker.run, [busy.shampoo, quiet.shampoo], "w")
        try:
            wait_until(lambda: worker.stats().completed > 3, "the backlog is being served")
            assert [quiet.wait(job_id).status for job_id in quiet.create_many(3)] == ["completed"] * 3
        finally:
            worker.stop()


def test_burst_runs_jobs_that_a_handler_creates_in_another_profile(both: tuple[Harness, Harness]) -> None:
    first, second = both
    worker = Worker()

    @worker.handles("k")
    def handle(job: Job) -> None:
        if job.json():
            (second if job.profile == first.queue.profile else first).create(*job.json()[1:])

    first.create(1, 2, 3)
    assert worker.run([first.shampoo, second.shampoo], "w", burst=True).completed == 4


@pytest.mark.costly
def test_rejection_in_one_profile_lets_the_jobs_of_the_other_finish(both: tuple[Harness, Harness]) -> None:
    healthy, rejecting = both
    worker = Worker()
    started = threading.Event()

    @worker.handles("k")
    def handle(job: Job) -> None:
        if job.profile == healthy.queue.profile:
            started.set()
            wait_until(lambda: worker.stats().state == "stopping", "the worker stops")
        else:
            assert started.wait(TIMEOUT)
            rejecting.queue.shampoo.registry.disable_principal("w")

    job_id = healthy.create()
    rejecting.create()
    with pytest.raises(Unauthenticated):
        worker.run([healthy.shampoo, rejecting.shampoo], "w")
    assert healthy.job(job_id).status == "completed"


def test_schedules_fire_in_each_profile(both: tuple[Harness, Harness]) -> None:
    worker = Worker()
    worker.handles("k")(lambda _job: None)
    worker.schedule("k", "0 0 1 1 *", project="p")
    worker.run([each.shampoo for each in both], "c", burst=True)
    assert [len(each.conductor.schedules()) for each in both] == [1, 1]


@pytest.mark.parametrize("count", [0, 2])
def test_each_profile_is_given_once(queue: Queue, count: int) -> None:
    with pytest.raises(ConfigurationError, match="a different profile in each"):
        Worker().run([queue.shampoo] * count)


@pytest.mark.integration
def test_follow_up_jobs_stay_in_the_profile_of_their_job(both: tuple[Harness, Harness]) -> None:
    for each in both:
        for kind in ("in_thread", "in_task", "in_process", "with_own_connection"):
            each.conductor.job_create(kind=kind, project="p", payload="{}")
    arguments = ("work", "tests.worker.chained", "--as=c", "--burst", "--log-format=json", *profile_options(both))
    result = Cli(both[0].queue).process(*arguments, env={"SHAMPOO_PROJECT": "p"}, cwd=ROOT)
    assert result.status == 0, result.err
    lines: list[dict[str, Any]] = list(map(json.loads, result.err.splitlines()))
    for each in both:
        name = each.queue.profile
        jobs = each.queue.shampoo.ops.jobs(kind="follow_up").entries
        assert [each.conductor.job(job.job_id, payload=True).payload for job in jobs] == [f'{{"origin":"{name}"}}'] * 5
        assert any(line.get("outcome") == "completed" and line["profile"] == name for line in lines)


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--processes=2",)])
def test_commands_get_their_profile(both: tuple[Harness, Harness], options: tuple[str, ...]) -> None:
    job_ids = [each.create() for each in both]
    arguments = ("work", "--kind=k", "--exec=echo $SHAMPOO_PROFILE", "--as=w", "--burst", *profile_options(both))
    result = Cli(both[0].queue).process(*arguments, *options)
    assert result.status == 0, result.err
    for each, job_id in zip(both, job_ids, strict=True):
        assert each.conductor.result(job_id, timeout=0) == each.queue.profile


@pytest.mark.costly
def test_pump_serves_each_profile(both: tuple[Harness, Harness], caplog: pytest.LogCaptureFixture) -> None:
    job_ids = [each.create(kind="delivery") for each in both]
    result = Cli(both[0].queue).run("pump", "--as=w", "--burst", *profile_options(both))
    assert result.status == 0, result.err
    for each, job_id in zip(both, job_ids, strict=True):
        assert each.job(job_id).status == "failed"  # the payload is no request
        assert f"job {job_id} of profile {each.queue.profile}," in caplog.text


def test_http_url_takes_one_profile(both: tuple[Harness, Harness]) -> None:
    env = {"SHAMPOO_URL": "http://127.0.0.1:1", "SHAMPOO_TOKEN": "t"}
    result = Cli(both[0].queue).run("work", "--kind=k", "--exec=true", *profile_options(both), env=env)
    assert result.error == "2 configuration"
    assert "the token decides the profile" in result.err


def test_status_shows_the_profiles_that_it_can_read(both: tuple[Harness, Harness]) -> None:
    first, second = (each.queue for each in both)
    both[1].create()
    cli = Cli(first)
    report = cli.done(f"--profile={first.profile}", "status", *profile_options(both))
    queued = [(each["profile"], each["jobs"]["queued"]) for each in report["profiles"]]
    assert (queued, report["unavailable"]) == ([(first.profile, 0), (second.profile, 1)], [])

    schema = first.command("HGET", first.key("profile"), "schema")
    first.command("HSET", first.key("profile"), "schema", 999)
    result = cli.run("status", *profile_options(both), tty=True)
    first.command("HSET", first.key("profile"), "schema", schema)
    assert result.status == 3
    assert second.profile.encode() in result.out
    assert result.err.startswith(f"unavailable: profile {first.profile}: ")


@pytest.mark.parametrize("command", [("pause",), ("job", "list"), ("top",)])
def test_other_commands_take_one_profile(queue: Queue, command: tuple[str, ...]) -> None:
    result = Cli(queue).run("--profile=a", *command, "--profile=b")
    assert result.status == 2
    assert "give --profile once" in result.err
