"""Each kind that runs in processes has its own, and keeps them. DECISIONS.md has the reason."""

from pathlib import Path

import pytest

from tests.cli.hosting.helpers import COMMAND, run_jobs
from tests.worker.helpers import Harness

pytestmark = [pytest.mark.direct_only, pytest.mark.integration]

REMEMBER_KINDS = """
kinds_run = []

@worker.handles("a", runs_in="process")
@worker.handles("b", runs_in="process")
def remember(job):
    kinds_run.append(job.kind)
    return "".join(kinds_run)
"""


def test_kind_keeps_its_globals_and_never_sees_another_kinds(harness: Harness, tmp_path: Path) -> None:
    job_ids = [harness.create(kind=kind) for kind in "abab"]
    run_jobs(harness, tmp_path, REMEMBER_KINDS, (*COMMAND, "--concurrency", "1"))
    claimed = [event.entity_id for event in harness.shampoo.history(limit=100) if event.event == "job.claimed"]
    assert [harness.job(job_id).result_ref for job_id in claimed] == ["a", "b", "aa", "bb"]
    assert claimed == job_ids
