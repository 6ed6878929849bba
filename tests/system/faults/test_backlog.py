"""A large backlog does not make scripts run longer, which would block the server's other clients."""

import itertools
from collections.abc import Iterator

import pytest

from shampoo_queue import JobOutcome
from tests.support.retention import Pruner, set_retention
from tests.support.servers import Server
from tests.support.writes import JOB, Scenario
from tests.system.faults.helpers import OpenScenario

pytestmark = pytest.mark.slow


def command_counts(server: Server) -> dict[str, int]:
    """Return the calls per command since CONFIG RESETSTAT, including those made by scripts."""
    stats = server.call("INFO", "commandstats")
    return {name.removeprefix("cmdstat_"): fields["calls"] for name, fields in stats.items()}


def add_backlog(scenario: Scenario, count: int) -> None:
    """Add ``count`` jobs of each sort: exhausted, completed, claimed, queued, and queued in another project."""
    clock, worker = scenario.queue.stop_clock(), scenario.worker
    scenario.conductor.create_many([JOB] * count)
    for _ in range(5):
        assert len(worker.claim_many(count, lease_seconds=1)) == count
        clock.advance(1)
    scenario.conductor.create_many([JOB] * 3 * count)
    worker.finish_many(JobOutcome(claim, "completed") for claim in worker.claim_many(2 * count)[:count])
    scenario.queue.principal("other", "q", conductor=True).create_many([JOB | {"project": "q"}] * count)


def test_claim_cost_is_independent_of_the_backlog(server: Server, open_scenario: OpenScenario) -> None:
    def measure(count: int) -> Iterator[dict[str, int]]:
        scenario = open_scenario(server.url)
        add_backlog(scenario, count)
        for client, kind in itertools.product(
            [scenario.worker, scenario.queue.principal("wildcard", "*")], [None, "k"]
        ):
            client.job_claim(kind=kind)
            server.call("CONFIG", "RESETSTAT")
            assert all(client.job_claim(kind=kind) for _ in range(20))
            yield command_counts(server)

    assert list(measure(200)) == list(measure(2_000))


def test_pruning_is_split_into_short_scripts(server: Server, open_scenario: OpenScenario) -> None:
    scenario = open_scenario(server.url)
    scenario.conductor.create_many([JOB] * 10_000)
    scenario.worker.finish_many(JobOutcome(claim, "completed") for claim in scenario.worker.claim_many(10_000))
    set_retention(scenario.queue, keep_jobs=0, keep_history=500)
    server.call("CONFIG", "RESETSTAT")
    deleted = Pruner(scenario.queue.shampoo).prune()
    assert deleted["jobs"] >= 9_800  # changing a setting may run one step
    assert deleted["jobs"] / command_counts(server)["fcall"] <= 200
