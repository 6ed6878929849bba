"""Scans stay correct while other clients work, prune and repair, and across a server restart."""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue import AttemptError, Shampoo, admin
from shampoo_queue.contract.errors import JobNotFound, Unavailable
from shampoo_queue.storage.protocol import Operation
from tests.admin.helpers import codes, corrupt, create_batch, hold_parent, prune, repair
from tests.support.queue import Engine, Queue
from tests.support.retention import prune_jobs, trim_history
from tests.support.sample_profile import SampleProfile
from tests.support.servers import Server, valkey


@contextmanager
def interleaved(sample: SampleProfile, action: Callable[[], object]) -> Iterator[Shampoo]:
    """Yield a second connection that calls ``action`` before each of its operations."""
    with sample.queue.connect() as shampoo:
        original = shampoo.execute

        def execute(operation: Operation[Any]) -> Any:
            action()
            return original(operation)

        with patch.object(shampoo, "execute", execute):
            yield shampoo


def work(sample: SampleProfile, rng: random.Random) -> None:
    """Make one random change to a job, a lane or a principal."""
    action = rng.choice(("create", "create", "claim", "complete", "release", "requeue", "cancel", "lane", "grant"))
    if action == "create":
        options: dict[str, Any] = rng.choice(({}, {"priority": 3}, {"group": "g", "group_limit": 2}))
        sample.boss.enqueue(kind=rng.choice("ab"), project=rng.choice(("p", "q:r", "")), payload="xyz", **options)
    elif action == "lane":
        lane_id = sample.boss.lane_create(quorum_id=sample.ids["quorum"]).lane_id
        sample.boss.lane_set_state(lane_id=lane_id, state=rng.choice(("in_progress", "cancelled")))
    elif action == "grant":
        rng.choice((sample.shampoo.registry.grant, sample.shampoo.registry.revoke))("worker", "extra")
    elif job_id := sample.star.job_claim(lease_seconds=3600).job_id:
        if action == "complete":
            sample.star.job_complete(job_id=job_id, outcome="completed")
        elif action == "release":
            sample.star.job_release(job_id=job_id)
        elif action != "claim":
            sample.shampoo.ops.cancel(job_id, "test")
        if action == "requeue":
            sample.shampoo.ops.retry(job_id)


@pytest.mark.costly
@pytest.mark.parametrize("pruning", [False, True])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_no_false_findings_on_a_busy_queue(sample: SampleProfile, small_pages: None, seed: int, pruning: bool) -> None:
    rng = random.Random(seed)

    def action() -> None:
        work(sample, rng)
        if pruning and rng.random() < 0.1:
            prune(sample, keep_jobs=rng.randrange(3), keep_history=rng.randrange(20, 150))

    with interleaved(sample, action) as shampoo:
        assert admin.doctor(shampoo, repair=True) == []


@pytest.mark.costly
@pytest.mark.parametrize("history_only", [True, False])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_no_false_findings_while_deletion_runs(
    sample: SampleProfile, small_pages: None, monkeypatch: pytest.MonkeyPatch, history_only: bool, seed: int
) -> None:
    monkeypatch.setattr("shampoo_queue.admin.checks.scan.Scanner.renew_lock", lambda _: None)  # as for a read-only user
    rng = random.Random(seed)
    hold_parent(sample)
    prune(sample, keep_failed=1)

    def action() -> None:
        work(sample, rng)
        prune_jobs(sample.queue)
        if rng.random() < 0.05:
            trim_history(sample.queue, rng.randrange(20, 150))

    with interleaved(sample, action) as shampoo:
        assert admin.doctor(shampoo, history_only=history_only) == []


def test_count_is_inconclusive_if_its_events_are_trimmed(sample: SampleProfile) -> None:
    pages = admin.scan_pages(sample.shampoo, admin.ScanState("doctor"))
    assert any(page.state.stage == "recount" for page in pages)
    sample.worker.job_complete(job_id=sample.ids["claimed"], outcome="completed")
    create_batch(sample)
    trim_history(sample.queue, keep=1)
    *_, last = pages
    assert (last.state.found, last.state.inconclusive) == (0, 1)


@pytest.mark.costly
def test_excess_behind_the_scans_own_lock_is_not_reported(sample: SampleProfile) -> None:
    corrupt(sample, "DEL timers")
    prune(sample, keep_history=10)
    pages = admin.scan_pages(sample.shampoo, admin.ScanState("doctor"), repair=True)
    assert any(page.state.stage == "recount" for page in pages)
    create_batch(sample, 1_100)
    assert "over_limits" not in codes(finding for page in pages for finding in page.findings)


@pytest.mark.costly
def test_counters_are_repaired_exactly_on_a_busy_queue(sample: SampleProfile) -> None:
    rng = random.Random(0)
    corrupt(
        sample,
        "HSET counts:p finished 1000 jobs 500 bytes 9000; HINCRBY profile completed_bytes 9; HDEL profile failed_bytes",
    )
    with interleaved(sample, lambda: work(sample, rng)) as shampoo:
        findings = admin.doctor(shampoo, repair=True)
    assert [finding.repaired for finding in findings] == [True] * 5
    assert sample.queue.problems() == []


@pytest.mark.costly
def test_recount_allows_for_errors_stored_meanwhile(sample: SampleProfile) -> None:
    job_id = sample.boss.enqueue(kind="flaky", project="p").job_id
    lengths = iter(range(1_000, 0, -1))

    def fail_again() -> None:
        sample.star.fail(sample.star.job_claim(kind="flaky"), error=AttemptError("E", "x" * next(lengths)))
        sample.shampoo.ops.retry(job_id)

    with interleaved(sample, fail_again) as shampoo:
        assert admin.doctor(shampoo, repair=True) == []
    assert sample.queue.problems() == []


@pytest.mark.costly
def test_fix_is_skipped_if_the_job_changed_after_the_check(sample: SampleProfile) -> None:
    corrupt(sample, "DEL leases:p:claimed")
    with sample.queue.connect() as shampoo:
        original = shampoo.operator.run_script

        def run_script(script: str, *arguments: str) -> Operation[Any]:
            if script == "repair":
                sample.worker.job_complete(job_id=sample.ids["claimed"], outcome="completed")
            return original(script, *arguments)

        with patch.object(shampoo.operator, "run_script", run_script):
            assert admin.doctor(shampoo, repair=True) == []
    assert sample.queue.problems() == []


def pause_while_counting(sample: SampleProfile) -> Iterator[admin.ScanPage]:
    """Start a repair, stop in the middle of its job count, and return the remaining pages."""
    create_batch(sample, 400)
    pages = admin.scan_pages(sample.shampoo, admin.ScanState("doctor"), repair=True)
    assert any(page.state.count.counted for page in pages)
    return pages


@pytest.mark.costly
def test_counter_is_not_repaired_twice(sample: SampleProfile) -> None:
    corrupt(sample, "HSET counts:p jobs 500")
    pages = pause_while_counting(sample)
    corrupt(sample, "DEL maintenance")  # as if the lock had expired
    assert repair(sample) == []
    assert not any(page.findings for page in pages)
    assert sample.queue.problems() == []


@pytest.mark.integration
def test_count_is_inconclusive_after_a_server_restart(tmp_path: Path) -> None:
    with Server(valkey(), tmp_path, "--appendonly", "yes", "--appendfsync", "always") as server:
        sample = SampleProfile(Queue(Engine("restarting", server.url, server.stop)))
        with sample.shampoo:
            pages = pause_while_counting(sample)
            server.stop()
            server.start()
            *_, last = pages
            assert (last.state.found, last.state.repaired, last.state.inconclusive) == (0, 0, 1)


@pytest.mark.integration
def test_volatile_eviction_loses_no_record(tmp_path: Path) -> None:
    with Server(valkey(), tmp_path, "--maxmemory-policy", "volatile-lru") as server:
        sample = SampleProfile(Queue(Engine("evicting", server.url, server.stop)))
        with sample.shampoo:
            server.call("CONFIG", "SET", "maxmemory", 1)
            assert sample.star.job_claim().claimed
            server.call("CONFIG", "SET", "maxmemory", 0)
            assert int(server.call("INFO", "stats")["evicted_keys"]) > 0
            assert admin.doctor(sample.shampoo) == []


def test_deletion_continues_until_doctor_counts(sample: SampleProfile) -> None:
    sample.shampoo.ops.change_setting("keep_jobs", 0)
    pages = admin.scan_pages(sample.shampoo, admin.ScanState("doctor"))
    assert any(page.state.stage == "counters" for page in pages)
    prune_jobs(sample.queue)
    with pytest.raises(JobNotFound):
        sample.shampoo.ops.job(sample.ids["completed"])
    *_, last = pages
    assert (last.state.found, last.state.inconclusive) == (0, 0)


def test_recount_locks_out_pruning_and_repairs(sample: SampleProfile, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.admin.checks.scan.LOCK_WAIT_SECONDS", 0)
    shampoo = sample.shampoo
    shampoo.ops.change_setting("keep_jobs", 0)
    pages = admin.scan_pages(shampoo, admin.ScanState("doctor"))
    assert any(page.state.stage == "recount" for page in pages)
    with pytest.raises(Unavailable, match="held by 'doctor "):
        admin.doctor(shampoo, repair=True)
    assert admin.doctor(shampoo) == []
    prune_jobs(sample.queue)
    assert shampoo.ops.job(sample.ids["completed"])
    del pages  # an abandoned scan releases the lock too
    prune_jobs(sample.queue)
    with pytest.raises(JobNotFound):
        shampoo.ops.job(sample.ids["completed"])


def test_repair_starts_once_the_lock_is_free(sample: SampleProfile) -> None:
    corrupt(sample, "SET maintenance pruner EX 600; DEL timers")
    with patch("shampoo_queue.admin.checks.scan.time") as time:
        time.sleep.side_effect = lambda _: corrupt(sample, "DEL maintenance")
        assert repair(sample) == []
    time.sleep.assert_called_once()


def test_paused_profile_is_checked_but_not_repaired(sample: SampleProfile) -> None:
    sample.shampoo.ops.pause_profile("maintenance")
    corrupt(sample, "SET timers x")
    before = sample.queue.contents()
    with sample.queue.connect(retry_seconds=0) as shampoo:
        assert codes(admin.doctor(shampoo)) == {"wrong_type"}
        with pytest.raises(Unavailable, match="paused"):
            admin.doctor(shampoo, repair=True)
    assert sample.queue.contents() == before


@pytest.mark.costly
def test_scan_can_be_saved_and_resumed_after_every_page(sample: SampleProfile, small_pages: None) -> None:
    create_batch(sample, 20)
    corrupt(sample, "DEL job:{claimed}; XDEL history 0-2; HSET counts:p finished 77; DEL timers")
    sample.command("ZADD", sample.key("jobs_of", "").encode() + b"\xff", 5, "x")
    state, findings = admin.ScanState("doctor"), []
    while page := next(admin.scan_pages(sample.shampoo, state), None):
        findings += page.findings
        state = admin.ScanState.from_json(page.state.to_json())
    assert set(findings) == set(admin.doctor(sample.shampoo))
    assert codes(findings) == {
        "record_lost",
        "events_missing",
        "counter_mismatch",
        "index_missing",
        "index_stale",
        "orphan_log",
        "orphan_payload",
    }
