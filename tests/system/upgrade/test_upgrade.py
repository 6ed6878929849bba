"""The checkers of `make test-upgrade` find planted faults."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from shampoo_queue.contract.events import FIELDS_BY_EVENT
from shampoo_queue.contract.option_types import Integer
from shampoo_queue.contract.options import JOB_OPTIONS, JobOption
from shampoo_queue.operations.calls.remote import OPERATIONS
from tests.support.queue import Queue
from tests.system.upgrade import formats, sample
from tests.system.upgrade.fleet import UpgradeFailed
from tests.system.upgrade.migration import find_differences
from tests.system.upgrade.rolling import find_wrong_calls, require_same
from tests.system.upgrade.tours import WORK_OF_A_LEG

CALLS = [f"tour {leg} {work} {worker}" for leg, worker in enumerate(("old", "new")) for work in WORK_OF_A_LEG]


@pytest.mark.parametrize(
    "new, expected",
    [
        ({"jobs": [{"state": "queued", "added": 1}]}, []),
        ({"jobs": [{"state": "failed"}]}, ["/jobs/0/state"]),
        ({"jobs": [{}]}, ["/jobs/0/state"]),
        ({"jobs": []}, ["/jobs"]),
    ],
)
def test_comparison_finds_changed_and_lost_records(new: object, expected: list[str]) -> None:
    differences = find_differences({"jobs": [{"state": "queued"}]}, new)
    assert [difference.split()[0] for difference in differences] == expected


def test_settings_are_compared_without_their_descriptions(queue: Queue, capsys: pytest.CaptureFixture[str]) -> None:
    queue.principal(sample.PRINCIPAL, "*", conductor=True)
    sample.read(queue.shampoo)
    settings = json.loads(capsys.readouterr().out)["settings"]
    assert settings["keep_jobs"].keys() == {"name", "value", "unit", "is_set", "default"}


@pytest.mark.parametrize(
    "table, name, value, message",
    [
        (JOB_OPTIONS, "weight", JobOption("weight", Integer(1, 9), ""), "the options, added: weight"),
        (JOB_OPTIONS, "max_attempts", JobOption("max_attempts", Integer(1, 999), ""), "max_attempts: maximum=999"),
        (FIELDS_BY_EVENT, "job.weighed", (), "the events, added: job.weighed"),
        (FIELDS_BY_EVENT, "job.created", ("to", "project"), "the events, removed: job.created"),
        (OPERATIONS, "job.get.v2", OPERATIONS["job.get.v1"], "the wire format, added: job.get.v2"),
    ],
)
def test_changed_format_needs_a_new_schema(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, table: dict[str, object], name: str, value: object, message: str
) -> None:
    before = formats.describe(tmp_path)
    monkeypatch.setitem(table, name, value)
    with pytest.raises(UpgradeFailed, match=message):
        require_same(before, formats.describe(tmp_path))


def test_changed_acl_needs_a_new_schema_but_help_text_does_not(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    acl = tmp_path / "deploy/redis/client.acl"
    acl.parent.mkdir(parents=True)
    acl.write_text("user client on +get")
    before = formats.describe(tmp_path)
    acl.write_text("user client on +get +set")
    monkeypatch.setitem(JOB_OPTIONS, "label", replace(JOB_OPTIONS["label"], description="reworded"))
    with pytest.raises(UpgradeFailed) as failure:
        require_same(before, formats.describe(tmp_path))
    assert str(failure.value).splitlines()[1:] == ["the ACL files, added: client.acl: +set"]


@pytest.mark.parametrize(
    "calls, problems",
    [
        (CALLS, []),
        (CALLS[1:], ["the rate of leg 0 of tour was done 0 times"]),
        ([*CALLS, "tour 1 quote new"], ["the quote of leg 1 of tour was done 2 times"]),
        (["tour 0 rate new", *CALLS[1:]], ["new did the rate of leg 0 of tour, but was not on duty"]),
    ],
)
def test_each_piece_of_work_must_be_done_once_by_the_version_on_duty(calls: list[str], problems: list[str]) -> None:
    assert find_wrong_calls(calls, {"tour": 0}, [["old"], ["new"]]) == problems
