"""A command that has credentials saves with its fence, and waits for a message with exit status 75."""

import shlex

import pytest

from tests.support.cli import PROGRAM, Cli
from tests.worker.helpers import Harness


@pytest.mark.integration
@pytest.mark.direct_only
def test_command_saves_and_waits(harness: Harness) -> None:
    call = shlex.join([*PROGRAM, "--url", harness.queue.engine.url, "call", "--as", "w"])
    claim = '--job-id "$SHAMPOO_JOB_ID" --fence "$SHAMPOO_JOB_FENCE"'
    command = (
        f'stored=$({call} job_load {claim}); case "$stored" in *approval*) echo "$stored"; exit;; esac; '
        f"{call} job_save {claim} --name cursor --value 5 && exit 75"
    )
    job_id = harness.conductor.enqueue(kind="k", project="p", max_attempts=1).job_id
    work = ("work", "--as", "w", "--kind", "k", "--burst", "--exec", command)
    assert Cli(harness.queue).run(*work).status == 0
    assert harness.job(job_id).status == "delayed", harness.job(job_id).errors
    harness.conductor.send(job_id, "approval", True)
    assert Cli(harness.queue).run(*work).status == 0
    stored = harness.conductor.result(job_id, timeout=0)
    assert (stored["values"], stored["messages"]) == ({"cursor": 5}, {"approval": True})
