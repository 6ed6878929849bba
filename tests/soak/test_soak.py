"""``python -m tests.soak``, end to end."""

import json
import re
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from tests.soak.__main__ import main
from tests.soak.checker import COUNTED_ACTIONS, OUTPUTS, check_history
from tests.soak.helpers import CLAIMED, RELEASED, build_job_history
from tests.soak.runner import Report, run_soak
from tests.support.servers import valkey


@pytest.fixture(autouse=True)
def _isolate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("SHAMPOO_SCRIPTING", "auto")  # restored afterwards
    monkeypatch.setattr("shampoo_queue.transport.scripts.folder_overrides", {})


@pytest.mark.integration
@pytest.mark.parametrize(
    "options",
    [[], pytest.param(["--server", "redis-server", "--scripting", "evalsha"], marks=pytest.mark.slow)],
    ids=["valkey", "redis"],
)
def test_short_soak_passes(options: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    status = main(["--minutes", "0.03", "--seed", "7", "--report", str(tmp_path / "report.json"), *options])
    output = capsys.readouterr().out
    assert status == 0, output
    for counted in ("jobs", "lanes", "progress checks", "calls over http", "kill-client", "kill-server", "step-clock"):
        assert re.search(rf"[1-9][\d,]* {counted}", output), output
    assert not list(tmp_path.glob("soak-*"))
    report = json.loads((tmp_path / "report.json").read_text())
    assert (report["seed"], report["scripting"], report["violations"]) == (7, "evalsha" if options else "functions", [])
    assert report["script_digest"] and report["server"] and report["counts"]["calls"]


@pytest.mark.slow
def test_one_round_exercises_every_feature(tmp_path: Path) -> None:
    *_, report = run_soak(tmp_path, valkey(), seconds=20, seed=7, faults=[])
    assert report.violations == []
    scheduling = ("reused_keys", "claimed_dependents", "failed_dependents", "claims_at_the_rate_limit", "ticks")
    deletion = ("deleted_jobs", "deleted_parents", "missing_parents")
    features = (
        *scheduling,
        *deletion,
        "batches",
        "claimed_follow_ups",
        "cancelled_batches",
        "batch_retries",
        "completed_over_http",
        "stopped_after_cancellation",
        "stored_steps",
        "skipped_steps",
        *COUNTED_ACTIONS.values(),
        *OUTPUTS,
    )
    assert [name for name in features if not report.counts[name]] == []


def test_violation_fails_the_run_and_prints_the_shortest_history_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    history = build_job_history(long=RELEASED.claim(4_000, "w2", 9), short=CLAIMED.claim(5_000, "w2", 2))
    report = Report(violations=check_history(history).violations)
    monkeypatch.setattr("tests.soak.__main__.run_soak", lambda *_: [report])

    assert main(["--minutes", "2"]) == 1

    header, first, second = capsys.readouterr().out.split("violation: ")
    assert re.match(r"to repeat this run: python -m tests.soak --minutes 2 --seed \d+\n", header)
    assert first.startswith("job short: two live owners")
    assert re.search(r"cannot be next: .* w2 claim.* \(expected held by w1\)", first)
    (evidence,) = tmp_path.glob("soak-*")
    assert second.endswith(f"FAILED: 2 violations; journals, logs and data are in {evidence}\n")


def test_run_without_a_progress_check_fails(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("tests.soak.__main__.run_soak", lambda *_: [Report()])

    assert main([]) == 1

    assert "violation: no progress: the progress check never ran" in capsys.readouterr().out


def test_run_without_a_deletion_fails(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr("tests.soak.__main__.run_soak", lambda *_: [Report(counts=Counter(progress_checks=1))])

    assert main([]) == 1

    assert "violation: retention: no job was deleted" in capsys.readouterr().out
