"""The scope and lifetime of request IDs. Each tool's own replay is tested in that tool's file."""

from functools import partial
from typing import Any

import pytest

from shampoo_queue import ToolError
from shampoo_queue.contract import TOOLS
from tests.contract.helpers import MISSING, PROJECT, create_lane, create_with_id, quorum_with, rejected, single_backend
from tests.support.queue import Clock, Queue

CREATE: dict[str, Any] = {"kind": "k", "project": PROJECT}


def write_arguments(quorum_id: str, job_id: str, lane_id: str) -> dict[str, dict[str, Any]]:
    """Return arguments for each tool that writes."""
    return {
        "job_claim": {},
        "job_complete": {"job_id": job_id, "outcome": "failed"},
        "job_create": CREATE,
        "job_release": {"job_id": job_id},
        "lane_create": {"quorum_id": quorum_id},
        "lane_merge": {"lane_id": lane_id, "outcome": "skipped"},
        "lane_review": {"lane_id": lane_id, "decision": "submit"},
        "lane_set_state": {"lane_id": lane_id, "state": "cancelled"},
    }


def test_custom_id_is_replayed_for_ten_minutes(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first, second = queue.create(conductor, 2, project=PROJECT)
    claim = partial(conductor.job_claim, lease_seconds=3_600, request_id="r")
    assert claim().job_id == first
    clock.advance(599.999)
    assert claim().job_id == first
    clock.advance(0.001)
    assert claim().job_id == second


def test_custom_id_of_a_lane_is_replayed_for_a_day(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    create = partial(conductor.lane_create, quorum_id=conductor.quorum_open(PROJECT).quorum_id, request_id="r")
    lane_id = create().lane_id
    clock.advance(86_399)
    assert create().lane_id == lane_id


def test_custom_id_of_a_job_is_replayed_for_a_day(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id, _ = create_with_id(conductor, "r")
    clock.advance(86_399.999)
    assert create_with_id(conductor, "r") == (job_id, True)
    clock.advance(0.001)
    other, replayed = create_with_id(conductor, "r")
    assert (other != job_id, replayed) == (True, False)
    assert create_with_id(conductor, "r") == (other, True)


def test_generated_id_is_stored_for_a_minute_and_then_finds_its_job(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    job_id, _ = create_with_id(conductor, "~abcdefghij-_.0.1")
    clock.advance(59.999)
    assert create_with_id(conductor, "~abcdefghij-_.0.1") == (job_id, True)
    key = queue.key("replay", "abcdefghij-_.0", "c")  # Its TTL does not follow the fake clock.
    assert 30_000 < queue.command("PTTL", key) <= 60_000
    queue.command("DEL", key)
    assert create_with_id(conductor, "~abcdefghij-_.0.1") == (job_id, True)


def test_only_a_claim_needs_the_same_holder(queue: Queue) -> None:
    call = queue.principal("c", PROJECT, conductor=True).call
    first = call("job_create", CREATE, request_id="create", holder="host/100")
    assert call("job_create", CREATE, request_id="create", holder="host/101") == first
    assert call("job_claim", request_id="claim", holder="host/100")["job_id"] == first["job_id"]
    rejected(queue, "request_id_reused", call, "job_claim", {}, request_id="claim", holder="host/101")


def test_generated_id_finds_its_job_for_another_holder(queue: Queue) -> None:
    create = partial(queue.principal("c", PROJECT, conductor=True).call, "job_create", CREATE)
    first = create(request_id="~abcdefghij-_.0.1", holder="host/100")
    queue.command("DEL", queue.key("replay", "abcdefghij-_.0", "c"))
    assert create(request_id="~abcdefghij-_.0.1", holder="host/101") == first


@single_backend
def test_record_whose_digest_covers_the_holder_is_still_replayed(queue: Queue) -> None:
    create = partial(queue.principal("c", PROJECT, conductor=True).call, "job_create", request_id="order-17")
    first = create(CREATE, holder="web")
    for name in ("ids-2e2", "new-2e2"):
        key = queue.key("replay", name, "c")
        request_id, expiry, _digest, result = queue.command("GET", key).decode().split(" ", 3)
        digest = "316d6a0a9e40022f6bf4b840"  # what 3.0.0 stored for this call
        queue.command("SET", key, " ".join([request_id, expiry, digest, result]), "KEEPTTL")
    assert create(CREATE, holder="web") == first
    rejected(queue, "request_id_reused", create, CREATE | {"kind": "other"}, holder="web")


def test_generated_id_can_be_passed_back(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    first = conductor.job_create(**CREATE)
    assert first.request_id is not None
    assert first.request_id.startswith("~")
    assert create_with_id(conductor, first.request_id) == (first.job_id, True)
    assert conductor.job_create(**CREATE).job_id != first.job_id


def test_slot_replays_its_latest_call_and_rejects_older_ones(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    slot, other = "~abcdefghijkl.4.", "~abcdefghijkl.5."
    create_with_id(conductor, slot + "9")
    elsewhere, _ = create_with_id(conductor, other + "10")
    newest, _ = create_with_id(conductor, slot + "11")
    for late in ("9", "10", "1"):
        rejected(queue, "request_id_reused", conductor.call, "job_create", CREATE, request_id=slot + late)
    rejected(queue, "request_id_reused", conductor.call, "job_create", CREATE | {"kind": "l"}, request_id=slot + "11")
    assert create_with_id(conductor, slot + "11") == (newest, True)
    assert create_with_id(conductor, other + "10") == (elsewhere, True)


def test_ids_are_scoped_to_the_principal(queue: Queue, clock: Clock) -> None:
    clients = [queue.principal(name, PROJECT, conductor=True) for name in ("c", "d")]
    for request_id in ("r", "~abcdefghijkl.0.1"):
        ids = [create_with_id(client, request_id) for client in clients]
        assert [replayed for _, replayed in ids] == [False, False]
        assert ids[0] != ids[1]
        assert [create_with_id(client, request_id) for client in clients] == [(job_id, True) for job_id, _ in ids]


def test_ids_are_scoped_to_the_profile(queue: Queue, engine: Any) -> None:
    conductor, other = queue.principal("c", PROJECT, conductor=True), Queue(engine)
    try:
        job_id, _ = create_with_id(conductor, "r")
        assert create_with_id(other.principal("c", PROJECT, conductor=True), "r") != (job_id, True)
    finally:
        other.close()


def test_ids_are_matched_exactly(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    ids = [
        "r",
        "R",
        "r.1",
        "%72",
        "r:",
        "{r}",
        "~r",
        "~abcdefghijkl.0.x",
        "*",
        "r" * 128,
        "!\"#$&'()+,-/;<=>?@[\\]^_`|}",
    ]
    jobs = [create_with_id(conductor, request_id) for request_id in ids]
    assert not any(replayed for _, replayed in jobs)
    assert [create_with_id(conductor, request_id) for request_id in ids] == [(job_id, True) for job_id, _ in jobs]


def test_id_is_checked_after_arguments_and_before_role(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    create_with_id(conductor, "r")
    queue.shampoo.registry.set_conductor("c", False)
    rejected(queue, "request_id_reused", conductor.job_release, job_id=MISSING, request_id="r")
    rejected(queue, "request_id_reused", conductor.lane_set_state, lane_id=MISSING, state="done", request_id="r")
    rejected(queue, "invalid_argument", conductor.lane_review, lane_id=MISSING, decision="?", request_id="r")  # type: ignore[arg-type]


@pytest.mark.parametrize("tool", [tool for tool in TOOLS if tool.writes], ids=lambda tool: tool.name)
def test_every_write_rejects_a_reused_id(queue: Queue, tool: Any) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    arguments = write_arguments(quorum_with(queue), MISSING, MISSING)
    conductor.call("lane_set_state", {"lane_id": create_lane(queue, conductor), "state": "cancelled"}, request_id="r")
    rejected(queue, "request_id_reused", conductor.call, tool.name, arguments[tool.name], request_id="r")


@pytest.mark.parametrize("tool", [tool.name for tool in TOOLS if tool.writes])
def test_disabled_principal_gets_no_replay(queue: Queue, tool: str) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    lane_id, (job_id,) = create_lane(queue, conductor), queue.create(conductor, project=PROJECT)
    if tool in ("job_complete", "job_release"):
        conductor.job_claim()
    arguments = write_arguments(quorum_with(queue), job_id, lane_id)[tool]
    conductor.call(tool, arguments, request_id="r")
    assert conductor.call(tool, arguments, request_id="r").meta.replayed
    queue.shampoo.registry.disable_principal("c")
    rejected(queue, "unauthenticated", conductor.call, tool, arguments, request_id="r")


@single_backend
def test_request_id_is_1_to_128_visible_characters(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    for request_id in ("", "r" * 129, "a b", "a\n", "\x7f", "\xe9", "\U0001f600", "\ud800", 7, b"r", ["r"], True):
        rejected(queue, "invalid_argument", conductor.call, "job_create", CREATE, request_id=request_id)  # type: ignore[arg-type]
    assert create_with_id(conductor, "!" + "~" * 127)[1] is False


@single_backend
def test_fence_and_holder_are_validated(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"job_id": queue.create(conductor, project=PROJECT)[0]}
    for fence in ("1", 1.0, True, "", [1], b"1"):
        rejected(queue, "invalid_argument", conductor.call, "job_release", call, fence=fence)  # type: ignore[arg-type]
    for holder in ("h" * 129, "\ud800", 7, b"h"):
        rejected(queue, "invalid_argument", conductor.call, "job_release", call, holder=holder)  # type: ignore[arg-type]
    conductor.call("job_claim", holder="\U0001f600" * 128)
    assert queue.shampoo.history(call["job_id"])[-1].holder == "\U0001f600" * 128


@single_backend
def test_errors_include_the_request_id(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    calls: list[tuple[str, dict[str, Any]]] = [
        ("job_release", {"job_id": MISSING}),
        ("job_release", {"job_id": 7}),
        ("job_complete", {}),
        ("no such tool", {}),
    ]
    for tool, arguments in calls:
        with pytest.raises(ToolError) as caught:
            conductor.call(tool, arguments, request_id="r")
        assert caught.value.request_id == "r"
