"""The conductor with real Git, over Redis and HTTP."""

import json
from collections import Counter
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.conductor import conductor as loop
from shampoo_queue.conductor.decisions import CreateLane, Enqueue, Review, SetState, Write
from shampoo_queue.contract.errors import ConfigurationError
from tests.conductor.helpers import Scene, git
from tests.support.cli import Cli, plain
from tests.support.http_server import RunningServer
from tests.support.large_files import enlarge
from tests.support.queue import Clock, Queue

pytestmark = pytest.mark.integration
SLOW_HTTP = pytest.param("http", marks=pytest.mark.slow)
both = pytest.mark.parametrize("scene", ["direct", SLOW_HTTP], indirect=True)


@pytest.fixture
def scene(request: pytest.FixtureRequest, queue: Queue, tmp_path: Path) -> Iterator[Scene]:
    client = queue.principal("lead", "shop", conductor=True)
    worker = queue.principal("box", "shop")
    if getattr(request, "param", "direct") == "direct":
        yield Scene(client, worker, tmp_path)
        return
    token = queue.shampoo.registry.issue_token("lead").token
    with RunningServer(queue.engine.url) as server, Shampoo.connect(server.url, token=token) as remote:
        yield Scene(remote.client(), worker, tmp_path)


@pytest.fixture
def cli(queue: Queue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cli:
    monkeypatch.setattr(loop, "POLL_SECONDS", 0.01)
    runner = Cli(queue)
    runner.env |= {"XDG_DATA_HOME": str(tmp_path / "home"), "SHAMPOO_PRINCIPAL": "lead"}
    return runner


def is_approval(write: Write) -> bool:
    return isinstance(write, Review) and write.decision == "approve"


def is_done(write: Write) -> bool:
    return isinstance(write, SetState) and write.state == "done"


def problems(scene: Scene) -> list[str]:
    return [note.text for note in scene.lanes()[-1].notes if note.key.startswith("problem:")]


@both
def test_a_conductor_that_stops_after_every_write_lands_each_task_once(scene: Scene) -> None:
    def code(task: str, payload: str) -> None:
        scene.write(f"{task}.txt", task)
        if task in ("api", "ui"):
            scene.write("routes.txt", "api\nui" if "Shampoo-Conflict: routes.txt" in payload else task)

    scene.code = code
    scene.review = lambda _task: "Add an index." if scene.runs[-1:] == scene.runs[2:] else "APPROVED"
    scene.set_plan("schema", "api schema", "ui schema", "docs api ui")
    seen: list[Write] = []

    def is_new(write: Write) -> bool:
        """A harmless write may be repeated after a restart. Stopping there again would never get past it."""
        if write in seen and not isinstance(write, CreateLane):
            return False
        seen.append(write)
        return True

    while scene.conduct(stop_after=is_new) is None:
        assert len(seen) < 200

    subjects = scene.subjects()
    assert sorted(subjects[1:3]) == ["api: Write api.", "ui: Write ui."]
    assert [subjects[0], *subjects[3:]] == ["schema: Write schema.", "docs: Write docs."]
    assert git(scene.repo, "show", "plan:routes.txt") == "api\nui"
    assert Counter(kind for _, kind in scene.runs) == {"code": 6, "check": 6, "review": 6}
    assert len(scene.client.call("job_list")["jobs"]) == 18
    merged = {lane.result_commit for lane in scene.lanes() if lane.merge_state == "merged"}
    assert merged == set(git(scene.repo, "rev-list", "main..plan").split())
    assert git(scene.repo, "for-each-ref", "--format=%(refname)").split() == ["refs/heads/main", "refs/heads/plan"]


@both
def test_two_lanes_that_pass_alone_and_fail_together_are_reworked(scene: Scene) -> None:
    scene.code = lambda task, payload: scene.write("fix.txt" if "1 test failed" in payload else f"{task}.txt", task)
    scene.check = lambda: {path.name for path in scene.work.glob("*.txt")} != {"a.txt", "b.txt"}
    scene.set_plan("a", "b")

    assert scene.finish() == {"a": "merged", "b": "merged"}
    assert scene.files() == ["a.txt", "b.txt", "fix.txt"]
    assert len(scene.subjects()) == 2
    _, old, new = scene.lanes()
    assert (old.state, old.merge_state, new.depends_on) == ("cancelled", "conflicted", old.lane_id)
    assert scene.runs[-1] == ("b", "review")


@both
def test_an_agent_that_leaves_markers_is_stuck_until_it_gets_more_rounds(scene: Scene) -> None:
    scene.code = lambda task, payload: scene.write("other.txt" if "conflict:" in payload else "same.txt", task)
    scene.set_plan("a", "b", "c b", settings="rounds = 3")

    assert scene.finish() == {"a": "merged", "b": "stuck", "c": "stuck"}
    assert scene.runs.count(("b", "code")) == 4  # the first try at the conflict is free
    assert problems(scene) == ["Conflict markers remain.\n\nResolve them in:\nsame.txt"] * 3
    assert git(scene.repo, "show", "plan:same.txt") == "a"

    scene.code = lambda task, _payload: scene.write("same.txt", task)
    scene.set_plan("a", "b", "c b", settings="rounds = 4")
    assert set(scene.finish().values()) == {"merged"}


@both
def test_a_push_to_the_branch_after_approval_is_reviewed_again(scene: Scene) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=is_approval)
    scene.push("lanes/plan/a", "late.txt", "late")
    reviewed = []

    def review(_task: str) -> str:
        reviewed.append(((scene.work / "late.txt").exists(), scene.subjects()))
        return "APPROVED"

    scene.review = review

    assert scene.finish() == {"a": "merged"}
    assert reviewed == [(True, [])]
    assert scene.files() == ["a.txt", "late.txt"]


@both
@pytest.mark.parametrize("name, later_runs", [("other.txt", ["check"]), ("a.txt", ["code", "check", "review"])])
def test_a_push_to_the_target_after_done_is_kept_and_checked(scene: Scene, name: str, later_runs: list[str]) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=is_approval)
    with scene.open() as conductor:
        decided = conductor.decide()
        scene.push("plan", name, "other")
        assert not conductor.apply(decided)
    assert scene.lanes()[0].state == "done"

    assert scene.finish() == {"a": "merged"}
    assert scene.subjects() == ["Work 3", "a: Write a."]
    assert scene.files() == sorted({"a.txt", name})
    assert [kind for _, kind in scene.runs[3:]] == later_runs


@both
def test_a_lane_that_is_cancelled_just_before_its_push_never_lands(scene: Scene) -> None:
    scene.set_plan("a", "b a")
    scene.conduct(stop_after=is_approval)
    with scene.open() as conductor:
        decided = conductor.decide()
        assert is_done(decided["a"].writes[0])
        scene.client.lane_set_state(lane_id=scene.lanes()[0].lane_id, state="cancelled")
        conductor.apply(decided)

    assert scene.finish() == {"a": "stuck", "b": "stuck"}
    assert scene.subjects() == []


@pytest.mark.parametrize("scene", ["direct", "http"], indirect=True)
def test_a_manual_rejection_waits_for_its_note_which_reaches_the_agent(scene: Scene) -> None:
    scene.set_plan("a", settings='review = "manual"\ncheck = false')
    assert scene.finish() == {"a": "review"}
    lane_id = scene.lanes()[0].lane_id
    scene.client.lane_review(lane_id=lane_id, decision="request-changes")
    with scene.open() as conductor:
        assert not conductor.apply(conductor.decide())
        scene.client.lane_note(lane_id=lane_id, text="Use tabs.")
        assert conductor.decide()["a"].step == "problem"

    assert scene.finish() == {"a": "review"}
    assert "Use tabs." in scene.payloads[1]
    scene.client.lane_review(lane_id=lane_id, decision="approve")
    assert scene.finish() == {"a": "merged"}
    assert scene.runs == [("a", "code")] * 2


@pytest.mark.parametrize("result_ref", ["--output=x", "main", "f" * 40])
def test_a_result_ref_that_is_not_a_known_commit_is_a_problem(scene: Scene, result_ref: str) -> None:
    scene.set_plan("a", settings="rounds = 1")
    scene.conduct(stop_after=lambda write: isinstance(write, Enqueue))
    scene.worker.job_complete(job_id=scene.worker.job_claim().job_id, outcome="completed", result_ref=result_ref)

    assert scene.finish() == {"a": "stuck"}
    assert problems(scene)[0].startswith("The code job delivered no commit.")


def test_the_log_is_the_output_of_a_job_without_a_result(scene: Scene) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=lambda write: isinstance(write, Enqueue) and write.kind == "review")
    claim = scene.worker.job_claim()
    scene.worker.append_log(claim, 1, "APPROVED\n")
    scene.worker.complete(claim, result_ref=git(scene.repo, "rev-parse", "lanes/plan/a"))

    assert scene.finish() == {"a": "merged"}
    assert scene.runs == [("a", "code"), ("a", "check")]


def test_a_shallow_clone_can_be_the_repo(scene: Scene) -> None:
    scene.push("main", "old.txt", "old")
    (scene.repo / "shallow").write_text(git(scene.repo, "rev-parse", "main") + "\n")
    scene.set_plan("a")

    assert scene.finish() == {"a": "merged"}


def test_a_check_that_retention_has_deleted_is_not_run_again(scene: Scene, queue: Queue, cli: Cli) -> None:
    scene.set_plan("a", settings='review = "manual"')
    scene.finish()
    with scene.open() as conductor:
        queue.shampoo.ops.change_setting("keep_jobs", 0)
        cli.done("prune")
        assert scene.client.call("job_list")["jobs"] == []
        scene.client.lane_review(lane_id=scene.lanes()[0].lane_id, decision="approve")
        assert conductor.decide()["a"].detail == "pushing to plan"


def test_a_cancelled_job_is_not_created_again_when_failures_fill_their_limit(
    scene: Scene, queue: Queue, cli: Cli
) -> None:
    queue.shampoo.ops.change_setting("keep_failed", 1)
    scene.client.enqueue(kind="other", project="shop")
    scene.client.fail(scene.client.job_claim(kind="other"))
    scene.set_plan("a")
    with scene.open() as conductor:
        while not (job_id := conductor.decide()["a"].job_id):
            conductor.apply(conductor.decide())
        scene.client.cancel(job_id)
        cli.done("prune")
        assert conductor.decide()["a"].detail == "its code job was cancelled"


def test_a_full_quota_is_waited_out_while_a_job_of_the_plan_holds_it(scene: Scene, queue: Queue) -> None:
    queue.shampoo.ops.change_setting("max_jobs", 1)
    scene.set_plan("a", "b")
    with scene.open() as conductor:
        for _ in range(3 * loop.MAX_FAILURES):
            conductor.apply(conductor.decide())
        assert [decision.step for decision in conductor.decide().values()] == ["code", "code"]
        assert "limit of unfinished jobs" in conductor.decide()["b"].detail

        scene.client.cancel(scene.worker.job_claim().job_id)
        scene.client.job_create(kind="other", project="shop")
        for _ in range(loop.MAX_FAILURES):
            conductor.apply(conductor.decide())
        assert "limit of unfinished jobs" in conductor.decide()["b"].detail


def test_a_change_that_the_lane_keeps_rejecting_makes_its_task_stuck(scene: Scene) -> None:
    scene.set_plan("a")
    with scene.open() as conductor:
        decided = conductor.decide()
        conductor.apply(decided)
        conductor.apply(decided)  # as a second conductor would
        for _ in range(loop.MAX_FAILURES):
            conductor.apply(conductor.decide())
        decision = conductor.decide()["a"]
    assert decision.step == "stuck" and "lane not mergeable" in decision.detail


def test_a_trailer_in_a_prompt_does_not_pass_for_the_landing_of_another_lane(scene: Scene) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=is_done)
    lane_id = scene.lanes()[0].lane_id
    plan = scene.plan.read_text()
    forger = f'\nb = {{ prompt = "Write b.\\n\\nShampoo-Lane: {lane_id}" }}'
    scene.plan.write_text(plan.partition("\na = ")[0] + forger)
    assert scene.finish() == {"b": "merged"}

    scene.plan.write_text(plan)
    assert scene.finish() == {"a": "merged"}
    assert scene.files() == ["a.txt", "b.txt"]


def test_a_job_that_no_worker_claims_is_reported_once(
    scene: Scene, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=lambda write: isinstance(write, Enqueue))
    with scene.open() as conductor:
        clock.advance(59)
        job_id = conductor.decide()["a"].job_id
        assert caplog.messages == []
        clock.advance(1)
        conductor.decide()
        conductor.decide()
    assert caplog.messages == [f"job {job_id} has waited a minute for a worker of the kind 'code'"]


def test_a_job_that_a_pause_holds_back_is_reported(
    scene: Scene, queue: Queue, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=lambda write: isinstance(write, Enqueue))
    queue.shampoo.ops.pause("project", "shop")
    clock.advance(60)
    with scene.open():
        assert "project is paused" in caplog.text


def test_a_restart_picks_up_new_tasks_and_rejects_a_changed_prompt(scene: Scene) -> None:
    scene.set_plan("a")
    scene.finish()
    scene.set_plan("a", "b a")
    text = scene.plan.read_text()
    scene.plan.write_text(text.replace("Write a.", "Write more."))
    with pytest.raises(ConfigurationError, match=r"task 'a': prompt has changed .* add a note"):
        scene.finish()
    assert len(scene.lanes()) == 1

    scene.plan.write_text(text)
    assert scene.finish() == {"a": "merged", "b": "merged"}


@pytest.mark.parametrize("task", ["b a", "b"], ids=["waits for a task", "waits for a worker"])
def test_a_prompt_can_be_edited_until_a_worker_claims_its_job(scene: Scene, task: str) -> None:
    scene.set_plan("a", task)
    text = scene.plan.read_text()
    with scene.open() as conductor:
        while conductor.apply(conductor.decide()):
            pass
    for prompt in ("Write less.", "Write b.", "Write more."):
        scene.plan.write_text(text.replace("Write b.", prompt))
        with scene.open():
            pass
    scene.run_jobs()  # the conductor's own workers start before its loop

    scene.plan.write_text(text.replace("Write a.", "Too late."))
    with pytest.raises(ConfigurationError, match="task 'a': prompt has changed"):
        scene.finish()
    scene.plan.write_text(text.replace("Write b.", "Write more."))
    assert scene.finish() == scene.finish() == {"a": "merged", "b": "merged"}
    assert scene.runs.count(("b", "code")) == 1
    payload = scene.payloads[scene.runs.index(("b", "code"))]
    assert "Write more." in payload and "Write b." not in payload


def test_an_outage_of_the_git_server_is_reported_once_and_waited_out(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=is_approval)
    away = scene.folder / "away"
    pauses = []

    def sleep(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 10:
            away.rename(scene.repo)

    monkeypatch.setattr(loop, "time", SimpleNamespace(sleep=sleep))
    with scene.open() as conductor:
        scene.repo.rename(away)
        assert conductor.run(lambda _decided: None)["a"].step == "merged"

    assert len(pauses) == 10  # and none between the steps that followed
    assert len(caplog.messages) == 1 and "git ls-remote failed" in caplog.text


def test_the_repository_is_not_read_while_a_job_runs(scene: Scene) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=lambda write: isinstance(write, Enqueue))
    with scene.open() as conductor:
        conductor.note_statuses(conductor.decide())
        scene.repo.rename(scene.folder / "away")  # so that any Git command fails
        assert scene.worker.job_claim()
        assert conductor.decide(fetch=False)["a"].step == "code"


def test_a_push_is_seen_together_with_the_approval_that_follows_it(scene: Scene) -> None:
    scene.set_plan("a", settings='review = "manual"')
    scene.finish()
    with scene.open() as conductor:
        conductor.decide()
        scene.push("lanes/plan/a", "more.txt", "unchecked")
        scene.client.lane_review(lane_id=scene.lanes()[0].lane_id, decision="approve")
        while conductor.apply(conductor.decide(poll=False, fetch=False)):
            pass
    assert scene.files() == []


def test_a_push_is_seen_while_a_task_waits_for_a_person(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loop, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(loop, "WATCH_SECONDS", 0.05)
    scene.set_plan("a", settings='review = "manual"')
    scene.finish()
    rounds = count()

    def report(decided: loop.Decisions) -> None:
        number = next(rounds)
        assert number < 1000
        if number == 2:
            scene.push("lanes/plan/a", "more.txt", "unchecked")
        if not decided["a"].remedy:
            raise InterruptedError

    with scene.open() as conductor, pytest.raises(InterruptedError):
        conductor.run(report)
    assert next(rounds) > 3


def test_an_oversized_quorum_file_is_named(scene: Scene) -> None:
    scene.set_plan("a")
    with scene.open():
        enlarge(next(scene.folder.glob("data/plans/*/quorum")))
    with pytest.raises(ConfigurationError, match="/quorum: it is larger than the limit"):
        scene.finish()


def test_a_second_conductor_of_a_plan_is_rejected(scene: Scene) -> None:
    scene.set_plan("a")
    with scene.open(), pytest.raises(ConfigurationError, match="another conductor"):
        scene.finish()


@pytest.mark.parametrize(
    "old, new, message",
    [
        ('"repo.git"', '"missing"', "repo: git ls-remote failed"),
        ('"repo.git"', '"repo.git"\nbase = "trunk"', "base: the repo has no branch 'trunk'"),
        ('"repo.git"', '"repo.git"\ntarget = "busy"', "target: 'busy' is checked out"),
    ],
)
def test_a_plan_that_does_not_suit_its_repo_writes_nothing(
    scene: Scene, queue: Queue, cli: Cli, old: str, new: str, message: str
) -> None:
    git(scene.work, "checkout", "-q", "-b", "busy")
    scene.set_plan("a")
    scene.plan.write_text(scene.plan.read_text().replace(old, new))
    before = (queue.events(), git(scene.repo, "for-each-ref"))

    result = cli.run("conduct", str(scene.plan))

    assert result.status == 2 and message in result.err
    assert (queue.events(), git(scene.repo, "for-each-ref")) == before


def test_a_terminal_shows_a_remedy_as_soon_as_a_task_is_stuck(scene: Scene, cli: Cli) -> None:
    scene.set_plan("a")
    with scene.open() as conductor:
        while conductor.apply(conductor.decide()):
            pass
        job_id = str(conductor.decide()["a"].job_id)
    scene.client.cancel(job_id)

    result = cli.run("conduct", str(scene.plan), "--quorum", conductor.quorum_id, tty=True)

    assert result.status == 1
    assert f"to continue: shampoo job retry {job_id}" in plain(result.out.decode())
    assert f"a is stuck: its code job was cancelled\n  output: shampoo job log {job_id}\n" in result.err


def test_the_command_resumes_a_quorum_and_prints_a_remedy_for_a_rejected_push(scene: Scene, cli: Cli) -> None:
    scene.set_plan("a")
    scene.conduct(stop_after=is_approval)
    quorum_id = scene.lanes()[0].quorum_id
    hook = scene.repo / "hooks" / "update"
    hook.parent.mkdir()
    hook.write_text("#!/bin/sh\necho protected branch; exit 1\n")
    hook.chmod(0o755)

    stuck = cli.run("conduct", str(scene.plan), "--quorum", quorum_id)
    lines = [json.loads(line) for line in stuck.out.splitlines()]
    assert stuck.status == 1
    assert lines[0] == {"plan": "plan", "target": "plan", "quorum_id": quorum_id}
    assert [(line["task"], line["step"]) for line in lines[1:]] == [("a", "merge"), ("a", "stuck")]
    assert "protected branch" in stuck.err and "remedy: fix the cause" in stuck.err

    hook.unlink()
    merged = cli.run("conduct", str(scene.plan), tty=True)
    assert merged.status == 0
    assert f"a  merged   as {git(scene.repo, 'rev-parse', 'plan')}" in plain(merged.out.decode())
