"""The default retention limits shrink with a `maxmemory` under 1 GiB, and errors shrink as it is used up."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from shampoo_queue import AttemptError, JobOutcome, admin
from shampoo_queue.contract.states import CompletionOutcome
from shampoo_queue.operations.schedules import fire_schedules
from tests.engine.batches.helpers import fill
from tests.support.cli import Cli
from tests.support.queue import Engine, Queue
from tests.support.retention import JobFactory, prune_jobs, set_retention, stored_job_ids
from tests.support.servers import Server, valkey

MIB = 2**20
DEFAULTS = {
    "keep_jobs": 100_000,
    "keep_jobs_bytes": 256 * MIB,
    "keep_jobs_seconds": 7 * 86_400,
    "keep_failed": 10_000,
    "keep_failed_bytes": 256 * MIB,
    "keep_failed_seconds": 30 * 86_400,
    "keep_history": 1_000_000,
    "keep_history_seconds": 30 * 86_400,
    "keep_log_bytes": 64 * MIB,
}


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    """A server with a 64th of the memory that the defaults are meant for."""
    with Server(valkey(), tmp_path, "--maxmemory", "16mb") as server:
        yield Engine("valkey", server.url, server.stop)


def limits(queue: Queue) -> dict[str, int | None]:
    return {name: setting.value for name, setting in queue.shampoo.ops.settings().items() if name in DEFAULTS}


def set_share_used(queue: Queue, share: float) -> None:
    """Add or remove unrelated data, until the server uses this share of its memory."""
    fill = """
    redis.call('DEL', 'filler')
    while tonumber(redis.call('INFO', 'memory'):match('used_memory:(%d+)')) < tonumber(ARGV[1]) do
      redis.call('RPUSH', 'filler', string.rep('x', 30000))
    end
    """
    queue.command("CONFIG", "SET", "lazyfree-lazy-user-del", "no")
    queue.command("EVAL", fill, 0, int(share * 16 * MIB))


def finish_in_bulk(jobs: JobFactory, count: int, outcome: CompletionOutcome) -> None:
    for _ in range(count // 100):
        jobs.conductor.create_many([{"kind": "k", "project": "p"}] * 100)
        jobs.worker.finish_many(JobOutcome(claim, outcome) for claim in jobs.worker.claim_many(100))


def count_finished(queue: Queue) -> tuple[int, int]:
    counts = queue.shampoo.ops.status().jobs
    return counts["completed"], counts["failed"]


@pytest.mark.costly
def test_jobs_beyond_the_minimum_stay_while_there_is_room(unaudited: Queue) -> None:
    jobs = JobFactory(unaudited)
    finish_in_bulk(jobs, 700, "failed")
    finish_in_bulk(jobs, 2_100, "completed")
    assert not unaudited.shampoo.ops.status().retention["keep_jobs_too_low"]
    for share, kept in [(0.47, (2_100, 700)), (0.57, (1_563, 700)), (0.67, (1_563, 157))]:
        set_share_used(unaudited, share)
        assert not unaudited.shampoo.ops.status().retention["over_limits"]
        prune_jobs(unaudited)
        assert count_finished(unaudited) == kept
    assert admin.doctor(unaudited.shampoo) == []


@pytest.mark.costly
def test_results_for_a_retry_or_an_open_batch_stay_only_while_there_is_room(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    queue.shampoo.ops.change_setting("keep_jobs", 0)
    failed, left_open = (client.batch_create(name, project="p").batch_id for name in ("failed", "open"))
    client.enqueue(kind="follow_up", project="p", after=[failed])
    client.create_many([{"kind": "k", "batch_id": batch_id} for batch_id in (failed, failed, left_open)])
    client.batch_close(failed)
    client.fail(client.job_claim(kind="k"))
    for _ in range(2):
        client.complete(client.job_claim(kind="k"), result="page")
    for share, kept in [(0.55, 2), (0.65, 0)]:
        set_share_used(queue, share)
        prune_jobs(queue)
        assert count_finished(queue) == (kept, 2)
        assert admin.doctor(queue.shampoo) == []


@pytest.mark.costly
def test_buffers_of_replicas_do_not_count_as_used(queue: Queue) -> None:
    finish_in_bulk(JobFactory(queue), 200, "failed")
    queue.command("CONFIG", "SET", "repl-backlog-size", "16kb", "repl-diskless-sync-delay", 0)
    options = queue.connection_options
    with socket.create_connection((options["host"], options["port"])) as replica:  # which then stops reading
        replica.sendall(b"PSYNC ? -1\r\n")
        assert b"FULLRESYNC" in replica.recv(50, socket.MSG_WAITALL)
        for _ in range(300):
            queue.command("SET", "filler", "x" * 100_000)
        assert queue.shampoo.ops.status().memory["used_bytes"] > 16 * MIB
        assert prune_jobs(queue) == 0


@pytest.mark.costly
def test_spare_completed_jobs_go_before_failed_ones(unaudited: Queue) -> None:
    jobs = JobFactory(unaudited)
    finish_in_bulk(jobs, 300, "failed")
    finish_in_bulk(jobs, 2_200, "completed")
    set_share_used(unaudited, 0.65)
    jobs.create(payload="x" * 250_000)
    assert count_finished(unaudited) == (1_600, 300)


@pytest.mark.costly
def test_retry_deletes_no_failed_job_for_room(unaudited: Queue) -> None:
    finish_in_bulk(JobFactory(unaudited), 400, "failed")
    set_share_used(unaudited, 0.65)
    Cli(unaudited).run("job", "retry", "--status", "failed", "--yes")
    assert unaudited.shampoo.ops.status().jobs["queued"] == 400


@pytest.mark.costly
def test_count_that_was_set_is_a_maximum(queue: Queue) -> None:
    set_retention(queue, keep_failed=157)
    finish_in_bulk(JobFactory(queue), 200, "failed")
    prune_jobs(queue)
    assert count_finished(queue) == (0, 157)


@pytest.mark.costly
def test_status_warns_if_the_room_covers_less_than_a_minute(unaudited: Queue) -> None:
    unaudited.stop_clock()
    set_share_used(unaudited, 0.35)
    finish_in_bulk(JobFactory(unaudited), 4_000, "completed")
    assert unaudited.shampoo.ops.status().retention["keep_jobs_too_low"]


@pytest.mark.costly
@pytest.mark.parametrize(("size", "batch"), [(4_000, 1), (40_000, 1), (40_000, 25)])
def test_jobs_beyond_the_minimum_give_way_to_new_work(unaudited: Queue, size: int, batch: int) -> None:
    jobs = JobFactory(unaudited)
    finish_in_bulk(jobs, 1_100, "failed")
    set_share_used(unaudited, 0.6)
    for _ in range(2_000_000 // size // batch):
        jobs.conductor.create_many([{"kind": "k", "project": "p", "payload": "x" * size}] * batch)
    assert count_finished(unaudited) == (0, 157)


@pytest.mark.costly
def test_counts_and_sizes_shrink_but_ages_do_not(queue: Queue) -> None:
    assert limits(queue) == DEFAULTS | {
        "keep_jobs": 1_563,
        "keep_jobs_bytes": 4 * MIB,
        "keep_failed": 157,
        "keep_failed_bytes": 4 * MIB,
        "keep_history": 15_625,
        "keep_log_bytes": MIB,
    }


@pytest.mark.costly
@pytest.mark.parametrize("command", ["CONFIG SET maxmemory 0", "CONFIG SET maxmemory 4gb", "ACL SETUSER default -info"])
def test_defaults_stay_if_maxmemory_is_unset_large_or_hidden(queue: Queue, command: str) -> None:
    queue.command(*command.split())
    assert limits(queue) == DEFAULTS


@pytest.mark.costly
def test_only_a_default_limit_shrinks(queue: Queue) -> None:
    set_share_used(queue, 0.7)
    set_retention(queue, keep_failed=10_000)
    JobFactory(queue).finish(200, "failed")
    prune_jobs(queue)
    setting = queue.shampoo.ops.settings()["keep_failed"]
    assert (len(stored_job_ids(queue)), setting.value, setting.default) == (200, 10_000, 157)
    queue.shampoo.ops.reset_setting("keep_failed")
    prune_jobs(queue)
    assert len(stored_job_ids(queue)) == 157


def test_finished_jobs_do_not_fill_the_server(unaudited: Queue) -> None:
    jobs = JobFactory(unaudited)
    for _ in range(30):
        jobs.finish(10, "completed", "x" * 40_000)
        jobs.finish(10, "failed", "x" * 40_000)
    prune_jobs(unaudited)
    assert len(stored_job_ids(unaudited)) == 2 * (4 * MIB // 40_000)
    assert admin.doctor(unaudited.shampoo) == []


@pytest.mark.costly
def test_large_jobs_displace_small_ones_as_fast_as_they_arrive(unaudited: Queue) -> None:
    jobs = JobFactory(unaudited)
    jobs.conductor.create_many([{"kind": "k", "project": "p"}] * 1_500)
    jobs.worker.finish_many(JobOutcome(claim, "completed") for claim in jobs.worker.claim_many(1_500))
    for _ in range(200):
        jobs.finish(payload="x" * 40_000)
        assert int(unaudited.command("HGET", unaudited.key("profile"), "completed_bytes")) < 5 * MIB


@pytest.mark.costly
def test_schedule_on_a_full_server_does_not_blame_the_workers(queue: Queue) -> None:
    clock = queue.stop_clock()
    client = JobFactory(queue).conductor
    client.execute(fire_schedules(client.caller, [{"kind": "k", "cron": "* * * * *", "project": "p"}]))
    clock.advance(60)
    queue.command("CONFIG", "SET", "maxmemory", 1)
    (while_full,) = client.schedules()
    queue.command("CONFIG", "SET", "maxmemory", "16mb")
    assert "Redis rejects new work" in while_full["reason"]
    assert client.schedules()[0]["status"] == "undeclared"


@pytest.mark.costly
def test_logs_shrink(queue: Queue) -> None:
    jobs = JobFactory(queue)
    job_ids = jobs.create(70)
    for claim in jobs.worker.claim_many(70):
        jobs.worker.append_log(claim, 0, "x" * 16_384)
    has_log = [bool(jobs.worker.job_log(job_id=job_id).entries) for job_id in job_ids]
    assert sum(has_log) == 64


@pytest.mark.costly
def test_events_that_outlast_the_history_shrink(unaudited: Queue) -> None:
    for count in range(2_000):
        set_retention(unaudited, max_jobs=count)
    assert 1_563 <= unaudited.command("XLEN", unaudited.key("journal")) < 1_800
    assert admin.doctor(unaudited.shampoo) == []


@pytest.mark.costly
def test_status_reports_the_excess_over_the_limits_in_effect(unaudited: Queue) -> None:
    unaudited.command("CONFIG", "SET", "maxmemory", 0)
    jobs = JobFactory(unaudited)
    jobs.create(13, "x" * MIB)
    while claims := jobs.worker.claim_many(13):
        jobs.worker.finish_many(JobOutcome(claim, "completed") for claim in claims)
    unaudited.command("CONFIG", "SET", "maxmemory", "16mb")
    assert Cli(unaudited).run("status").json["retention"]["over_limits"] == {"keep_jobs_bytes": 9 * MIB}


@pytest.mark.costly
@pytest.mark.parametrize(
    ("settings", "is_too_large"),
    [
        ({}, False),
        ({"keep_jobs": 2_000, "keep_jobs_seconds": None}, False),
        ({"keep_jobs_bytes": 8 * MIB, "keep_failed_bytes": 0}, False),
        ({"keep_jobs_bytes": 8 * MIB}, True),
        ({"keep_jobs": 100_000}, True),
        ({"keep_history": None}, True),
        ({"keep_log_bytes": 64 * MIB}, True),
    ],
    ids=str,
)
def test_doctor_warns_of_limits_that_do_not_fit(
    queue: Queue, settings: dict[str, int | None], is_too_large: bool
) -> None:
    set_retention(queue, **settings)
    result = Cli(queue).run("doctor")
    assert result.status == 0
    assert ("do not fit" in result.err) == is_too_large
    if is_too_large:
        (name,) = settings
        assert f"'shampoo settings {name}='" in result.err
        queue.command("CONFIG", "SET", "maxmemory", 0)
        assert "do not fit" not in Cli(queue).run("doctor").err


@pytest.mark.costly
def test_doctor_warns_of_a_server_without_maxmemory(queue: Queue, tmp_path: Path) -> None:
    assert "no maxmemory" not in Cli(queue).run("doctor").err
    assert "no maxmemory" not in Cli(queue).run("doctor", "--url", f"embedded://{tmp_path}/embedded").err
    queue.command("CONFIG", "SET", "maxmemory", 0)
    result = Cli(queue).run("doctor")
    assert result.status == 0
    assert "no maxmemory" in result.err
    queue.command("ACL", "SETUSER", "default", "-info")
    assert "no maxmemory" not in Cli(queue).run("doctor").err


@pytest.mark.costly
def test_doctor_warns_if_scripts_cannot_read_the_memory(queue: Queue) -> None:
    assert "denies INFO" not in Cli(queue).run("doctor").err
    queue.command("ACL", "SETUSER", "default", "-info")
    result = Cli(queue).run("doctor")
    assert result.status == 0
    assert "denies INFO in scripts" in result.err
    assert "allow INFO" in result.err
    assert (
        "'shampoo settings max_bytes=N max_jobs=N'" in result.err
    )  # max_bytes does not stop a job that exists from saving


@pytest.mark.costly
@pytest.mark.parametrize("detail", ["frame\n" * 700, "<p>Bad gateway</p>" * 40], ids=["traceback", "response"])
def test_details_are_not_stored_while_three_quarters_are_used(queue: Queue, detail: str) -> None:
    jobs = JobFactory(queue)
    (job_id,) = jobs.create()

    def fail_once(detail: str) -> str:
        jobs.worker.release(jobs.worker.job_claim(), error=AttemptError("HTTPError", "bad gateway", detail, 502))
        error = jobs.worker.job(job_id).errors[-1]
        assert (error.type, error.message, error.status) == ("HTTPError", "bad gateway", 502)
        return error.detail

    queue.command("SETRANGE", "filler", 11 * MIB, "x")
    assert "Redis was over 75% full" in fail_once(detail)
    assert fail_once("try later") == "try later"
    queue.command("CONFIG", "SET", "maxmemory", "24mb")
    assert fail_once(detail) == detail
    assert "Redis was over 75% full" in jobs.worker.job(job_id).errors[0].detail


@pytest.mark.costly
def test_cancelled_jobs_of_a_batch_count_toward_the_limit_only_while_memory_is_short(unaudited: Queue) -> None:
    client = unaudited.principal("c", "p", conductor=True)
    batch_id, _ = fill(client, 300)
    set_retention(unaudited, keep_failed=10)
    client.batch_cancel(batch_id)
    for share, deleted in [(0.57, 0), (0.67, 290)]:
        set_share_used(unaudited, share)
        prune_jobs(unaudited)
        assert client.batch(batch_id).deleted_failures == deleted
    assert admin.doctor(unaudited.shampoo) == []
