"""After a round every job is brought to an end, whatever stands around it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.operations import queries as sight
from tests.soak import settling, soak
from tests.support.sample_jobs import exhaust_job


def test_a_job_without_attempts_is_ended_behind_thousands_that_ended_since(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(settling, "DRAIN_SECONDS", 10.0)
    monkeypatch.setattr(sight, "_PAGE_SECONDS", 0.0)  # a page is over after some hundred events, as after a second
    url = f"embedded://{tmp_path}"
    with Shampoo.connect(url, profile="soak") as shampoo:
        soak.register(shampoo)
        boss, worker = shampoo.client("boss-1"), shampoo.client("w1")
        job: dict[str, Any] = {"kind": "many", "project": "p"}
        boss.job_create(**job)
        exhausted = exhaust_job(worker, "many", None)
        boss.create_many([job] * 1_000)
        assert settling.drained(url, "soak", tmp_path / "last.journal") == []
        assert boss.job(exhausted).state == "failed"
