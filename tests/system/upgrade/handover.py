"""Records that one version writes, and the other reads and acts on. Either version runs this.

``handover.py write SUBJECT NAME`` stores a schedule, a lane with a review, or a paused kind, under NAME.
``handover.py use SUBJECT NAME`` checks that record and acts on it.
"""

import os
import sys
import time
from collections.abc import Callable

import shampoo_queue
from shampoo_queue import Client, Job, Shampoo, Worker

PROFILE = "handover"
PRINCIPAL = "fleet"
PROJECT = "upgrade"
CRON = "* * * * * *"
SCHEDULE = {"timezone": "Europe/Berlin", "project": PROJECT, "payload": "über"}
OPTIONS = {"priority": 3, "max_attempts": 2, "ttl_seconds": 3600}
LANE = {"repo": "website", "base_ref": "main", "worktree": "/tree"}


def expect(actual: object, expected: object) -> None:
    assert actual == expected, f"found {actual!r}, expected {expected!r}"


def write_schedule(_queue: Shampoo, client: Client, name: str) -> None:
    client.add_schedule(name, CRON, **SCHEDULE, **OPTIONS)  # type: ignore[arg-type]


def use_schedule(queue: Shampoo, client: Client, name: str) -> None:
    (schedule,) = map(dict, client.schedules())
    expected = SCHEDULE | {"name": name, "kind": name, "cron": CRON, "options": OPTIONS, "status": "active"}
    expect({field: schedule[field] for field in expected}, expected)

    jobs: list[Job] = []
    worker = Worker()
    worker.handles(name)(jobs.append)
    time.sleep(1)  # until a tick is due
    worker.run(queue, burst=True)
    assert jobs, "the schedule did not fire"
    job = client.job(jobs[0].job_id)
    expect((jobs[0].payload, job.status, job.priority, job.max_attempts), ("über", "completed", 3, 2))
    expect(client.remove_schedule(name), True)


def write_lane(queue: Shampoo, client: Client, name: str) -> None:
    """Store an approved lane, and a merged one that it depends on."""
    quorum_id = queue.registry.quorum_open(PROJECT, [PRINCIPAL])
    task_id = queue.registry.add_task()

    def create_approved(**links: str) -> str:
        lane_id = client.lane_create(quorum_id=quorum_id, assignee_client_id=PRINCIPAL, **LANE, **links).lane_id
        for state in ("in_progress", "done"):
            client.lane_set_state(lane_id=lane_id, state=state)
        client.lane_note(lane_id=lane_id, text="looks good")
        for decision in ("submit", "approve"):
            client.lane_review(lane_id=lane_id, decision=decision)
        return lane_id

    earlier_id = create_approved()
    client.lane_merge(lane_id=earlier_id, outcome="merged", result_commit="abc123")
    create_approved(branch=name, task_id=task_id, depends_on=earlier_id)


def use_lane(queue: Shampoo, client: Client, name: str) -> None:
    (lane_id,) = (lane["lane_id"] for lane in queue.ops.lanes().entries if lane["branch"] == name)
    lane = queue.ops.lane(lane_id)
    expected = LANE | {"assignee": PRINCIPAL, "state": "done", "review_state": "approved", "merge_state": ""}
    expect({field: value for field, value in lane.items() if field in expected}, expected)
    expect([note["text"] for note in lane["notes"]], ["looks good"])
    assert lane["task_id"] and lane["depends_on"], "it has lost its task or its dependency"
    earlier = queue.ops.lane(lane["depends_on"])
    expect((earlier["merge_state"], earlier["result_commit"]), ("merged", "abc123"))

    client.lane_merge(lane_id=lane_id, outcome="merged", result_commit="def456")
    expect(queue.ops.lane(lane_id)["merge_state"], "merged")


def write_paused_kind(queue: Shampoo, client: Client, name: str) -> None:
    queue.ops.pause("kind", name)
    client.enqueue(kind=name)


def use_paused_kind(queue: Shampoo, client: Client, name: str) -> None:
    expect(list(queue.ops.controls()["paused_kinds"]), [name])
    assert not client.job_claim(kind=name), "its job can be claimed"

    assert queue.ops.resume("kind", name), "resuming it changes nothing"
    claim = client.job_claim(kind=name)
    assert claim, "its job cannot be claimed after a resume"
    client.complete(claim)


SUBJECTS: dict[str, dict[str, Callable[[Shampoo, Client, str], None]]] = {
    "schedule": {"write": write_schedule, "use": use_schedule},
    "lane": {"write": write_lane, "use": use_lane},
    "paused-kind": {"write": write_paused_kind, "use": use_paused_kind},
}

if __name__ == "__main__":
    # Otherwise an installed copy would stand in for both versions, and the run would prove nothing.
    assert shampoo_queue.__file__.startswith(os.environ["PYTHONPATH"] + os.sep), shampoo_queue.__file__
    action, subject, record_name = sys.argv[1:]
    with Shampoo.connect(profile=PROFILE, principal=PRINCIPAL, project=PROJECT) as shampoo:
        shampoo.registry.add_principal(PRINCIPAL, conductor=True, grants=[PROJECT])
        SUBJECTS[subject][action](shampoo, shampoo.client(), record_name)
