"""The output, exit status and resume files of `shampoo doctor`."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from shampoo_queue import admin
from tests.admin.helpers import corrupt, json_lines, read_events
from tests.support.cli import Cli, on_terminal
from tests.support.sample_profile import SampleProfile

CLEAN = {"found": 0, "repaired": 0, "unrepairable": 0, "inconclusive": 0, "passes": 1}


@pytest.fixture
def cli(sample: SampleProfile) -> Cli:
    return Cli(sample.queue)


def test_doctor_reports_then_repairs(sample: SampleProfile, cli: Cli) -> None:
    assert cli.done("doctor") == CLEAN
    corrupt(sample, "HDEL limits build")
    finding = {
        "code": "index_missing",
        "key": "limits",
        "message": "entry 'build' is missing",
        "fix": ["HSET", "build", "100"],
        "advice": "",
        "repaired": False,
    }
    result = cli.run("doctor")
    assert (result.status, json_lines(result.out)) == (1, [finding, CLEAN | {"found": 1}])
    result = cli.run("doctor", "--repair")
    assert result.status == 0
    assert json_lines(result.out) == [finding | {"repaired": True}, CLEAN | {"repaired": 1, "passes": 2}]
    event = read_events(sample)[-1]
    assert (event["actor"], event["reason"]) == ("operator", "limits: index_missing")


@pytest.mark.costly
def test_dry_run_shows_fixes_and_advice_and_writes_nothing(sample: SampleProfile, cli: Cli) -> None:
    corrupt(sample, "HDEL limits build; DEL job:{queued}")
    before = sample.queue.contents()
    output = on_terminal(cli, "doctor", "--dry-run", columns=300, status=1)
    assert "would apply HSET build 100" in output
    assert "(record_lost); restore it from a backup" in output
    assert sample.queue.contents() == before
    assert cli.run("doctor", "--repair", "--dry-run").error == "2 invalid_argument"


def test_key_with_invalid_utf8_is_printed(sample: SampleProfile, cli: Cli) -> None:
    sample.command("SET", sample.key("notes").encode() + b"\xff", "x")
    assert json_lines(cli.run("doctor").out)[0]["code"] == "unknown_key"
    assert "unknown_key" in on_terminal(cli, "doctor", status=1)


def test_repair_waits_for_the_lock(sample: SampleProfile, cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.admin.checks.scan.LOCK_WAIT_SECONDS", 0)
    corrupt(sample, "SET maintenance pruner EX 600")
    result = cli.run("doctor", "--repair")
    assert result.status == 3
    assert "waiting: " in result.err and "held by 'pruner'" in result.err


def test_history_only_prints_findings_and_a_summary(sample: SampleProfile, cli: Cli) -> None:
    count = len(read_events(sample))
    assert cli.done("doctor", "--history-only").items() >= {"found": 0, "events": count, "number": count}.items()
    corrupt(sample, "XDEL history 0-2")
    result = cli.run("doctor", "--history-only")
    finding, summary = json_lines(result.out)
    assert (result.status, finding["code"], summary["found"]) == (1, "events_missing", 1)


@pytest.mark.costly
def test_resume_skips_finished_work_and_keeps_totals(sample: SampleProfile, cli: Cli, tmp_path: Path) -> None:
    corrupt(sample, "SET notes x; HSET counts:p finished 77")
    state = next(page.state for page in admin.scan_pages(sample.shampoo, admin.ScanState("doctor")) if page.findings)
    path = tmp_path / "progress"
    path.write_text(state.to_json())
    finding, summary = json_lines(cli.run("doctor", "--resume", str(path)).out)
    assert (finding["code"], summary["found"], summary["unrepairable"]) == ("counter_mismatch", 2, 1)
    assert len(json_lines(cli.run("doctor", "--resume", str(path)).out)) == 3  # a new scan
    assert list(tmp_path.iterdir()) == []


@pytest.mark.costly
def test_scan_of_many_groups_resumes(cli: Cli, tmp_path: Path) -> None:
    state = admin.ScanState("doctor")
    state.count.seen_groups = {f"{number:0300}" for number in range(60_000)}
    (tmp_path / "progress").write_text(state.to_json())
    assert cli.run("doctor", "--resume", str(tmp_path / "progress")).status == 0


@pytest.mark.integration
def test_state_that_could_not_be_read_back_is_not_saved(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def scan_until_interrupted(*_args: object, **_options: object) -> Iterator[SimpleNamespace]:
        yield SimpleNamespace(state=admin.ScanState("doctor"), findings=())
        yield SimpleNamespace(state=admin.ScanState("doctor", server_id="x" * 2**27), findings=())
        raise KeyboardInterrupt

    monkeypatch.setattr("shampoo_queue.cli.subcommands.upkeep.doctor.SAVE_INTERVAL_SECONDS", 0)
    with monkeypatch.context() as patch:
        patch.setattr(admin, "scan_pages", scan_until_interrupted)
        cli.run("doctor", "--resume", str(tmp_path / "progress"))
    assert (tmp_path / "progress").exists()
    assert cli.run("doctor", "--resume", str(tmp_path / "progress")).status == 0


def test_unusable_resume_file_is_rejected(cli: Cli, tmp_path: Path) -> None:
    path = tmp_path / "progress"
    states = (admin.ScanState("doctor"), admin.ScanState("verify", stage="x"))
    for content in ("{", "{}", "[]", *(state.to_json() for state in states)):
        path.write_text(content)
        assert cli.run("doctor", "--history-only", "--resume", str(path)).error == "2 invalid_argument", content
    for unwritable in (tmp_path, tmp_path / "missing" / "progress"):
        assert cli.run("doctor", "--history-only", "--resume", str(unwritable)).error == "2 configuration"
