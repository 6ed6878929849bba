"""Caller-supplied names and text cannot escape into other keys, the terminal, metrics or exports."""

import json
import re
from contextlib import closing
from typing import Any

import pytest

from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.jobs.waiting import claim_or_register
from shampoo_queue.storage.keys import GLOBAL_PROFILE, prefix
from tests.server.helpers import read_metric, scrape
from tests.support.audit import TEMPORARY_FAMILIES
from tests.support.cli import TERMINAL_ESCAPES, Cli, plain
from tests.support.http_server import RunningServer
from tests.support.interfaces import iter_stored
from tests.support.queue import Queue
from tests.system.security.helpers import run_read_commands

MARKUP = '=1+1,"} 1 #\\n{[bold]</pre>\u2028\u202eevil'
CONTROL_CHARACTER = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e]")
# Names that could collide with each other are in the same group.
NAMES = {
    "separators": ["a", "a:b", "a:", ":a", "a%3Ab", "a%", "%"],
    "prefixes": ["a", "grant:a", "project:a", "kind:a", "jobs:a", "000000000001:a"],
    "patterns": ["a", "*", "a*", "?", "[a]", "\\", "..", "%s", "%1", "-"],
    "quotes": ["a", "{a}", "}", "a}:b", "{", "'", '"', "0"],
    "unicode": ["a", "A", "a ", " ", "é", "e\u0301", "\u0800" * 42, "\U0001f600" * 32, "\U0010fffd" * 32],
}


def use_everywhere(queue: Queue, name: str, text: str) -> dict[str, str]:
    """Use ``name`` for every name and ``text`` for all free text. Return the IDs of a job, a lane and a principal."""
    registry, ops = queue.shampoo.registry, queue.shampoo.ops
    project = "wildcard" if name == "*" else name  # "*" is not a valid project
    client = queue.principal(name, project, conductor=True, holder=text)
    registry.issue_token(name)
    location = dict.fromkeys(("repo", "branch", "base_ref", "worktree"), name)
    quorum_id, task_id = registry.quorum_open(project, [name]), registry.add_task(name)
    lane_id = client.lane_create(quorum_id=quorum_id, assignee_client_id=name, task_id=task_id, **location).lane_id
    client.lane_note(lane_id=lane_id, text=text, key=name)
    client.lane_set_state(lane_id=lane_id, state="in_progress")
    client.lane_merge(lane_id=lane_id, outcome="conflicted", result_commit=name)
    queue.create(client, 4, name, project=project, lane_id=lane_id, payload=text)
    client.complete(client.job_claim(kind=name, request_id="r"), result_ref=text)
    client.release(client.job_claim(), reason=text)
    job_id = client.job_claim(kind=name).job_id
    ops.limit_kind(name, 1)
    ops.limit_kind(name, None)
    ops.change_setting("max_jobs", 9, project=project)
    for target in (("holder", name), ("project", project), ("principal", name)):
        ops.pause(*target)
        ops.resume(*target)
    ops.pause("kind", name)  # so that the claim registers its caller
    spec = ClaimSpec(1, (name, "other kind"), (60, 60), projects=(project,))
    assert not queue.shampoo.execute(claim_or_register(Caller(name, name), spec, "waiter"))
    ops.resume("kind", name)
    return {"job": job_id, "lane": lane_id, "principal": name}


def test_commands_escape_control_characters(queue: Queue) -> None:
    combined = ""
    for command, result in run_read_commands(queue, use_everywhere(queue, MARKUP, TERMINAL_ESCAPES), tty=True):
        output = plain(result.out.decode())
        assert result.status in (0, 1) and output, (command, result.err)
        assert not CONTROL_CHARACTER.findall(output), command
        combined += output
    assert "owned" in combined and "[bold]</pre>" in combined


def test_text_round_trips_through_metrics_and_exports(queue: Queue, server: RunningServer) -> None:
    use_everywhere(queue, MARKUP, TERMINAL_ESCAPES)
    assert set(read_metric(scrape(server, queue), "shampoo_jobs", "kind")) == {MARKUP}
    lines = [json.loads(line) for line in Cli(queue).run("export").out.splitlines()]
    assert [(line["kind"], line["payload"]) for line in lines if "job_id" in line] == [(MARKUP, TERMINAL_ESCAPES)] * 4
    assert len(lines) == 4 + len(queue.events())


def dump_entries(queue: Queue) -> set[str]:
    """Return the profile's persistent entries, without the profile hash, which all names share."""
    return {repr((key, entry)) for key, entry in iter_stored(queue, "profile", *TEMPORARY_FAMILIES)}


def dump_key(queue: Queue, key: Any) -> object:
    """Return a key's value. A set's dump changes its order while the server rehashes, so its members are read."""
    if queue.command("TYPE", key) == b"set":
        return set(queue.command("SMEMBERS", key))
    return queue.command("DUMP", key)


def dump_other_keys(queue: Queue) -> dict[bytes, object]:
    """Return the persistent keys outside the profile and the global token index."""
    allowed = prefix(queue.profile).encode(), f"{prefix(GLOBAL_PROFILE)}token:".encode()
    keys = [key for key in queue.command("KEYS", "*") if not key.startswith(allowed)]
    return {key: dump_key(queue, key) for key in keys if queue.command("PTTL", key) == -1}


@pytest.mark.slow
@pytest.mark.parametrize("group", NAMES)
def test_name_cannot_reach_the_keys_of_another_name_or_profile(queue: Queue, group: str) -> None:
    with closing(Queue(queue.engine)) as neighbor:
        use_everywhere(neighbor, "a", "a")
        use_everywhere(queue, "first", "first")  # adds the profile to the global index
        other_keys = dump_other_keys(queue)
        for name in NAMES[group]:
            before = dump_entries(queue)
            use_everywhere(queue, name, name)
            assert before <= dump_entries(queue), name
        assert dump_other_keys(queue) == other_keys
