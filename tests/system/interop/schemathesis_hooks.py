"""Hooks that Schemathesis loads in its own environment."""

# mypy: ignore-errors
from __future__ import annotations

import os
from typing import Any

import schemathesis


@schemathesis.hook
def map_body(context: Any, body: Any) -> Any:
    """Convert integral floats to integers, and use an existing quorum.

    JSON Schema considers 300.0 an integer, but the contract does not. No tool opens a quorum, so Schemathesis cannot
    get one by following links.
    """
    body = _convert_floats(body)
    creates_lane = context.operation.path.endswith("/lane_create")
    if creates_lane and isinstance(body, dict) and isinstance(body.get("quorum_id"), str):
        body["quorum_id"] = os.environ["QUORUM_ID"]
    return body


def _convert_floats(value: Any) -> Any:
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, dict):
        return {name: _convert_floats(part) for name, part in value.items()}
    return [_convert_floats(part) for part in value] if isinstance(value, list) else value
