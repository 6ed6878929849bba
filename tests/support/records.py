"""Read jobs and lanes that a test expects to exist."""

from typing import Any

from shampoo_queue import Shampoo


def read_job(shampoo: Shampoo, job_id: str) -> dict[str, Any]:
    """Return a job's fields."""
    job = shampoo.ops.job(job_id)
    assert job is not None
    return dict(job)


def read_lane(shampoo: Shampoo, lane_id: str) -> dict[str, Any]:
    """Return a lane's fields."""
    lane = shampoo.ops.lane(lane_id)
    assert lane is not None
    return dict(lane)
