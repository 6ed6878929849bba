"""Unique keys, dependencies, rate limits, schedules and job outcomes match the model when they are combined."""

import pytest

from tests.support.queue import Queue
from tests.system.model.workload import SchedulingWorkload

# A run must reach each of these, or it proves too little.
SITUATIONS = {
    *(f"duplicate of a {status} job" for status in ("queued", "blocked", "claimed")),
    *(f"{rule} {status}" for rule in ("key freed:", "parent") for status in ("completed", "failed", "exhausted")),
    *(f"cancel of a {status} job" for status in ("queued", "blocked", "claimed")),
    *(f"{output} read" for output in ("result", "errors", "progress")),
    *(f"{status} job overdue" for status in ("queued", "blocked", "deferred", "expired")),
    "key freed: claimed",
    "error refunded",
    "error on the last attempt",
    "dependent claimed",
    "parent had already failed",
    "parent's last lease expired",
    "failure passed down a chain",
    "requeue blocks a dependent again",
    "requeue finds its key taken",
    "requeue finds a failed parent",
    "dependent revived",
    "retry waits for a stop",
    "rate limit holds a job",
    "rate limit holds a dependent",
    "call deletes jobs",
    "completed job deleted",
    "failed job deleted",
    "completed parent held",
    "failed parent held",
    "failure of a parent accepted",
    "held parent released",
    "tick",
    "missed ticks",
    "tick without rights",
    "tick finds its key taken",
}
MIN_ROUNDS, MAX_ROUNDS, STEPS_PER_ROUND = 2, 20, 500


@pytest.mark.costly
def test_short_run_of_combined_features_matches_the_model(queue: Queue) -> None:
    workload = SchedulingWorkload(queue, project_count=2)
    for _ in range(250):
        workload.step()
    workload.harness.compare_state()


def test_tick_that_ends_a_backoff_matches_the_model(queue: Queue) -> None:
    workload = SchedulingWorkload(queue, project_count=1)
    harness = workload.harness
    schedule = {"project": workload.projects[0], "period": 1}
    harness.call_method("conductor", "add_schedule", schedule | {"name": "a", "kind": "a", "unique_key": "u"})
    harness.call_method("conductor", "add_schedule", schedule | {"name": "b", "kind": "b"})
    for _ in range(2):
        harness.advance(1000)
        harness.fire_schedules("star")
        job = harness.model.jobs[harness.call("star", "job_claim", {"kind": "a"})["job_id"]]
        harness.call_method("star", "job_release", {"job_id": job.job_id, "delay": 60_000}, job.fence)
    harness.compare_state()
    assert harness.model.coverage["tick ends a backoff"] == 1


@pytest.mark.integration
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 10))])
def test_combined_features_match_the_model(queue: Queue, seed: int) -> None:
    workload = SchedulingWorkload(queue, project_count=1 + seed % 3, seed=seed)
    # Random job IDs break ties, so the seed does not determine how long it takes to reach everything.
    for rounds in range(1, MAX_ROUNDS + 1):
        for _ in range(STEPS_PER_ROUND):
            workload.step()
        workload.harness.compare_state()
        missing = {name for name in SITUATIONS if not workload.model.coverage[name]}
        if rounds >= MIN_ROUNDS and not missing:
            break
    assert not missing
