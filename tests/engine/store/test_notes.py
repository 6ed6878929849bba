"""Notes on lanes: who may write and read them, keys, limits, paging and expiry."""

import pytest
from pydantic import TypeAdapter

from shampoo_queue import Client
from shampoo_queue.client import LaneDetails, LaneSummary
from shampoo_queue.contract.errors import Denied, InvalidArgument, LimitReached, RequestIdReused, UnknownLane
from tests.contract.helpers import MISSING
from tests.support.queue import Clock, Queue

DAY_MS = 86_400_000


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "a", conductor=True)


@pytest.fixture
def member(queue: Queue) -> Client:
    return queue.principal("member", "a")


@pytest.fixture
def lane_id(boss: Client, member: Client) -> str:
    quorum = boss.quorum_open("a", [member.principal])
    return boss.lane_create(quorum_id=quorum.quorum_id).lane_id


def test_an_operators_lanes_and_notes_match_their_declared_types(queue: Queue, boss: Client, lane_id: str) -> None:
    boss.lane_note(lane_id=lane_id, text="done")
    details = queue.shampoo.ops.lane(lane_id)
    (summary,) = queue.shampoo.ops.lanes().entries

    # Validation rejects a missing key and drops an undeclared one.
    assert TypeAdapter(LaneDetails).validate_python(details, strict=True) == details
    assert TypeAdapter(LaneSummary).validate_python(summary, strict=True) == summary


def test_notes_are_read_oldest_first_and_change_nothing_else(
    queue: Queue, clock: Clock, boss: Client, member: Client, lane_id: str
) -> None:
    before = queue.shampoo.ops.lane(lane_id)
    events = queue.command("XLEN", queue.key("history"))
    first = boss.call("lane_note", {"lane_id": lane_id, "text": "two\nlines\x00é\n", "key": "problem: 1"})
    clock.advance(5)
    second = member.lane_note(lane_id=lane_id, text="done")

    assert first == {"lane_id": lane_id, "number": 1, "duplicate": False}
    assert (second.number, second.duplicate) == (2, False)
    lane = member.call("lane_get", {"lane_id": lane_id})
    later = lane["notes"][1]["at"]
    assert later > before["created_at"]
    assert lane["notes"] == [
        {"number": 1, "author": "boss", "at": before["created_at"], "key": "problem: 1", "text": "two\nlines\x00é\n"},
        {"number": 2, "author": "member", "at": later, "key": "", "text": "done"},
    ]
    assert queue.shampoo.ops.lane(lane_id) == before | {"note_count": 2, "notes": lane["notes"]}
    assert queue.command("XLEN", queue.key("history")) == events


def test_known_key_returns_its_note_whatever_the_text(boss: Client, member: Client, lane_id: str) -> None:
    member.lane_note(lane_id=lane_id, text="1\nboss\ntask\nlooks like an entry")
    assert not boss.lane_note(lane_id=lane_id, text="first", key="task:1").duplicate
    assert not boss.lane_note(lane_id=lane_id, text="second", key="task").duplicate
    for replayed in (False, True):
        again = boss.lane_note(lane_id=lane_id, text="third", key="task", request_id="r")
        assert (again.number, again.duplicate, again.replayed) == (3, True, replayed)
    assert [note.text for note in boss.lane(lane_id, notes_after=1).notes] == ["first", "second"]


@pytest.mark.parametrize("key", [None, "task"])
def test_retry_with_a_request_id_returns_the_first_result(boss: Client, lane_id: str, key: str | None) -> None:
    boss.lane_note(lane_id=lane_id, text="once", key=key, request_id="r")
    boss.lane_note(lane_id=lane_id, text="another")
    retry = boss.lane_note(lane_id=lane_id, text="once", key=key, request_id="r")
    assert (retry.number, retry.duplicate, retry.replayed) == (1, False, True)
    with pytest.raises(RequestIdReused):
        boss.lane_note(lane_id=lane_id, text="different", key=key, request_id="r")
    assert boss.lane(lane_id).note_count == 2


def test_writing_needs_an_explicit_grant_and_the_role_or_the_quorum(
    queue: Queue, boss: Client, member: Client, lane_id: str
) -> None:
    outsider = queue.principal("outsider", "a")
    ungranted = queue.principal("ungranted", "b")
    star_member = queue.principal("star-member", "*")
    for participant in (ungranted, star_member):
        boss.quorum_set_participant(boss.lane(lane_id).quorum_id, participant.principal)
    for client, target in ((outsider, lane_id), (ungranted, lane_id), (member, MISSING), (boss, "malformed")):
        with pytest.raises(UnknownLane, match=r"^unknown_lane$"):
            client.lane_note(lane_id=target, text="x")
    for target in (lane_id, MISSING):
        with pytest.raises(Denied, match="only a conductor"):
            member.lane_note(lane_id=target, text="x", key="k")

    boss.lane_note(lane_id=lane_id, text="x", key="k")
    foreign = queue.principal("foreign", "b", conductor=True)
    star_boss = queue.principal("star-boss", "*", conductor=True)
    for client in (star_member, queue.principal("star", "*", "a"), foreign, star_boss):
        with pytest.raises(Denied, match="explicit grant"):
            client.lane_note(lane_id=lane_id, text="x")
    with pytest.raises(Denied, match="explicit grant"):  # and not the news that the key exists
        foreign.lane_note(lane_id=lane_id, text="x", key="k")
    assert boss.lane(lane_id).note_count == 1


def test_reading_needs_a_grant_that_covers_the_project(queue: Queue, boss: Client, lane_id: str) -> None:
    boss.lane_note(lane_id=lane_id, text="secret")
    hidden = queue.principal("foreign", "b", conductor=True).lane(lane_id)
    assert (hidden.note_count, hidden.notes) == (0, [])
    assert queue.principal("star", "*").lane(lane_id).notes[0].text == "secret"


def test_lease_lets_a_non_participant_read_notes_but_not_write(queue: Queue, boss: Client, lane_id: str) -> None:
    boss.lane_note(lane_id=lane_id, text="the task")
    boss.job_create(kind="code", lane_id=lane_id)
    agent = queue.principal("agent", "a")
    assert agent.job_claim()
    assert agent.lane(lane_id).notes[0].text == "the task"
    with pytest.raises(UnknownLane):
        agent.lane_note(lane_id=lane_id, text="x")


def test_last_hundred_notes_are_kept_for_conductors(boss: Client, member: Client, lane_id: str) -> None:
    for _ in range(100):
        member.lane_note(lane_id=lane_id, text="x")
    with pytest.raises(LimitReached, match="last 100 are for conductors"):
        member.lane_note(lane_id=lane_id, text="x")
    for number in range(101, 201):
        boss.lane_note(lane_id=lane_id, text="x", key=str(number))
    with pytest.raises(LimitReached):
        boss.lane_note(lane_id=lane_id, text="x")
    assert boss.lane_note(lane_id=lane_id, text="x", key="200").number == 200
    assert [note.number for note in member.lane(lane_id).notes] == list(range(1, 201))


def test_long_notes_are_read_in_pages(boss: Client, lane_id: str) -> None:
    for letter in "abcdefghi":
        boss.lane_note(lane_id=lane_id, text=letter * 16_384)
    for notes_after, letters in ((0, "abcdefg"), (7, "hi"), (9, ""), (200, "")):
        lane = boss.call("lane_get", {"lane_id": lane_id, "notes_after": notes_after})
        assert lane["note_count"] == 9
        assert [note["text"] for note in lane["notes"]] == [letter * 16_384 for letter in letters]
    for notes_after in (-1, 201):
        with pytest.raises(InvalidArgument, match="notes_after must be from 0 to 200"):
            boss.lane(lane_id, notes_after=notes_after)
        with pytest.raises(InvalidArgument, match="notes_after must be from 0 to 200"):
            boss.call("lane_get", {"lane_id": lane_id, "notes_after": notes_after})


@pytest.mark.parametrize(
    ("name", "value"), [("text", ""), ("text", "é" * 8_193), ("key", ""), ("key", "k" * 129), ("key", "a\nb")], ids=len
)
def test_invalid_note_is_rejected(boss: Client, lane_id: str, name: str, value: str) -> None:
    with pytest.raises(InvalidArgument, match=name):
        boss.call("lane_note", {"lane_id": lane_id, "text": "x", name: value})


def test_damaged_note_does_not_hide_the_others(unaudited: Queue) -> None:
    boss = unaudited.principal("boss", "a", conductor=True)
    lane_id = boss.lane_create(quorum_id=boss.quorum_open("a").quorum_id).lane_id
    unaudited.command("RPUSH", unaudited.key("notes", lane_id), "edited")
    boss.lane_note(lane_id=lane_id, text="intact", key="k")
    assert [(note.author, note.text) for note in boss.lane(lane_id).notes] == [("", "edited"), ("boss", "intact")]


def end_lane(boss: Client, lane_id: str, ending: str) -> None:
    boss.lane_set_state(lane_id=lane_id, state="in_progress")
    if ending in ("done", "merged"):
        boss.lane_set_state(lane_id=lane_id, state="done")
    if ending == "merged":
        boss.lane_review(lane_id=lane_id, decision="submit")
        boss.lane_review(lane_id=lane_id, decision="approve")
    if ending in ("merged", "conflicted", "skipped"):
        boss.call("lane_merge", {"lane_id": lane_id, "outcome": ending, "result_commit": "abc"})
    if ending in ("failed", "cancelled"):
        boss.call("lane_set_state", {"lane_id": lane_id, "state": ending})


@pytest.mark.parametrize("ending", ["merged", "failed", "cancelled"])
@pytest.mark.parametrize("noted_before", [True, False])
def test_notes_expire_30_days_after_the_lane_ends(
    queue: Queue, boss: Client, lane_id: str, ending: str, noted_before: bool
) -> None:
    key = queue.key("notes", lane_id)
    if noted_before:
        boss.lane_note(lane_id=lane_id, text="before")
    end_lane(boss, lane_id, ending)
    boss.lane_note(lane_id=lane_id, text="after")
    assert 29 * DAY_MS < queue.command("PTTL", key) <= 30 * DAY_MS
    queue.command("PEXPIRE", key, DAY_MS)
    boss.lane_note(lane_id=lane_id, text="does not extend it")
    assert 0 < queue.command("PTTL", key) <= DAY_MS


@pytest.mark.parametrize("state", ["done", "conflicted", "skipped"])
def test_notes_stay_while_the_lane_can_still_be_merged(queue: Queue, boss: Client, lane_id: str, state: str) -> None:
    boss.lane_note(lane_id=lane_id, text="x")
    end_lane(boss, lane_id, state)
    assert queue.command("PTTL", queue.key("notes", lane_id)) == -1
