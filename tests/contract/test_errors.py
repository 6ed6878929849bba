"""Every error that a script can return."""

from collections.abc import Callable

import pytest

from shampoo_queue.contract.errors import ERRORS_BY_CODE, TOOL_ERRORS, ParentFailed
from shampoo_queue.contract.states import MergeOutcome
from shampoo_queue.operations.jobs.values import receive_text
from tests.contract.helpers import MISSING, PROJECT, create_lane, quorum_with, rejected
from tests.support.bulk import collect_results
from tests.support.queue import Clock, Queue

on_real_servers = pytest.mark.parametrize("engine", ["embedded", "redis7"], indirect=True)

Calls = dict[str, Callable[[], object]]


def retry_by_filter(queue: Queue, job_id: str) -> None:
    """Call the script itself, because a bulk retry returns its errors instead of raising them."""
    call = queue.shampoo.operator.run_script("job_requeue", "operator", job_id, "", "0", "", "filtered")
    queue.shampoo.execute(call)


def failing_calls(queue: Queue, clock: Clock) -> Calls:
    """Return, for each error code, a call that fails with it."""
    registry, ops = queue.shampoo.registry, queue.shampoo.ops
    c, w = queue.principal("c", PROJECT, "q", "narrow", conductor=True), queue.principal("w", PROJECT)
    for n in range(50):
        ops.pause("kind", f"paused{n}")
    registry.add_task("ended")
    registry.close_task("ended")
    quorum, closed = quorum_with(queue), quorum_with(queue)
    registry.quorum_close(closed)
    lane_id = create_lane(queue, c, quorum_id=quorum)
    in_review = create_lane(queue, c, quorum_id=quorum, review="pending")
    expired, ended, waiting = (queue.create(c, kind=kind, project=PROJECT)[0] for kind in ("l", "e", "w"))
    w.job_claim(kind="l", lease_seconds=1)
    stopped = w.job_claim(kind="e")
    c.cancel(ended)
    w.fail(stopped)
    w.job_claim(kind="none", request_id="free")
    c.job_create(kind="none", project="q", request_id="taken")
    ops.change_setting("max_jobs", 0, project="narrow")
    revoked = registry.issue_token("w").token_id
    registry.revoke_token(revoked)
    clock.advance(1)
    replaced = create_replaced_job(queue)
    dependent = c.enqueue(kind="k", project=PROJECT, after=[ended]).job_id
    cancelled_batch = c.batch_create("b", project=PROJECT).batch_id
    held_back = c.enqueue(kind="held back", batch_id=cancelled_batch).job_id
    c.cancel(held_back)
    c.batch_cancel(cancelled_batch)
    ended_batch = c.batch_close(c.batch_create("b", project=PROJECT).batch_id).batch_id
    timed_out = create_timed_out_job(queue)
    return {
        "unauthenticated": lambda: queue.shampoo.client("nobody").job_claim(),
        "denied": lambda: w.job_create(kind="k", project=PROJECT),
        "request_id_reused": lambda: c.job_claim(request_id="taken"),
        "job_not_found": lambda: w.job_release(job_id=MISSING),
        "job_not_claimed": lambda: w.job_complete(job_id=waiting, outcome="failed"),
        "lease_expired": lambda: w.job_complete(job_id=expired, outcome="failed"),
        "job_already_terminal": lambda: w.job_complete(job_id=ended, outcome="completed"),
        "quota_exceeded": lambda: c.job_create(kind="k", project="narrow"),
        "lane_not_found": lambda: c.job_create(kind="k", lane_id=MISSING),
        "project_mismatch": lambda: c.job_create(kind="k", lane_id=lane_id, project="q"),
        "unknown_lane": lambda: c.lane_set_state(lane_id=MISSING, state="done"),
        "quorum_not_open": lambda: c.lane_create(quorum_id=closed),
        "unknown_client": lambda: c.lane_create(quorum_id=quorum, assignee_client_id="nobody"),
        "task_not_found": lambda: c.lane_create(quorum_id=quorum, task_id="ended"),
        "dependency_not_in_quorum": lambda: c.lane_create(quorum_id=quorum, depends_on=MISSING),
        "illegal_lane_transition": lambda: c.lane_set_state(lane_id=lane_id, state="done"),
        "review_closed": lambda: c.lane_review(lane_id=in_review, decision="submit"),
        "nothing_under_review": lambda: c.lane_review(lane_id=lane_id, decision="approve"),
        "lane_not_mergeable": lambda: c.lane_merge(lane_id=lane_id, outcome="merged"),
        "unknown_principal": lambda: registry.grant("nobody", PROJECT),
        "principal_exists": lambda: registry.add_principal("w", conductor=True),
        "unknown_quorum": lambda: registry.quorum_close(MISSING),
        "unknown_task": lambda: registry.add_task("ended"),
        "unknown_token": lambda: registry.revoke_token("0" * 12),
        "token_not_live": lambda: registry.rotate_token(revoked),
        "job_not_retryable": lambda: ops.retry(waiting),
        "parent_failed": lambda: ops.retry(dependent),
        "job_not_delayed": lambda: ops.run_now(replaced),
        "job_not_waiting": lambda: ops.prioritize(replaced, 1),
        "job_changed": lambda: ops.retry(replaced, event=1),
        "schedule_not_found": lambda: c.pause_schedule("none", project=PROJECT),
        "unique_key_in_use": lambda: ops.retry(replaced),
        "message_refused": lambda: ops.send(timed_out, "go"),
        "batch_cancelled": lambda: retry_by_filter(queue, held_back),
        "batch_not_found": lambda: c.batch(MISSING),
        "batch_closed": lambda: c.enqueue(kind="k", batch_id=ended_batch),
        "limit_reached": lambda: ops.pause("kind", "one more"),
    }


def error_counts(queue: Queue) -> dict[str, int]:
    """Return the server's error count for each code."""
    lines: str = queue.command("INFO", "errorstats").decode()
    rows = (line.removeprefix("errorstat_").split(":count=") for line in lines.split() if "errorstat_" in line)
    return {code: int(count) for code, count in rows if code.lower() in ERRORS_BY_CODE}


@on_real_servers
def test_server_counts_each_error_under_its_code(queue: Queue, clock: Clock) -> None:
    calls = failing_calls(queue, clock)
    assert set(calls) == set(ERRORS_BY_CODE) - {"invalid_argument", "unknown_tool", "unavailable", "internal"}
    for code, call in calls.items():
        before = error_counts(queue)
        with pytest.raises(ERRORS_BY_CODE[code]):
            call()
        after = error_counts(queue)
        assert after == before | {code.upper(): before.get(code.upper(), 0) + 1}


def create_timed_out_job(queue: Queue) -> str:
    client = queue.principal("receiver", "messages", conductor=True)
    client.enqueue(kind="k", project="messages")
    claim = client.job_claim()
    client.execute(receive_text(client.caller, claim, "go", 0))
    return claim.job_id


def create_replaced_job(queue: Queue) -> str:
    client = queue.principal("producer", "unique", conductor=True)
    job_id = client.enqueue(kind="k", project="unique", unique_key="key").job_id
    queue.shampoo.ops.cancel(job_id, "replaced")
    client.enqueue(kind="k", project="unique", unique_key="key")
    return job_id


def test_every_error_has_its_message_and_writes_nothing(queue: Queue, clock: Clock) -> None:
    for code, call in failing_calls(queue, clock).items():
        error = rejected(queue, code, call)
        error_type = ERRORS_BY_CODE[code]
        # These two are only for a call that a job makes.
        details = [text for keyword, text in error_type.details.items() if keyword not in ("from_job", "filled")]
        messages = {f"{error_type.base_message}: {detail}" for detail in details}
        message = error.message.replace(f"{error.parent_id} ", "") if isinstance(error, ParentFailed) else error.message
        assert message in (messages or {error_type().message})


@pytest.mark.costly
def test_only_a_fixed_message_may_repeat_its_code(queue: Queue, clock: Clock) -> None:
    for code, call in failing_calls(queue, clock).items():
        message = rejected(queue, code, call).message
        if code not in TOOL_ERRORS:  # the specification fixes phrases such as "job not found"
            assert message != code.replace("_", " ")


def test_denial_names_the_missing_right(queue: Queue) -> None:
    worker, star = queue.principal("w", PROJECT), queue.principal("star", "*", conductor=True)
    for client, hint in ((worker, "conductor role"), (star, "'*' allows reading and claiming, but not creating")):
        assert hint in rejected(queue, "denied", client.job_create, kind="k", project=PROJECT).message
        assert hint in rejected(queue, "denied", client.lane_create, quorum_id=quorum_with(queue)).message
        assert hint in str(collect_results(client.create_many, [{"kind": "k"}] * 2)[1])


def test_merge_error_names_the_unmet_gate(queue: Queue) -> None:
    client = queue.principal("c", PROJECT, conductor=True)
    lane_id = create_lane(queue, client, quorum_id=quorum_with(queue), review="pending")

    def hint(outcome: MergeOutcome = "merged") -> str:
        return rejected(queue, "lane_not_mergeable", client.lane_merge, lane_id=lane_id, outcome=outcome).message

    assert hint() == "lane not mergeable: the lane's state must be done"
    assert "in_progress or done" in hint("conflicted")
    client.lane_set_state(lane_id=lane_id, state="in_progress")
    client.lane_set_state(lane_id=lane_id, state="done")
    assert "cannot be skipped" in hint("skipped")
    assert "must be approved" in hint()
    client.lane_review(lane_id=lane_id, decision="approve")
    assert "result_commit" in hint()
    client.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")
    assert "already merged" in hint()
