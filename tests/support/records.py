"""Read jobs and lanes that a test expects to exist."""

from typing import Any

from shampoo_queue import Shampoo


def read_job(shampoo: Shampoo, job_id: str) -> dict[str, Any]:
    """Return a job's fields as JSON."""
    return shampoo.ops.job(job_id).model_dump(mode="json")


def read_lane(shampoo: Shampoo, lane_id: str) -> dict[str, Any]:
    """Return a lane's fields."""
    return dict(shampoo.ops.lane(lane_id))
