"""Hooks that Schemathesis loads in its own environment."""

# mypy: ignore-errors

import os
from typing import Any

import schemathesis

# The tools that no link leads to, and the argument that names an existing entry.
EXISTING = {
    **dict.fromkeys(("lane_create", "quorum_set_participant"), "quorum_id"),
    **dict.fromkeys(("job_get", "job_log", "job_history", "job_explain", "job_cancel", "job_retry"), "job_id"),
    **dict.fromkeys(("job_renew", "job_defer", "job_finish", "job_save", "job_load", "job_send"), "job_id"),
    **dict.fromkeys(("lane_get", "lane_note"), "lane_id"),
}


@schemathesis.hook
def map_body(context: Any, body: Any) -> Any:
    """Convert integral floats to integers, and use existing entries.

    JSON Schema considers 300.0 an integer, but the contract does not.
    """
    body = _convert_floats(body)
    if isinstance(body, dict) and type(body.get("wait_seconds")) in (int, float) and 0 < body["wait_seconds"] <= 30:
        body["wait_seconds"] = 0  # nothing would end the job
    name = EXISTING.get(context.operation.path.rpartition("/")[2])
    if isinstance(body, dict) and isinstance(body.get(name), str):
        body[name] = os.environ[name.upper()]
    return body


def _convert_floats(value: Any) -> Any:
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, dict):
        return {name: _convert_floats(part) for name, part in value.items()}
    return [_convert_floats(part) for part in value] if isinstance(value, list) else value
