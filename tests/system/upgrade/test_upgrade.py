"""The checkers of `make test-upgrade` find planted faults."""

import json

import pytest

from tests.support.queue import Queue
from tests.system.upgrade import sample
from tests.system.upgrade.fleet import find_problems
from tests.system.upgrade.migration import find_differences

JOURNAL = ["expect a job.completed", "ran a old"]
EVENTS = [("fleet", "principal.added"), ("a", "job.created"), ("a", "job.claimed"), ("a", "job.completed")]


@pytest.mark.parametrize(
    "journal, events, expected",
    [
        (JOURNAL, EVENTS, ""),
        (JOURNAL[:1], EVENTS, "ran 0 times"),
        ([*JOURNAL, "ran a new"], EVENTS, "ran 2 times"),
        (JOURNAL, EVENTS[:-1], "has the history"),
        (JOURNAL, [*EVENTS, ("a", "job.completed")], "has the history"),
        (JOURNAL, [*EVENTS, ("b", "job.created")], "created by no producer"),
    ],
)
def test_checker_finds_planted_faults(journal: list[str], events: list[tuple[str, str]], expected: str) -> None:
    problems = find_problems(journal, events)
    assert len(problems) == bool(expected)
    assert expected in "".join(problems)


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
