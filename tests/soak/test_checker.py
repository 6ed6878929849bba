"""A recording from a real server passes, and each corruption of it is blamed on the right job or lane."""

from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

import pytest

from shampoo_queue import JobOutcome, Shampoo, ToolError
from shampoo_queue.contract import AttemptError
from shampoo_queue.operations.jobs.bulk import worker_finish_and_claim
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.storage.protocol import Command, run_step
from tests.soak import clock
from tests.soak.checker import CheckResult, check_history
from tests.soak.cleanup import finish_remaining_jobs
from tests.soak.clock import RepeatedTimes
from tests.soak.decoding import DECODERS, Event, Record, merge_repeats
from tests.soak.history import build_history
from tests.soak.journal import RecordingQueue, read_journals
from tests.soak.model import UNKNOWN
from tests.soak.recorder import copy_scripts, read_events, use_scripts
from tests.soak.workload import open_quorum, register_principals
from tests.support.retention import Pruner

CLAIMS = 2  # position in a finish_and_claim reply
FENCE, ATTEMPTS, LEASE_UNTIL = 1, 2, 3  # positions in one claim
PROGRESS, ERRORS, RESULT = 0, 2, 3  # positions in the details of a job_get reply


@dataclass
class Recording:
    """Calls and events. The methods corrupt the first match, which belongs to `job_id` or `lane_id`."""

    records: list[Record]
    events: list[Event]
    job_id: str
    lane_id: str

    def check(self) -> CheckResult:
        return check_history(build_history(self.records, self.events, RepeatedTimes()))

    def find_event(self, name: str) -> int:
        return [event.name for event in self.events].index(name)

    def find_record(self, name: str, nth: int = 0) -> int:
        """Find a call by its script or action."""
        return [
            index
            for index, record in enumerate(self.records)
            if name in (record.script, *(item.action for item in DECODERS[record.script](record, ())))
        ][nth]

    def drop_event(self, name: str) -> None:
        del self.events[self.find_event(name)]

    def edit_event(self, name: str, /, **fields: Any) -> None:
        index = self.find_event(name)
        self.events[index] = self.events[index]._replace(**fields)

    def set_reply(self, name: str, reply: Any, nth: int = 0) -> None:
        index = self.find_record(name, nth)
        self.records[index] = self.records[index]._replace(reply=reply)

    def increment_claim_field(self, position: int, nth: int = 0) -> None:
        reply = self.records[self.find_record("claim", nth)].reply
        fields = reply[CLAIMS].split()
        fields[position] = b"%d" % (int(fields[position]) + 1)
        reply[CLAIMS] = b" ".join(fields)

    def edit_read(self, old: bytes, new: bytes) -> None:
        _, row, *_ = self.records[self.find_record("job_get")].reply
        row[:] = [new if value == old else value for value in row]

    def edit_output(self, position: int, value: Any, nth: int) -> None:
        _, _, details, *_ = self.records[self.find_record("job_get", nth)].reply
        details[position] = value

    def swap_events(self, first_name: str, second_name: str) -> None:
        first, second = self.find_event(first_name), self.find_event(second_name)
        self.events[first], self.events[second] = self.events[second], self.events[first]

    def find_record_of_deferral(self) -> int:
        deferral = self.events[self.find_event("job.deferred")]
        return [record.request_id for record in self.records].index(deferral.request_id)

    def return_deferred_suspect(self) -> None:
        deferral = self.events[self.find_event("job.deferred")]
        claim = f",{self.job_id} {deferral.fence} 3 {deferral.at_ms + 1000} p"
        self.records[self.find_record_of_deferral()].reply[CLAIMS] += claim.encode()

    def complete_twice(self) -> None:
        self.events.append(self.events[self.find_event("job.completed")]._replace(request_id="forged"))

    def add_second_owner(self) -> None:
        index = self.find_event("job.claimed")
        event = self.events[index]
        self.events.insert(
            index + 1, event._replace(actor="w3", attempts=2, fence=event.fence + 1, request_id="forged")
        )
        claim = deepcopy(self.records[self.find_record("claim")])
        self.records.append(claim._replace(client="w3", request_id="forged"))
        for position in (ATTEMPTS, FENCE):
            self.increment_claim_field(position, nth=-1)


def run_job(queue: Shampoo) -> str:
    conductor, first, second, outsider = map(queue.client, ("c1", "w1", "w2", "outsider"))
    job_id = conductor.job_create(kind="k", project="p").job_id
    stale = first.job_claim()
    first.renew(stale)
    first.progress(stale, 0.5, str(stale.fence))
    conductor.job(job_id)
    first.release(stale, error=AttemptError("ValueError", "bad"))
    current = second.job_claim()
    for client, claim in ((first, stale), (outsider, current)):
        with pytest.raises(ToolError):
            client.complete(claim)
    second.complete(current, result=5)
    conductor.job(job_id)
    assert not second.job_claim()
    return job_id


def run_lane(queue: Shampoo) -> str:
    conductor = queue.client("c1")
    lane_id = conductor.lane_create(quorum_id=open_quorum(queue), assignee_client_id="w1").lane_id
    queue.client("w1").lane_review(lane_id=lane_id, decision="submit")
    conductor.lane_review(lane_id=lane_id, decision="approve")
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    conductor.lane_set_state(lane_id=lane_id, state="done")
    conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")
    conductor.lane_list()
    return lane_id


def release_last_attempt_with_error(queue: Shampoo) -> None:
    client = queue.client("c1")
    client.enqueue(kind="k", project="p", max_attempts=1)
    client.release(client.job_claim(), error=AttemptError("ValueError", "bad"))


def leave_unfinished_jobs(queue: Shampoo) -> None:
    """Leave 2 exhausted and 30 queued jobs for the cleanup."""
    client = queue.client("c1")
    client.create_many([{"kind": "k", "project": "p"}] * 2)
    for _ in range(5):
        client.finish_many([JobOutcome(claim, "released") for claim in client.claim_many(2)])
    client.create_many([{"kind": "k", "project": "p"}] * 30)


def delete_completed_jobs(queue: Shampoo, job_id: str) -> None:
    queue.ops.change_setting("keep_jobs", 0)
    Pruner(queue).prune()
    with pytest.raises(ToolError):
        queue.client("c1").job(job_id)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Recording:
    directory = tmp_path_factory.mktemp("soak")
    url = f"embedded://{directory}"
    copy_scripts(directory / "lua")
    use_scripts("recording", directory / "lua")
    with RecordingQueue.open(url, "recording", directory / "calls.journal") as queue:
        register_principals(queue)
        job_id, lane_id = run_job(queue), run_lane(queue)
        release_last_attempt_with_error(queue)
        leave_unfinished_jobs(queue)
        assert finish_remaining_jobs(url, "recording", directory) == []
        delete_completed_jobs(queue, job_id)
        return Recording(read_journals(directory), list(read_events(queue)), job_id, lane_id)


def test_real_recording_passes(original: Recording) -> None:
    result = original.check()
    assert result.violations == []
    assert (result.counts["jobs"], result.counts["lanes"], result.counts["rejections"]) == (34, 1, 3)
    assert result.counts["deleted_jobs"] == 31
    assert result.counts["empty_claims"] >= 2  # a single claim and a batch


JOB_CORRUPTIONS: dict[str, Callable[[Recording], object]] = {
    "missing create event": lambda r: r.drop_event("job.created"),
    "missing claim event": lambda r: r.drop_event("job.claimed"),
    "missing release event": lambda r: r.drop_event("job.released"),
    "missing completion event": lambda r: r.drop_event("job.completed"),
    "lost without a deletion": lambda r: r.drop_event("job.deleted"),
    "deleted while unfinished": lambda r: r.swap_events("job.completed", "job.deleted"),
    "not found before its deletion": lambda r: r.set_reply("job_get", "job_not_found", nth=1),
    "swapped events": lambda r: r.swap_events("job.released", "job.completed"),
    "double completion": Recording.complete_twice,
    "second owner": Recording.add_second_owner,
    "event without a call": lambda r: r.records.pop(r.find_record("release")),
    "wrong actor in event": lambda r: r.edit_event("job.claimed", actor="w3"),
    "wrong outcome in event": lambda r: r.edit_event("job.completed", name="job.failed"),
    "wrong time in event": lambda r: r.edit_event("job.released", at_ms=1),
    "wrong attempts in event": lambda r: r.edit_event("job.claimed", attempts=2),
    "wrong fence in event": lambda r: r.edit_event("job.claimed", fence=0),
    "wrong fence in claim": lambda r: r.increment_claim_field(FENCE),
    "wrong attempts in claim": lambda r: r.increment_claim_field(ATTEMPTS),
    "wrong lease in claim": lambda r: r.increment_claim_field(LEASE_UNTIL),
    "wrong state in read": lambda r: r.edit_read(b"claimed", b"completed"),
    "wrong attempts in read": lambda r: r.edit_read(b"1", b"2"),
    "progress of another attempt": lambda r: r.edit_output(PROGRESS, b"0.5 7", nth=0),
    "lost error": lambda r: r.edit_output(ERRORS, [], nth=1),
    "wrong result": lambda r: r.edit_output(RESULT, b"6", nth=1),
    "rejected progress": lambda r: r.set_reply("job_progress", "lease_expired"),
    "accepted stale completion": lambda r: r.set_reply("completed", [b"written", b"ok"]),
    "rejected completion": lambda r: r.set_reply("completed", "lease_expired", nth=2),
    "rejected release": lambda r: r.set_reply("release", "job_not_claimed"),
    "rejected create": lambda r: r.set_reply("job_create", "quota_exceeded"),
    "rejected renewal": lambda r: r.set_reply("job_renew", "lease_expired"),
    "internal error": lambda r: r.set_reply("job_create", "internal"),
}
LANE_CORRUPTIONS: dict[str, Callable[[Recording], object]] = {
    "missing lane event": lambda r: r.drop_event("lane.created"),
    "missing review event": lambda r: r.drop_event("lane.reviewed"),
    "missing merge event": lambda r: r.drop_event("lane.merged"),
    "rejected review": lambda r: r.set_reply("lane_review", "review_closed"),
    "rejected merge": lambda r: r.set_reply("lane_merge", "lane_not_mergeable"),
    "rejected transition": lambda r: r.set_reply("lane_set_state", "illegal_lane_transition"),
}


@pytest.mark.parametrize("name", JOB_CORRUPTIONS | LANE_CORRUPTIONS)
def test_corruption_is_detected(original: Recording, name: str) -> None:
    recording = deepcopy(original)
    (JOB_CORRUPTIONS | LANE_CORRUPTIONS)[name](recording)
    # A corruption can also make a job look claimable during an empty claim.
    subjects = {violation.subject for violation in recording.check().violations} - {"empty claim"}
    assert subjects == {f"job {original.job_id}" if name in JOB_CORRUPTIONS else f"lane {original.lane_id}"}


def advance_clock(queue: Shampoo, ms: int) -> None:
    queue.execute(run_step(Command(("DECRBY", clock.OFFSET_KEY, ms))))


@pytest.fixture(scope="module")
def suspects(tmp_path_factory: pytest.TempPathFactory) -> Recording:
    """A worker's claim meets two suspects. It gets one, and the script defers the other, which is `job_id`."""
    directory = tmp_path_factory.mktemp("suspects")
    url = f"embedded://{directory}"
    copy_scripts(directory / "lua")
    clock.install(directory / "lua")
    use_scripts("suspects", directory / "lua")
    with RecordingQueue.open(url, "suspects", directory / "calls.journal") as queue:
        register_principals(queue)
        queue.client("c1").create_many([{"kind": "k", "project": "p"}] * 2)
        worker = queue.client("w1")
        for _ in range(2):
            assert len(worker.claim_many(2, lease_seconds=1)) == 2
            advance_clock(queue, 1000)
        worker.execute(
            worker_finish_and_claim(worker.caller, (), ClaimSpec(2, ("k",), (1,), suspect_delay=0), None, "")
        )
        advance_clock(queue, 2000)
        assert finish_remaining_jobs(url, "suspects", directory) == []
        events = list(read_events(queue))
        (deferral,) = [event for event in events if event.defers_suspect]
        return Recording(read_journals(directory), events, deferral.entity_id, "")


@pytest.mark.costly
@pytest.mark.parametrize("is_reply_lost", [False, True])
def test_suspect_that_the_script_defers_passes(suspects: Recording, is_reply_lost: bool) -> None:
    recording = deepcopy(suspects)
    if is_reply_lost:
        index = recording.find_record_of_deferral()
        recording.records[index] = recording.records[index]._replace(reply=UNKNOWN)
    result = recording.check()
    assert result.violations == []
    assert (result.counts["deferred_suspects"], result.counts["lost_replies"]) == (1, is_reply_lost)


SUSPECT_CORRUPTIONS: dict[str, Callable[[Recording], object]] = {
    "missing deferral": lambda r: r.drop_event("job.deferred"),
    "deferred for another reason": lambda r: r.edit_event("job.deferred", reason=""),
    "claimed before it was due": lambda r: r.edit_event("job.deferred", due_at=2**50),
    "deferred and also returned": Recording.return_deferred_suspect,
}


@pytest.mark.parametrize("name", SUSPECT_CORRUPTIONS)
def test_corrupt_deferral_of_a_suspect_is_detected(suspects: Recording, name: str) -> None:
    recording = deepcopy(suspects)
    SUSPECT_CORRUPTIONS[name](recording)
    subjects = {violation.subject for violation in recording.check().violations} - {"empty claim"}
    assert subjects == {f"job {suspects.job_id}"}


def test_repeats_of_a_request_are_one_call() -> None:
    lost = Record("finish_and_claim", "w1", "~a.0.3", ("1", '{"kinds":[""],"lease_seconds":[1]}', ""), start=1)
    replayed = lost._replace(start=5, end=6, reply=[b"replayed", b"", b"", 0, b"", b"", -1, 0])
    assert list(merge_repeats([replayed, lost])) == [replayed._replace(start=1)]


def test_hint_is_not_part_of_an_error_code() -> None:
    reply = [b"unchanged", b"JOB_ALREADY_TERMINAL cancelled"]
    record = Record("job_progress", "w1", "", ("job", "7", ""), start=1, end=2, reply=reply)
    assert [item.result for item in DECODERS["job_progress"](record, ())] == ["job_already_terminal"]
