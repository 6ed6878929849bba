"""The rules, as a function from a snapshot to decisions."""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any
from unittest.mock import ANY

import pytest

from shampoo_queue.conductor.agents import Commands
from shampoo_queue.conductor.decisions import (
    AddNote,
    CancelJob,
    CreateLane,
    Decision,
    DeleteRefs,
    Enqueue,
    Land,
    MergeResult,
    MergeTarget,
    NoteDiff,
    RecordMerge,
    Review,
    SetState,
    StartBranch,
)
from shampoo_queue.conductor.plan import Plan, Task
from shampoo_queue.conductor.rules import decide
from shampoo_queue.conductor.state import Branch, Job, Lane, Snapshot, TaskState
from shampoo_queue.contract.results import Note
from shampoo_queue.shell.uncommitted import PREFIX, summarize

A = Task("a", "Do a.")
B = replace(A, name="b")
B_AFTER_A = replace(B, after=("a",))
BRANCH = Branch("TIP", "TARGET")
ANSWERED = ("task", "answer:0")
SUBMITTED = (*ANSWERED, "submit:0=Submitted TIP")


def make_job(key: str, status: Any, job_id: str = "J", **fields: Any) -> Job:
    """Build a job whose kind is the step in its key."""
    return Job(job_id, key, status, **{"kind": key.split(":")[1], **fields})


PASSED = make_job("L:check:0:TIP", "completed", "checker", result_ref="TIP")


def lane(*notes: str, lane_id: str = "L", state: str = "in_progress", **fields: Any) -> Lane:
    """Build a lane. A note is `key` or `key=text`."""
    built = []
    for number, note in enumerate(notes, 1):
        key, _, text = note.partition("=")
        default = A.prompt if key == "task" else "text"
        built.append(Note(number=number, author="ann", at="", key=key, text=text or default))
    return Lane(lane_id, state, notes=tuple(built), **fields)


def decide_all(states: dict[Task, TaskState], lane_count: int = 1, rounds: int = 5) -> dict[str, Decision]:
    plan = Plan("plan", "/repo", "main", "plan", rounds, tuple(states))
    return decide(plan, Snapshot("TARGET", {task.name: state for task, state in states.items()}, lane_count))


def decide_one(*lanes: Lane, task: Task = A, branch: Branch | None = BRANCH, **fields: Any) -> Decision:
    return decide_all({task: TaskState(lanes, branch, **fields)})["a"]


def problem(decision: Decision, number: int = 1) -> str:
    (note,) = decision.writes
    assert isinstance(note, AddNote) and note.key == f"problem:{number}"
    return note.text


def enqueued(decision: Decision) -> Enqueue:
    job = decision.writes[-1]
    assert isinstance(job, Enqueue)
    return job


def approved(lane_id: str = "L", **fields: Any) -> Lane:
    fields.setdefault("jobs", (replace(PASSED, key=f"{lane_id}:check:0:TIP"),))
    return lane(*SUBMITTED, lane_id=lane_id, review_state="approved", **fields)


def test_a_task_gets_a_lane_then_its_note_then_its_branch() -> None:
    start = SetState("L", "in_progress")
    assert decide_one(branch=None).writes == (CreateLane(None),)
    assert decide_one(lane(state="open"), branch=None).writes == (AddNote("L", "task", "Do a."),)
    assert decide_one(lane("task", state="open"), branch=None).writes == (StartBranch(None, "TARGET"), start)
    assert decide_one(lane("task", state="open")).writes == (StartBranch("TIP", "TARGET"), start)
    assert decide_one(lane("task", state="open"), branch=replace(BRANCH, is_empty=True)).writes == (start,)


def test_a_lane_points_at_its_dependency() -> None:
    assert decide_all({A: TaskState(), B_AFTER_A: TaskState()})["b"].writes == ()
    assert decide_all({A: TaskState((lane(),)), B_AFTER_A: TaskState()})["b"].writes == (CreateLane("L"),)


@pytest.mark.parametrize(
    "first, step", [({}, "waiting"), ({"state": "failed"}, "stuck"), ({"merge_state": "merged"}, "start")]
)
def test_a_task_starts_when_its_dependencies_are_merged(first: dict[str, Any], step: str) -> None:
    second = TaskState((lane("task", lane_id="M", state="open"),))
    assert decide_all({A: TaskState((lane("task", **first),), BRANCH), B_AFTER_A: second})["b"].step == step


def test_the_quorum_never_gets_more_lanes_than_can_be_listed() -> None:
    decided = decide_all({A: TaskState(), B: TaskState()}, lane_count=99)
    assert [decision.step for decision in decided.values()] == ["start", "stuck"]


@pytest.mark.parametrize(
    "fields", [{"state": "failed"}, {"state": "cancelled"}, {"state": "open", "merge_state": "skipped"}]
)
def test_an_abandoned_lane_is_stuck_and_loses_its_unfinished_jobs(fields: dict[str, Any]) -> None:
    decision = decide_one(lane("task", jobs=(PASSED, make_job("L:code:0:TIP", "claimed")), **fields))
    assert (decision.step, decision.writes) == ("stuck", (CancelJob("J"),))


def test_a_landed_lane_is_recorded_even_if_its_branch_is_already_deleted() -> None:
    decision = decide_one(lane(lane_id="K"), approved(state="done"), branch=None, landed="SQUASH")
    assert decision.writes == (DeleteRefs(("K", "L")), RecordMerge("L", "merged", "SQUASH"))


def test_a_missing_branch_is_not_started_again() -> None:
    decision = decide_one(lane(*ANSWERED), branch=None)
    assert (decision.step, decision.writes) == ("stuck", ())


def test_a_conflict_is_noted_once_and_uses_no_round() -> None:
    branch = Branch("TIP", "TARGET", conflict="Shampoo-Conflict: x.py")
    (note,) = decide_one(lane(*ANSWERED), branch=branch).writes
    assert isinstance(note, AddNote) and note.key == "conflict:1" and "x.py" in note.text
    notes = (*ANSWERED, f"conflict:1={note.text}")
    assert enqueued(decide_all({A: TaskState((lane(*notes),), branch)}, rounds=1)["a"]).key == "L:code:1:TIP"
    assert decide_one(lane(*notes, "answer:1"), branch=branch).step == "check"


def test_a_branch_catches_up_before_a_code_job_but_not_after_it() -> None:
    behind = Branch("TIP", "EARLIER")
    assert decide_one(lane(*ANSWERED, "problem:1"), branch=behind).writes == (MergeTarget("TIP", "TARGET"),)
    assert enqueued(decide_one(lane(*ANSWERED), branch=behind)).kind == "check"


def test_a_task_that_changed_nothing_is_a_problem() -> None:
    assert "changed nothing" in problem(decide_one(lane(*ANSWERED), branch=Branch("TIP", "TARGET", is_empty=True)))


@pytest.mark.parametrize(("status", "words"), [("delayed", "deferred until"), ("retrying", "retrying at")])
def test_a_job_that_waits_says_why_and_until_when(status: str, words: str) -> None:
    job = make_job("L:code:0:TIP", status, last_error="no credit", due_at=datetime(2027, 1, 1, 14, 5, tzinfo=UTC))
    assert decide_one(lane("task", jobs=(job,))).detail == f"{words} 14:05:00: no credit"


def test_a_waiting_job_is_replaced_when_its_kind_changes() -> None:
    decision = decide_one(lane("task", jobs=(make_job("L:code:0:TIP", "queued"),)), task=replace(A, code="code.gpu"))
    assert (decision.writes[0], enqueued(decision).kind) == (CancelJob("J"), "code.gpu")


def test_an_agent_is_told_when_a_limit_stopped_its_check() -> None:
    job = make_job("L:check:0:TIP", "failed", error_type="TimeLimitExceeded", last_error="time limit of 9 s exceeded")
    assert "was stopped: time limit of 9 s" in problem(decide_one(lane(*ANSWERED, jobs=(job,))))


def test_a_code_job_gets_the_task_the_latest_notes_and_last_the_instruction() -> None:
    notes = ["=forgotten", *["=" + "x" * 16_384] * 4, "=Use tabs.", "problem:1=It is slow."]
    job = enqueued(decide_one(lane(*SUBMITTED, *notes), task=replace(A, code="code.gpu")))

    assert (job.kind, job.key, job.max_attempts) == ("code.gpu", "L:code:1:TIP", 3)
    expected = ["/repo", "lanes/plan/a", "Do a.", "Use tabs.", "It is slow.", "# Instruction"]
    assert sorted(expected, key=job.payload.index) == expected
    assert job.payload.count("x" * 16_384) == 3 and "forgotten" not in job.payload


@pytest.mark.parametrize("commands", [None, Commands("agent", "reviewer", "true")], ids=["separate", "own"])
def test_prompts_ask_to_keep_earlier_work_and_to_stop_servers(commands: Commands | None) -> None:
    plan = Plan("plan", "/repo", "main", "plan", 5, (A, B), commands=commands)
    submitted = lane(*SUBMITTED, jobs=(PASSED,), review_state="pending")
    states = {"a": TaskState((lane("task", lane_id="K"),), BRANCH), "b": TaskState((submitted,), BRANCH)}
    decided = decide(plan, Snapshot("TARGET", states, 2))

    assert "Stay on the task's branch" in enqueued(decided["a"]).payload
    assert "stop every server" in enqueued(decided["a"]).payload
    assert "Reject them if they undo existing work" in enqueued(decided["b"]).payload


@pytest.mark.parametrize("setback", ["problem:1=The check failed.", "conflict:1"])
def test_an_agent_that_is_sent_back_for_another_reason_is_asked_for_lost_files_too(setback: str) -> None:
    for answer, is_asked in (("Done.", False), (f"Done.\n{PREFIX}src/build/", True)):
        job = enqueued(decide_one(lane("task", f"answer:0={answer}", setback)))
        assert ("write it again where Git tracks it" in job.payload) == is_asked


def lane_that_left_out(paths: dict[str, bool], *problems: str, more_notes: tuple[str, ...] = ()) -> Lane:
    """Build a lane whose check has passed after these problems."""
    revision = len(problems)
    code = make_job(f"L:code:{revision}:OLD", "completed", left_out=paths)
    check = replace(PASSED, key=f"L:check:{revision}:TIP")
    notes = [f"problem:{number}={text}" for number, text in enumerate(problems, 1)]
    return lane("task", *notes, f"answer:{revision}", *more_notes, jobs=(code, check))


@pytest.mark.parametrize("is_ignored", [True, False])
@pytest.mark.parametrize(
    ("problems", "may_go_on"),
    [
        ([], False),
        (["The check failed."] * 3, False),
        (["The check failed."] * 4, True),
        (["The commit lacks files, such as a", "The check failed."], True),
    ],
)
def test_ignored_files_send_a_task_back_once_at_most(problems: list[str], may_go_on: bool, is_ignored: bool) -> None:
    decision = decide_one(lane_that_left_out({"report.xml": True, "app/": is_ignored}, *problems))
    assert decision.step == ("check" if may_go_on and is_ignored else "problem")
    assert "app/" in decision.detail and not decision.is_passing


def test_ignored_files_use_no_round() -> None:
    ignored = problem(decide_one(lane_that_left_out({"report.xml": True})))
    reviewed = lane("task", f"problem:1={ignored}", "problem:2=The review asks for changes.")
    decision = decide_all({A: TaskState((reviewed,), BRANCH)}, rounds=2)["a"]
    assert (enqueued(decision).step, decision.round) == ("code", 2)


def test_a_submitted_lane_is_not_compared_for_lost_files_again() -> None:
    submitted = lane_that_left_out({"build/": True}, more_notes=("submit:0=Submitted TIP",))
    assert enqueued(decide_one(submitted)).step == "review"


@pytest.mark.parametrize(
    ("template", "line"),
    [
        ("lib/{}.o", "lib/*.o (400)"),
        ("lib/{}/main.o", "lib/*.o (400)"),
        ("{}/obj/", "*/obj/ (400)"),
        ("runs/{}/", "runs/*/ (400)"),
    ],
)
def test_many_left_out_paths_do_not_hide_the_others(template: str, line: str) -> None:
    paths = [*map(template.format, range(400)), "lib/app.local", "src/build/"]
    assert set(summarize(dict.fromkeys(paths, True))) == {line, "lib/app.local", "src/build/"}


@pytest.mark.parametrize("paths, suffix", [({}, ""), ({"src/build/": True}, "ignored or not committed: src/build/")])
def test_task_that_is_stuck_with_an_empty_branch_names_what_was_left_out(paths: dict[str, bool], suffix: str) -> None:
    repeated = lane_that_left_out(paths, "The task has changed nothing.")
    decision = decide_one(repeated, branch=Branch("TIP", "TARGET", is_empty=True))
    assert (decision.step, decision.detail.partition("; ")[2]) == ("stuck", suffix)


def test_list_of_left_out_paths_is_short_even_if_they_have_nothing_in_common() -> None:
    assert len(summarize({f"core.{number}": True for number in range(400)})) == 21


def test_a_code_result_is_merged_before_the_end_of_its_output_is_noted() -> None:
    job = make_job("L:code:0:TIP", "completed", result_ref="RESULT", output="start" + "é" * 4096)
    decision = decide_one(lane("task", jobs=(job,)), branch=Branch("TIP", "TARGET", conflict="from before a restart"))
    assert decision.writes == (MergeResult("TIP", "J", "TIP", "RESULT", "TARGET"), AddNote("L", "answer:0", "é" * 4096))


def test_a_code_job_without_a_commit_is_a_problem() -> None:
    assert "no commit" in problem(decide_one(lane("task", jobs=(make_job("L:code:0:TIP", "completed"),))))


def test_a_problem_ends_a_pending_review() -> None:
    decision = decide_one(lane(*SUBMITTED, "problem:1", review_state="pending"))
    assert decision.writes == (Review("L", "request-changes"),)


def test_a_task_is_stuck_when_its_problems_reach_the_rounds() -> None:
    states = {A: TaskState((lane("task", "problem:1", "problem:2"),), BRANCH)}
    assert "raise rounds in the plan above 2" in str(decide_all(states, rounds=2)["a"].remedy)
    assert decide_all(states, rounds=3)["a"].step == "code"


@pytest.mark.parametrize("state, closing", [("in_progress", [SetState("K", "cancelled")]), ("done", [])])
def test_an_approved_lane_with_a_problem_is_replaced(state: str, closing: list[SetState]) -> None:
    old = lane("task", "=Use tabs.", "problem:1=Slow.", lane_id="K", state=state, review_state="approved")
    assert decide_one(old).writes == (CreateLane("K"),)
    assert decide_one(old, lane("task", state="open")).writes == (
        AddNote("L", "copy:K:2", "ann wrote:\nUse tabs."),
        AddNote("L", "problem:1", "Slow."),
        RecordMerge("K", "conflicted"),
        *closing,
        SetState("L", "in_progress"),
    )


@pytest.mark.parametrize("merge_state, state", [("", "cancelled"), ("conflicted", "in_progress")])
def test_a_replacement_stops_only_if_somebody_else_cancelled_the_old_lane(merge_state: str, state: Any) -> None:
    old = lane("task", lane_id="K", state="cancelled", merge_state=merge_state)
    assert decide_one(old, lane("task", state="open")).writes == (SetState("L", state),)


def test_markers_are_a_problem_even_without_checks() -> None:
    decision = decide_one(
        lane(*ANSWERED), task=replace(A, check=None), branch=Branch("TIP", "TARGET", markers=("x.py",))
    )
    assert "x.py" in problem(decision)


def test_a_check_of_an_earlier_tip_is_replaced() -> None:
    jobs = (replace(PASSED, key="L:check:0:OLDER"), make_job("L:check:0:OLD", "queued"))
    decision = decide_one(lane(*ANSWERED, jobs=jobs))
    job = enqueued(decision)
    assert (decision.writes[0], job.key, job.max_attempts) == (CancelJob("J"), "L:check:0:TIP", 2)


def test_a_failed_check_is_a_problem_with_its_log() -> None:
    failed = replace(PASSED, status="failed", output="1 test failed")
    assert "1 test failed" in problem(decide_one(lane(*ANSWERED, jobs=(failed,))))


@pytest.mark.parametrize("step", ["check", "review"])
@pytest.mark.parametrize("result_ref", ["OTHER", None])
def test_a_job_that_does_not_report_the_tip_does_not_count_and_is_repeated_once(
    step: str, result_ref: str | None
) -> None:
    task = replace(A, check="check" if step == "check" else None)
    job = make_job(f"L:{step}:0:TIP", "completed", result_ref=result_ref, output="APPROVED")
    assert enqueued(decide_one(lane(*SUBMITTED, jobs=(job,)), task=task)).kind == step
    assert decide_one(lane(*SUBMITTED, jobs=(job, job)), task=task).step == "stuck"
    before_restart = (replace(job, is_old=True),) * 2
    assert enqueued(decide_one(lane(*SUBMITTED, jobs=before_restart), task=task)).kind == step


@pytest.mark.parametrize(
    "notes, job",
    [
        (("task",), make_job("L:code:0:TIP", "failed")),
        (("task",), make_job("L:code:0:TIP", "exhausted")),
        (ANSWERED, make_job("L:check:0:TIP", "exhausted")),
        (ANSWERED, make_job("L:check:0:TIP", "failed", cancelled=True)),
        (ANSWERED, make_job("L:check:0:TIP", "failed", error_type="CheckoutFailed")),
        (ANSWERED, make_job("L:check:0:TIP", "failed", error_type="WorkerError")),
        (SUBMITTED, make_job("L:review:0:TIP", "failed")),
    ],
)
def test_a_job_that_ends_badly_makes_its_task_stuck_until_it_is_retried(notes: tuple[str, ...], job: Job) -> None:
    stuck = decide_one(lane(*notes, jobs=(PASSED, job)))
    retried = decide_one(lane(*notes, jobs=(PASSED, replace(job, status="queued", cancelled=False))))
    assert (stuck.step, stuck.remedy, stuck.writes) == ("stuck", "shampoo job retry J", ())
    assert (retried.remedy, retried.job_id, retried.writes) == (None, "J", ())


def test_a_checked_tip_is_submitted_and_noted() -> None:
    writes = (
        NoteDiff("L", "diff:0", "TARGET", "TIP"),
        Review("L", "submit"),
        AddNote("L", "submit:0", "Submitted TIP"),
    )
    assert decide_one(lane(*ANSWERED, jobs=(PASSED,))).writes == writes


def test_an_approval_between_the_writes_of_a_submission_covers_the_commit_that_was_shown() -> None:
    shown = lane(*ANSWERED, "diff:0=git diff TARGET EARLIER\n\n+ a b", jobs=(PASSED,), review_state="approved")
    assert decide_one(shown).writes == (AddNote("L", "submit:0", "Submitted EARLIER"),)


def test_a_change_after_submission_is_a_problem() -> None:
    assert "changed after" in problem(decide_one(approved(), branch=Branch("TIP", "TARGET", matches_submission=False)))


def reviewed(output: str) -> Decision:
    job = make_job("L:review:0:TIP", "completed", result_ref="TIP", output=output)
    return decide_one(lane(*SUBMITTED, jobs=(PASSED, job), review_state="pending"))


@pytest.mark.parametrize(
    "output",
    [
        "APPROVED",
        "Good.\r\nAPPROVED\r\n\n",
        "**APPROVED**",
        "## APPROVED.",
        "```\nAPPROVED\n```",
        "**Verdict:** APPROVED",
        "\N{WHITE HEAVY CHECK MARK} **APPROVED**\n\n---",
    ],
)
def test_a_review_approves_with_its_last_line(output: str) -> None:
    assert reviewed(output).writes == (Review("L", "approve"),)


@pytest.mark.parametrize(
    "output",
    ["NOT APPROVED", "APPROVED?", "~~APPROVED~~", "> APPROVED", "APPROVED\nif you fix it", "x" * 20_000 + "end"],
    ids=len,
)
def test_any_other_review_is_a_problem_that_fits_in_a_note(output: str) -> None:
    text = problem(reviewed(output))
    assert text.endswith(output[-100:]) and len(text.encode()) <= 16_384


def test_a_manual_review_creates_no_job() -> None:
    decision = decide_one(lane(*SUBMITTED, jobs=(PASSED,), review_state="pending"), task=replace(A, review=None))
    assert (decision.step, decision.writes) == ("review", ())
    assert "shampoo call lane_review --lane-id L --decision approve" in str(decision.remedy)
    assert decision.detail.endswith("git diff TARGET TIP")


def test_a_rejection_by_a_person_needs_a_note_from_after_the_submission() -> None:
    fields: dict[str, Any] = {"jobs": (PASSED,), "review_state": "changes_requested"}
    waiting = decide_one(lane("=Earlier.", *SUBMITTED, **fields))
    assert (waiting.writes, waiting.remedy) == ((), "shampoo call lane_note --lane-id L --text TEXT")
    assert "ann wrote:\nUse tabs." in problem(decide_one(lane(*SUBMITTED, "=Use tabs.", **fields)))


def test_a_lane_is_done_before_it_is_pushed() -> None:
    assert decide_one(approved()).writes == (SetState("L", "done"), Land("L", "TIP", "TARGET"))
    assert decide_one(approved(state="done")).writes == (Land("L", "TIP", "TARGET"),)


def test_a_target_that_has_moved_is_merged_in_first() -> None:
    decision = decide_one(approved(), branch=Branch("TIP", "EARLIER"))
    assert decision.writes == (AddNote("L", "ticket:1", ANY), MergeTarget("TIP", "TARGET"))


@pytest.mark.parametrize(
    "fields, landing",
    [
        ({"changed_at": "1"}, ["b"]),
        ({"changed_at": "3"}, ["a"]),
        ({"changed_at": "3", "state": "done"}, ["b"]),
        ({"changed_at": "1", "jobs": (make_job("M:check:0:TIP", "claimed"),)}, []),
        ({"changed_at": "1", "jobs": (make_job("M:check:0:TIP", "exhausted"),)}, ["a"]),
    ],
    ids=["approved earlier", "approved later", "done", "being checked", "stuck"],
)
def test_only_the_first_lane_in_line_lands(fields: dict[str, Any], landing: list[str]) -> None:
    first = TaskState((approved(changed_at="2"),), BRANCH)
    decided = decide_all({A: first, B: TaskState((approved("M", **fields),), BRANCH)})
    assert [name for name, decision in decided.items() if decision.writes] == landing


@pytest.mark.parametrize(
    ("tickets", "status", "lands"),
    [((2, 1), "claimed", False), ((2, 1), "failed", True), ((1, 2), "claimed", True)],
    ids=["resolving", "stuck", "was stuck"],
)
def test_a_task_keeps_its_place_while_it_resolves_a_conflict(
    tickets: tuple[int, int], status: str, lands: bool
) -> None:
    job = make_job("L:code:1:TIP", status)
    resolving = TaskState((lane(*ANSWERED, f"ticket:{tickets[0]}", "conflict:1", jobs=(job,)),), BRANCH)
    merged = TaskState((lane(f"ticket:{tickets[1]}", lane_id="N", merge_state="merged"),))
    decision = decide_all({A: resolving, B: TaskState((approved("M"),), BRANCH), Task("c", "Do c."): merged})["b"]
    assert bool(decision.writes) == lands
    assert lands or decision.detail.endswith("behind a")
