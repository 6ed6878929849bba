"""The checks of steps and messages reject what they must."""

from collections import Counter
from pathlib import Path

from shampoo_queue.operations.jobs.values import receive_text
from tests.soak.recorder import RESUME_PROJECT
from tests.soak.resuming import KIND, MESSAGE, check_steps, finish_round
from tests.support.queue import Queue

RESUMED = ["ran j 0 1 1 1", "ran j 0 2 2 2", "got j 0 2 2 1", "got j 0 3 2 2"]  # the first claim died before it stored


def test_stored_step_may_run_again_only_in_a_late_claim() -> None:
    counts = Counter[str]()
    assert list(check_steps([*RESUMED, "ran j 0 1 1 1"], counts)) == []
    assert counts == {"stored_steps": 1, "skipped_steps": 1}
    assert list(check_steps([*RESUMED, "ran j 0 4 4 3"], counts)) == ["step 0 of job j ran again after it was stored"]
    assert list(check_steps([*RESUMED, "got j 0 1 1 1"], counts)) == ["step 0 of job j has two results"]


def test_claim_that_stores_a_step_must_become_the_first_attempt() -> None:
    assert list(check_steps([*RESUMED, "got j 1 3 3 2"], Counter())) == ["job j is on attempt 2 after storing step 1"]


def test_job_that_waits_with_its_message_is_reported(unaudited: Queue, tmp_path: Path) -> None:
    client = unaudited.principal("resumer", RESUME_PROJECT, conductor=True)
    client.create_many([{"kind": KIND, "project": RESUME_PROJECT}] * 2)
    claims = client.claim_many(2)
    for claim in claims:
        client.execute(receive_text(client.caller, claim, MESSAGE, None))
        client.defer(claim, delay_seconds=600)
    unaudited.command("HSET", unaudited.key("values", claims[0].job_id), f"message:{MESSAGE}", "1 true")
    problems = finish_round(unaudited.shampoo, tmp_path, Counter())
    assert problems == [f"job {claims[0].job_id} has its message, but keeps waiting"]
