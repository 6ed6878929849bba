"""A queue in which everything bears one name, and the lines that read it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from shampoo_queue.operations.caller import Caller
from tests.support.cli import Cli, CliResult
from tests.support.queue import Queue

# Every command that reads; a word in capitals is an id.
READS = ["status", "who", "job list", "job show JOB --payload", "lane list", "lane show LANE", "explain JOB"]
READS += [
    "explain --claim PRINCIPAL",
    "history",
    "history JOB",
    "history LANE",
    "export",
    "verify --payloads",
    "doctor",
]
READS += ["principal list", "quorum list", "task list", "token list", "settings", "kind list"]


def read(cli: Cli, ids: Mapping[str, str]) -> Iterator[tuple[str, CliResult]]:
    """Read with every command; give each line with how it ended."""
    for line in READS:
        yield line, cli.run(*(ids[word.lower()] if word.isupper() else word for word in line.split()))


def live(queue: Queue, name: str, text: str = "") -> dict[str, str]:
    """Use a name for whatever can have one, and a text for whatever takes any; give ids to read."""
    text = text or name
    registry, ops = queue.shampoo.registry, queue.shampoo.ops
    project = "a star" if name == "*" else name  # which no project is called
    client = queue.principal(name, project, conductor=True, holder=text)
    registry.issue_token(name)
    places = dict.fromkeys(("repo", "branch", "base_ref", "worktree"), name)
    quorum_id, task_id = registry.open_quorum(project, [name]), registry.add_task(name)
    lane_id = client.lane_create(quorum_id=quorum_id, assignee_client_id=name, task_id=task_id, **places).lane_id
    client.lane_set_state(lane_id=lane_id, state="in_progress")
    client.lane_merge(lane_id=lane_id, outcome="conflicted", result_commit=name)
    for _ in range(4):
        client.job_create(kind=name, project=project, lane_id=lane_id, payload=text)
    client.complete(client.job_claim(kind=name, request_id="r"), result_ref=text)
    client.release(client.job_claim(), reason=text)
    job_id = client.job_claim(kind=name).job_id
    ops.limit_kind(name, 1)
    ops.limit_kind(name, None)
    ops.change_project_setting(project, "max_jobs", 9)
    for what, its_name in (("holder", name), ("project", project), ("principal", name)):
        ops.drain(what, its_name)
        ops.resume(what, its_name)
    queue.shampoo.execute(Caller(name, name).run_script("job_wait", name, "60000", name))
    return {"job": job_id, "lane": lane_id, "principal": name}
