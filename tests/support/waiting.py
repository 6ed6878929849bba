"""Jobs that wait for a message, as a worker leaves them."""

import json
from collections.abc import Mapping
from typing import Any

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.jobs.values import receive_text, save_text


def wait_for(
    client: Client,
    claim: JobClaimResult,
    name: str,
    *,
    timeout: float | None = None,
    steps: Mapping[str, Any] | None = None,
    values: Mapping[str, Any] | None = None,
) -> None:
    """Store a claimed job's steps and then its values, and defer it for a message."""
    for is_step, entries in ((True, steps), (False, values)):
        for entry, value in (entries or {}).items():
            client.execute(save_text(client.caller, claim, entry, json.dumps(value, ensure_ascii=False), is_step))
    receipt = client.execute(receive_text(client.caller, claim, name, timeout))
    client.defer(claim, delay_seconds=receipt.seconds_left)


def ask(
    client: Client, name: str = "approval", *, kind: str = "k", project: str = "p", payload: str = "", **options: Any
) -> str:
    """Create a job that waits for a message, and return its ID. ``options`` are those of `wait_for`."""
    job_id = client.enqueue(kind=kind, project=project, payload=payload).job_id
    claim = client.job_claim(kind=kind)
    assert claim.job_id == job_id
    wait_for(client, claim, name, **options)
    return job_id
