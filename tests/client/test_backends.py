"""One scenario must produce the same results and keys on every backend and with both clients."""

from contextlib import closing
from dataclasses import dataclass
from functools import cache
from itertools import count
from typing import Any
from unittest.mock import patch
from uuid import UUID

import pytest

from shampoo_queue import contract
from shampoo_queue.contract import errors
from tests.client.scenario import Normalizer, read_keys, run_scenario
from tests.support.client_modes import ClientMode
from tests.support.queue import Engine, Queue


@dataclass
class Transcript:
    results: list[Any]
    keys: list[Any]
    events: set[str]


def record(queue: Queue, mode_name: str) -> Transcript:
    normalizer = Normalizer(queue.profile)
    job_ids = (str(UUID(int=n)) for n in count(1))  # Timers that are due together are ordered by job ID.
    with (
        closing(ClientMode(mode_name)) as mode,
        patch("shampoo_queue.operations.jobs.creation.new_id", side_effect=job_ids),
        patch("shampoo_queue.operations.jobs.creation.derive_id", cache(lambda _seed: next(job_ids))),
    ):
        results = normalizer.normalize(run_scenario(mode.open(queue, operator="op"), queue.stop_clock()))
    return Transcript(results, read_keys(queue, normalizer), set(queue.events()))


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Transcript:
    """The scenario as run by the sync client on the embedded server."""
    url = f"embedded://{tmp_path_factory.mktemp('reference')}"
    with closing(Queue(Engine("embedded", url, lambda: None))) as queue:
        return record(queue, "sync")


@pytest.mark.parametrize(
    "engine, mode_name", [("embedded", "async"), ("memory", "sync"), ("redis7", "sync")], indirect=["engine"]
)
def test_scenario_matches_the_reference(queue: Queue, mode_name: str, reference: Transcript) -> None:
    transcript = record(queue, mode_name)
    for actual, expected in zip(transcript.results + transcript.keys, reference.results + reference.keys, strict=True):
        assert actual == expected


def test_scenario_covers_the_tools_events_and_errors(reference: Transcript) -> None:
    text = repr(reference.results)
    assert all(tool.result.__name__ in text for tool in contract.TOOLS)
    assert contract.FIELDS_BY_EVENT.keys() - reference.events == {"profile.repaired", "holder.expired"}
    missing = {code for code, cls in errors.ERRORS_BY_CODE.items() if f"'{cls.__name__}'" not in text}
    missing.remove("batch_cancelled")  # never raised: a bulk retry counts it in its result
    assert missing == {"internal", "limit_reached", "unavailable", "unknown_quorum", "unknown_tool"}
