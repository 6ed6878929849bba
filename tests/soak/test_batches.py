"""The checks of batches: on hand-built histories, and on a real round with a bug in the scripts."""

from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.contract import BatchInfo
from tests.soak import recorder
from tests.soak.checker import check_history
from tests.soak.helpers import QUEUED, Timeline, build_job_history
from tests.soak.model import Options
from tests.soak.runner import run_soak
from tests.soak.workload import FOLLOW_UP_KIND
from tests.support.servers import valkey

RUNNING = QUEUED.amend(options=Options(batch_id="b")).claim(2_000, "w1", 1)
COMPLETED = RUNNING.call(3_000, "w1", "completed")
FAILED = RUNNING.call(3_000, "w1", "failed")
AFTER = QUEUED.amend(options=Options(after=["b"]))
AFTER_ANY = QUEUED.amend(options=Options(after_any=["b"]))


def run(follow_up: Timeline, at: int) -> Timeline:
    return follow_up.claim(at, "w2", 1).call(at + 100, "w2", "completed")


def fail(follow_up: Timeline, at: int) -> Timeline:
    return follow_up.call(at, "operator", "cancel").amend(client="system", role="system")


def find_messages(member: Timeline, follow_up: Timeline, closed_at: int = 1_500, **wrong_counts: Any) -> list[str]:
    history = build_job_history(member=member, follow_up=follow_up)
    history.jobs["follow_up"].kind = FOLLOW_UP_KIND
    history.closed_at["b"] = closed_at
    status = member.calls[-1].action
    counts: dict[str, Any] = {"status": status, "total": 1, "completed": 0, "failed": 0, status: 1, **wrong_counts}
    history.batches["b"] = BatchInfo.model_construct(skipped=0, **counts)
    return [message for violation in check_history(history).violations for message in violation.messages]


@pytest.mark.parametrize(
    "member, follow_up", [(COMPLETED, run(AFTER, 3_001)), (FAILED, run(AFTER_ANY, 3_001)), (FAILED, fail(AFTER, 3_001))]
)
def test_follow_up_may_run_or_fail_once_its_batch_has_ended(member: Timeline, follow_up: Timeline) -> None:
    assert find_messages(member, follow_up) == []


WRONG_FOLLOW_UPS = {
    "claimed before the jobs of its batch had ended": (COMPLETED, run(AFTER_ANY, 2_500)),
    "failed before the jobs of its batch had ended": (FAILED, fail(AFTER, 2_500)),
    "claimed although its batch had not completed": (FAILED, run(AFTER, 4_000)),
    "failed although its batch allowed it to run": (COMPLETED, fail(AFTER, 4_000)),
    "the job never finished": (COMPLETED, AFTER),
    "job.claimed after job.completed": (COMPLETED, run(run(AFTER, 4_000), 5_000)),
}


@pytest.mark.parametrize("message", WRONG_FOLLOW_UPS)
def test_follow_up_that_is_early_repeated_or_missing_is_reported(message: str) -> None:
    assert message in find_messages(*WRONG_FOLLOW_UPS[message])


@pytest.mark.parametrize(
    "outcome, status, follow_up, problems",
    [
        ("failed", "failed", fail(AFTER, 5_001), 0),
        ("completed", "completed", run(AFTER, 5_001), 0),
        ("failed", "completed", run(AFTER, 5_001), 2),
        ("completed", "failed", fail(AFTER, 5_001), 2),
        ("completed", "completed", run(AFTER, 4_000), 1),
    ],
)
def test_batch_follows_a_job_that_it_has_skipped(outcome: str, status: str, follow_up: Timeline, problems: int) -> None:
    holder = QUEUED.amend(options=Options(unique_key="u")).call(1_200, "c2", "duplicate", argument=("p", "k", "u"))
    holder = holder.amend(options=Options(batch_id="b")).claim(2_000, "w3", 1).call(5_000, "w3", outcome)
    history = build_job_history(member=COMPLETED, holder=holder, follow_up=follow_up)
    history.jobs["follow_up"].kind = FOLLOW_UP_KIND
    history.closed_at["b"] = 1_500
    counts: dict[str, Any] = {"status": status, "total": 1, "completed": 1, "failed": 0, "skipped": 1}
    history.batches["b"] = BatchInfo.model_construct(**counts)
    assert len(check_history(history).violations) == problems


def test_follow_up_of_an_open_batch_is_reported() -> None:
    assert find_messages(COMPLETED, run(AFTER, 4_000), closed_at=4_001) == ["claimed while its batch was open"]


@pytest.mark.parametrize("wrong", [{"total": 2}, {"completed": 0}, {"failed": 1}, {"status": "running"}])
def test_wrong_count_is_reported(wrong: dict[str, Any]) -> None:
    (message,) = find_messages(COMPLETED, run(AFTER, 4_000), **wrong)
    assert message.endswith("but those of its jobs ('completed', 1, 1, 0)")


def test_rejection_by_an_open_batch_is_reported() -> None:
    rejected = Timeline().call(1_000, "c1", "create", "batch_closed").amend(options=Options(batch_id="b"))
    (violation,) = check_history(build_job_history(job=rejected)).violations
    assert violation.messages == ["it rejected a job while it was open"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "old, new, message",
    [
        ("batch.total + #joined / 2", "batch.total + #joined", "but those of its jobs"),
        ("if pending > 0 or", "if pending > 3 or", "before the jobs of its batch had ended"),
    ],
    ids=["counted twice", "ended early"],
)
def test_planted_fault_is_caught(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, message: str
) -> None:
    copy_scripts = recorder.copy_scripts

    def copy_with_fault(folder: Path) -> None:
        copy_scripts(folder)
        path = folder / "engine/lifecycle/batch_counts.lua"
        assert path.read_text().count(old) == 1
        path.write_text(path.read_text().replace(old, new))

    monkeypatch.setattr(recorder, "copy_scripts", copy_with_fault)
    monkeypatch.setattr("shampoo_queue.transport.scripts.folder_overrides", {})
    *_, report = run_soak(tmp_path, valkey(), seconds=20, seed=7, faults=[])
    assert any(message in str(violation) for violation in report.violations)
