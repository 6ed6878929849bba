"""The checkers of `make test-upgrade` find planted faults."""

import json

import pytest

from tests.support.queue import Queue
from tests.system.upgrade import sample
from tests.system.upgrade.migration import find_differences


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
