"""Unusual names never collide, opaque text is preserved, and corrupt jobs are quarantined."""

from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import Client, Shampoo, admin
from shampoo_queue.contract import errors
from tests.client.helpers import each_topology
from tests.support.queue import Engine, Queue

NAMES = (
    *("p1", "p1:x", "p1:", ":p1", "p1%3Ax", "p1%253Ax", "p1%", "%", ":", "::", "a:b:c", "**", "?", "[a]", "a"),
    *("\\", "\\*", "{x}", "}{", "{default}", "..", "../p1", "/", "%s", "P1", "0", "-0", " ", " p1", "p1 "),
    *("é", "e\u0301", "\u00e9:", "队列", "🧴", "nil", "null", "grant:", "000000000001:p1", "\u2028", "\u200b"),
    *("'", '"', "replay", "x" * 64),
)
TEXTS = (
    *("not json", r'"\ud800"', "[" * 1001, "NaN", "null", "[]", "{}", "9007199254740993", "0.10000000000000000555"),
    *("\x00", "a\x00b\n\r\n\t", " spaced ", "\x1b[31mred\x07", "\ufeffbom", "\u2028\x7f\x85", "队列 🧴 e\u0301"),
    *("'; return redis.error_reply('DENIED') --", "$5\r\nhello\r\n", "%s %1 {0} {profile}"),
)


@each_topology
def test_similar_principal_and_project_names_stay_separate(queue: Queue) -> None:
    clients = {name: queue.principal(name, name, conductor=True) for name in NAMES}
    jobs = {name: clients[name].job_create(kind="k", project=name, request_id="same").job_id for name in NAMES}
    assert tuple(principal.name for principal in queue.shampoo.registry.principals()) == NAMES
    for name, client in clients.items():
        assert client.job_claim(request_id="same-claim").job_id == jobs[name]
        assert not client.job_claim()


@pytest.mark.costly
def test_similar_kinds_stay_separate(queue: Queue) -> None:
    projects = ("p", "p:", "p%3A")
    client = queue.principal("c", *projects, conductor=True)
    jobs = {kind: {client.job_create(kind=kind, project=project).job_id for project in projects} for kind in NAMES}
    for kind in reversed(NAMES):
        assert {client.job_claim(kind=kind).job_id for _ in projects} == jobs[kind]
        assert not client.job_claim(kind=kind)


@pytest.mark.costly
def test_lane_fields_accept_any_name(queue: Queue) -> None:
    conductor = queue.principal("c", *NAMES, conductor=True)
    for name in NAMES:
        assignee = queue.principal(name, name)
        queue.shampoo.registry.add_task(name)
        quorum_id = queue.shampoo.registry.quorum_open(name, [name])
        fields = dict.fromkeys(("repo", "branch", "base_ref", "worktree", "task_id"), name)
        lane = conductor.lane_create(quorum_id=quorum_id, assignee_client_id=name, **fields)
        assert (lane.project, lane.replayed) == (name, False)
        assert fields.items() <= queue.shampoo.ops.lane(lane.lane_id).items()
        for page in (conductor.lane_list(project=name), assignee.lane_list()):
            assert [entry.lane_id for entry in page.lanes] == [lane.lane_id]


def test_profiles_with_a_common_prefix_share_nothing(queue: Queue, client: Client) -> None:
    (job_id,) = queue.create(client, project="p")
    for suffix in ("-", ".", "_", "x"):
        with Shampoo.connect(queue.engine.url, profile=queue.profile + suffix) as other:
            with pytest.raises(errors.Unauthenticated):
                other.client("c").job_claim()
            other.registry.add_principal("c", conductor=True, grants=["p"])
            with pytest.raises(errors.JobNotFound):
                other.client("c").job_release(job_id=job_id)
            assert not other.client("c").job_claim()
            assert other.ops.expire() == 0
            assert [event.event for event in other.history()] == ["principal.added", "principal.granted"]
            queue.command("DEL", *queue.command("KEYS", f"shampoo:{{{other.profile}}}:*"))
    assert client.job_claim().job_id == job_id


def test_payloads_result_refs_and_reasons_are_opaque(queue: Queue, client: Client) -> None:
    for text in TEXTS:
        job_id, cancelled_id = queue.create(client, 2, project="p", payload=text)
        claim = client.job_claim()
        replayed = client.job_claim(request_id=claim.request_id)
        assert (replayed.job_id, replayed.replayed) == (job_id, True)
        assert claim.payload == replayed.payload == queue.shampoo.ops.job(job_id, payload=True).payload == text
        client.complete(claim, result_ref=text)
        assert client.job(job_id).result_ref == text
        queue.shampoo.ops.cancel(cancelled_id, text[:512])
        assert client.job(cancelled_id).reason == queue.shampoo.history(cancelled_id)[-1].reason == text[:512]


def test_invalid_cancel_reason_changes_nothing(queue: Queue, client: Client) -> None:
    (job_id,) = queue.create(client, project="p")
    before = queue.contents()
    reason: Any
    for reason in ("", "x" * 513, "\ud800", None, b"x", 7):
        with pytest.raises(errors.InvalidArgument, match="reason"):
            queue.shampoo.ops.cancel(job_id, reason)
    assert queue.contents() == before


@pytest.mark.parametrize(
    "edit",
    [
        "HDEL job state",
        "HSET job state half-way",
        "HSET job attempts many",
        "HSET job attempts -1",
        "HDEL job last_event",
        "HSET job attempts 1 fence x",
        "DEL job",
        "DEL payload",
    ],
    ids=lambda edit: edit.replace(" ", "-"),
)
def test_corrupt_job_is_quarantined_until_restored(
    queue: Queue, client: Client, edit: str, caplog: pytest.LogCaptureFixture
) -> None:
    corrupt, intact = queue.create(client, 2, project="p", payload="whole")
    command, family, *arguments = edit.split()
    key = queue.key(family, corrupt)
    backup = queue.command("DUMP", key)
    queue.command(command, key, *arguments)
    claim = client.job_claim()
    assert claim.job_id == intact
    assert corrupt in caplog.text
    assert not client.job_claim()
    queue.command("RESTORE", key, 0, backup, "REPLACE")
    admin.doctor(queue.shampoo, repair=True)
    assert client.job_claim().job_id == corrupt


@pytest.mark.costly
def test_leases_survive_a_restart_of_the_embedded_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    queue = Queue(Engine("embedded", "embedded://./data", lambda: None))
    with queue.shampoo:
        clock = queue.stop_clock()
        client = queue.principal("c", "p", conductor=True)
        (job_id,) = queue.create(client, project="p")
        client.job_claim(lease_seconds=1)
    with queue.connect() as queue.shampoo:
        assert not queue.shampoo.client("c").job_claim()
        clock.advance(1)
        claim = queue.shampoo.client("c").job_claim()
        assert (claim.job_id, claim.attempts) == (job_id, 2)
        assert queue.problems() == []
