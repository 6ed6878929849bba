"""What a row acts on, and how to tell that the call did its work. Preparing and checking are not measured."""

import json
import math
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from benchmarks.harness import BenchmarkError
from benchmarks.width.handlers import KIND
from benchmarks.width.profile import HOUR, PAGE, RARE_CRON, RARE_KIND, RARE_TEXT, Profile
from shampoo_queue import AttemptError, JobOutcome
from shampoo_queue.conductor.plan import MAX_TASKS
from shampoo_queue.contract.results import JobClaimResult
from shampoo_queue.operations.batch_loading import fill_lines, open_fill
from shampoo_queue.operations.calls.tool_script import gather_all
from shampoo_queue.operations.jobs.values import receive_text, save_text
from shampoo_queue.operations.jobs.workers import send_heartbeat
from shampoo_queue.operations.plans import Status
from shampoo_queue.operations.reports.stats import read_info
from shampoo_queue.server.metrics import CACHE_SECONDS


@dataclass(frozen=True)
class Case:
    """The input of one call, and what must be true after it."""

    arguments: dict[str, Any] = field(default_factory=dict)  # of a tool
    extras: dict[str, Any] = field(default_factory=dict)  # what other calls need
    shows: Sequence[str] = ()  # texts that the output must contain
    is_done: Callable[[], object] = lambda: True

    @property
    def values(self) -> dict[str, Any]:
        """The arguments and the extras."""
        return self.arguments | self.extras

    def check(self, output: str) -> None:
        """Raise `BenchmarkError` unless the call did its work."""
        for text in self.shows:
            if text not in output:
                raise BenchmarkError(f"the output lacks {text!r}: {output[-1000:]}")
        if not self.is_done():
            raise BenchmarkError(f"the call did not do its work: {output[-1000:]}")


Prepare = Callable[[Profile], Case]


def _make_name() -> str:
    return f"tâche-{uuid.uuid4().hex[:8]}"


def _make_job(profile: Profile, **options: Any) -> dict[str, Any]:
    return {"kind": _make_name(), "project": profile.project, "payload": profile.inputs.make_payload(), **options}


def _claim(profile: Profile, **options: Any) -> JobClaimResult:
    job = _make_job(profile, **options)
    profile.create([job])
    return profile.client.job_claim(kind=job["kind"])


def _count(profile: Profile, kind: str, status: str) -> int:
    kinds: list[Any] = list(profile.queue.ops.status().kinds)
    return sum(row[status] for row in kinds if row["kind"] == kind)


def _has_status(profile: Profile, job_id: str, status: str) -> Callable[[], bool]:
    return lambda: profile.client.job(job_id).status == status


# One job


def new_job(profile: Profile, status: str = "queued", **options: Any) -> Case:
    job = _make_job(profile, **options)
    return Case(
        job,
        is_done=lambda: (
            [each.status for each in profile.queue.ops.jobs(limit=1).entries if each.kind == job["kind"]] == [status]
        ),
    )


def new_delayed_job(profile: Profile) -> Case:
    return new_job(profile, "delayed", delay_seconds=HOUR, group="customer-1", unique_key="größe", priority=3)


def new_dependent(profile: Profile) -> Case:
    parents = profile.create(profile.inputs.make_jobs(20, project=profile.project))
    return new_job(profile, "blocked", after=parents)


def backlog(profile: Profile) -> Case:
    claimed = profile.queue.ops.status().jobs["claimed"]
    return Case(is_done=lambda: profile.queue.ops.status().jobs["claimed"] == claimed + 1)


def job_to_complete(profile: Profile) -> Case:
    job_id = str(_claim(profile).job_id)
    return Case({"job_id": job_id, "outcome": "completed"}, is_done=_has_status(profile, job_id, "completed"))


def job_to_release(profile: Profile) -> Case:
    claim = _claim(profile)
    job_id = str(claim.job_id)
    return Case({"job_id": job_id}, {"fence": claim.meta.fence}, is_done=_has_status(profile, job_id, "queued"))


def job_to_cancel(profile: Profile) -> Case:
    [job_id] = profile.create([_make_job(profile)])
    return Case({"job_id": job_id}, is_done=_has_status(profile, job_id, "failed"))


def job_to_retry(profile: Profile) -> Case:
    claim = _claim(profile)
    profile.client.fail(claim)
    return Case({"job_id": claim.job_id}, is_done=_has_status(profile, str(claim.job_id), "queued"))


def job_with_failed_parent(profile: Profile) -> Case:
    claim = _claim(profile)
    [job_id] = profile.create([_make_job(profile, after=[claim.job_id])])
    profile.client.fail(claim)
    return Case({"job_id": job_id, "ignore_parents": True}, is_done=_has_status(profile, job_id, "queued"))


def _claim_with_steps(profile: Profile) -> JobClaimResult:
    """Return the claim of a job with one finished step for every ten jobs of the profile."""
    claim, caller = _claim(profile), profile.client.caller
    names = [f"step {number}" for number in range(profile.size // 10)]
    profile.client.execute(gather_all(save_text(caller, claim, name, '"déjà vu"', step=True) for name in names))
    return claim


def value_to_save(profile: Profile) -> Case:
    claim = _claim_with_steps(profile)
    address = {"job_id": claim.job_id, "name": "cursor"}
    return Case(
        address | {"fence": claim.fence, "value": {"row": 17}},
        is_done=lambda: profile.client.call("job_load", address)["values"],
    )


def job_with_steps(profile: Profile) -> Case:
    return Case({"job_id": _claim_with_steps(profile).job_id}, shows=[f"step {profile.size // 10 - 1}"])


def job_that_waits(profile: Profile) -> Case:
    job_id = _wait(profile, _claim(profile), "approval")
    return Case({"job_id": job_id, "name": "approval", "value": True}, is_done=_has_status(profile, job_id, "queued"))


def _wait(profile: Profile, claim: JobClaimResult, name: str) -> str:
    profile.client.execute(receive_text(profile.client.caller, claim, name, None))
    profile.client.defer(claim, delay_seconds=HOUR)
    return claim.job_id


def waiting_jobs(profile: Profile) -> Case:
    """Ten jobs that wait for a message, behind many other delayed jobs of their kind."""
    kind = _make_name()
    job = {"kind": kind, "project": profile.project}
    profile.create([job] * 10 + [job | {"delay_seconds": HOUR // 2}] * (profile.size // 10))
    job_ids = [_wait(profile, claim, kind) for claim in profile.client.claim_many(10, kind=kind)]
    return Case({"waiting_for": kind}, shows=job_ids)


def long_step(profile: Profile) -> Case:
    claim = _claim(profile)
    text = json.dumps("a long draft " * profile.size + "the end")
    profile.client.execute(save_text(profile.client.caller, claim, "draft", text, True))
    return Case({"job_id": claim.job_id}, shows=["the end"])


def failed_job(profile: Profile) -> Case:
    claim = _claim(profile)
    profile.client.fail(claim, error=AttemptError("OSError", "the disk is full", profile.inputs.make_text()))
    return Case({"job_id": claim.job_id}, shows=["the disk is full"])


def job_with_events(profile: Profile) -> Case:
    claim = _claim(profile)
    profile.client.release(claim)
    return Case({"job_id": claim.job_id}, shows=["job.created", "job.claimed", "job.released"])


def job_with_many_events(profile: Profile) -> Case:
    claim = _claim(profile)
    for _ in range(profile.size // 4):
        _, [claim] = profile.client.finish_and_claim([JobOutcome(claim, "deferred")], 1, kind=claim.kind)
    profile.client.complete(claim)
    return Case({"job_id": claim.job_id}, shows=["job.created", "job.completed"])


def job_with_log(profile: Profile) -> Case:
    claim = _claim(profile)
    lines = [f"step {number} of 200" for number in range(200)]
    for number, line in enumerate(lines):
        profile.client.append_log(claim, number, f"{line}: {profile.inputs.make_text()[:100]}\n")
    return Case({"job_id": claim.job_id, "cursor": "0"}, shows=lines)


def job_behind_a_group(profile: Profile) -> Case:
    group = _make_name()
    _claim(profile, group=group)
    [job_id] = profile.create([_make_job(profile, group=group)])
    return Case({"job_id": job_id}, shows=["group_full"])


# Many jobs: a quarter of the profile's size, in all its projects


def _make_many(profile: Profile, **options: Any) -> list[dict[str, Any]]:
    return list(profile.inputs.make_jobs(profile.size // 4, kind=KIND, **options))


def _expect_all(profile: Profile, status: str, **extras: Any) -> Case:
    return Case(extras={"kind": KIND, **extras}, is_done=lambda: _count(profile, KIND, status) == profile.size // 4)


def new_jobs(profile: Profile) -> Case:
    return _expect_all(profile, "queued", jobs=_make_many(profile))


def jobs_to_run(profile: Profile) -> Case:
    profile.create(_make_many(profile))
    return _expect_all(profile, "completed")


def groups_to_run(profile: Profile) -> Case:
    profile.create(job | {"group": f"customer-{n % 10}"} for n, job in enumerate(_make_many(profile)))
    return _expect_all(profile, "completed")


def delayed_jobs_to_run(profile: Profile) -> Case:
    profile.create(_make_many(profile, delay_seconds=0.2))
    time.sleep(0.2)
    return _expect_all(profile, "completed")


def graph_to_run(profile: Profile) -> Case:
    """Five layers of jobs, each of which waits for three jobs of the layer before."""
    jobs = _make_many(profile, project=profile.project)
    layer = profile.create(jobs[::5])
    for start in range(1, 5):
        layer = profile.create([job | {"after": profile.inputs.random.sample(layer, 3)} for job in jobs[start::5]])
    return _expect_all(profile, "completed")


def jobs_to_retry(profile: Profile) -> Case:
    profile.finish(len(profile.create(_make_many(profile))), kind=KIND, failing=1)
    return _expect_all(profile, "queued")


def jobs_to_cancel(profile: Profile) -> Case:
    profile.create(_make_many(profile))
    return _expect_all(profile, "failed")


def _claim_many(profile: Profile) -> list[JobClaimResult]:
    count = len(profile.create(_make_many(profile)))
    claims: list[JobClaimResult] = []
    for start in range(0, count, 500):
        claims += profile.client.claim_many(min(500, count - start), kind=KIND)
    return claims


def claims_to_release(profile: Profile) -> Case:
    _claim_many(profile)
    return _expect_all(profile, "queued")


def claims_to_list(profile: Profile) -> Case:
    return Case(extras={"kind": KIND}, shows=[claim.job_id for claim in _claim_many(profile)])


def backoffs_to_end(profile: Profile) -> Case:
    profile.client.finish_many(JobOutcome(claim, "released", delay_seconds=HOUR) for claim in _claim_many(profile))
    return _expect_all(profile, "queued")


def jobs_to_run_now(profile: Profile) -> Case:
    profile.create(_make_many(profile, delay_seconds=HOUR))
    return _expect_all(profile, "queued")


# Listings


def newest_jobs(profile: Profile) -> Case:
    return Case({"limit": PAGE}, shows=profile.create(profile.inputs.make_jobs(PAGE)))


def jobs_of_a_rare_kind(profile: Profile) -> Case:
    # A listing also reads the up to 100 jobs that are newer than the index. A full chunk leaves none, at either size.
    profile.create(profile.inputs.make_jobs(100))
    return Case({"kind": RARE_KIND}, shows=profile.oldest_jobs)


def newest_failures(profile: Profile) -> Case:
    kind = _make_name()
    job_ids = profile.create(profile.inputs.make_jobs(10, kind=kind))
    profile.finish(len(job_ids), kind=kind, failing=1)
    return Case({"status": "failed", "limit": PAGE}, shows=job_ids)


def oldest_payload(profile: Profile) -> Case:
    return Case(extras={"text": RARE_TEXT}, shows=profile.oldest_jobs)


def all_jobs(profile: Profile) -> Case:
    """The oldest jobs and a new one, which mark both ends of the profile."""
    return Case(shows=[*profile.oldest_jobs, *profile.create([_make_job(profile)])])


def counts(profile: Profile) -> Case:
    profile.queue.ops.pause("kind", RARE_KIND)  # so that even the overview names it
    return Case(shows=[RARE_KIND])


def metrics(_profile: Profile) -> Case:
    time.sleep(CACHE_SECONDS)  # so that the server has to count
    return Case(shows=["shampoo_up 1.0"])


def causes(_profile: Profile) -> Case:
    return Case(shows=["TimeoutError", "KeyError", "ValueError", "HTTPError"])


def workers(profile: Profile) -> Case:
    holders = [f"host-{number}/4711" for number in range(profile.size // 100)]
    for holder in holders:
        _, kind = profile.inputs.random.choice(profile.inputs.queues)
        client = profile.queue.client(holder=holder)
        client.execute(send_heartbeat(client.caller, holder, [kind], 8, 0))
    return Case(shows=holders)


# Lanes


def _create_lane(profile: Profile) -> str:
    return profile.client.lane_create(quorum_id=profile.quorums[0]).lane_id


def new_lane(profile: Profile) -> Case:
    branch = _make_name()
    arguments = {"quorum_id": profile.quorums[0], "branch": branch}
    return Case(arguments, is_done=lambda: profile.queue.ops.lanes(limit=1).entries[0]["branch"] == branch)


def newest_lane(profile: Profile) -> Case:
    return Case(shows=[_create_lane(profile)])


def lane_to_start(profile: Profile) -> Case:
    lane_id = _create_lane(profile)
    arguments = {"lane_id": lane_id, "state": "in_progress"}
    return Case(arguments, is_done=lambda: profile.client.lane(lane_id).state == "in_progress")


def lane_to_approve(profile: Profile) -> Case:
    lane_id = _create_lane(profile)
    profile.client.lane_review(lane_id=lane_id, decision="submit")
    arguments = {"lane_id": lane_id, "decision": "approve"}
    return Case(arguments, is_done=lambda: profile.client.lane(lane_id).review_state == "approved")


def lane_to_merge(profile: Profile) -> Case:
    approval = lane_to_approve(profile).arguments
    lane_id = approval["lane_id"]
    profile.client.lane_review(**approval)
    profile.client.lane_set_state(lane_id=lane_id, state="in_progress")
    profile.client.lane_set_state(lane_id=lane_id, state="done")
    arguments = {"lane_id": lane_id, "outcome": "merged", "result_commit": "c0ffee1"}
    return Case(arguments, is_done=lambda: profile.client.lane(lane_id).merge_state == "merged")


def lane_with_notes(profile: Profile) -> Case:
    branch = _make_name()
    lane_id = profile.client.lane_create(quorum_id=profile.quorums[0], branch=branch).lane_id
    profile.create(profile.inputs.make_jobs(10, project=profile.project, lane_id=lane_id))
    for _ in range(10):
        profile.client.lane_note(lane_id=lane_id, text=profile.inputs.make_text())
    return Case({"lane_id": lane_id}, shows=[branch])


# Batches


def new_batch(profile: Profile) -> Case:
    lines = [job["payload"] for job in _make_many(profile)]
    path = profile.directory / "lines.txt"
    path.write_text("\n".join(lines), "utf-8")
    return _expect_all(profile, "queued", name=_make_name(), project=profile.project, lines=lines, path=path)


def _load_batch(profile: Profile) -> tuple[str, list[str]]:
    batch_id = profile.client.batch_create(_make_name(), project=profile.project).batch_id
    job_ids = profile.create(_make_many(profile, project=profile.project, batch_id=batch_id))
    profile.client.batch_close(batch_id)
    return batch_id, job_ids


def running_batch(profile: Profile) -> Case:
    batch_id, job_ids = _load_batch(profile)
    profile.finish(len(job_ids) // 2, kind=KIND, failing=0.1)
    return Case({"batch_id": batch_id}, shows=[profile.client.batch(batch_id).name, "running"])


def completed_batch(profile: Profile) -> Case:
    batch_id, job_ids = _load_batch(profile)
    profile.finish(len(job_ids), kind=KIND)
    return Case({"batch_id": batch_id}, shows=[job_ids[0], job_ids[-1], "text"])


def page_of_results(profile: Profile) -> Case:
    batch_id, job_ids = _load_batch(profile)
    profile.finish(len(job_ids), kind=KIND)
    return Case({"batch_id": batch_id}, shows=[job_ids[0], "text"])


def results_to_print(profile: Profile) -> Case:
    return Case(completed_batch(profile).arguments, shows=["text"])


def page_of_partial_results(profile: Profile) -> Case:
    batch_id, job_ids = _load_batch(profile)
    profile.finish(len(job_ids) // 2, kind=KIND)
    return Case({"batch_id": batch_id, "partial": True}, shows=[job_ids[0], "text"])


def job_with_batches(profile: Profile) -> Case:
    claim = _claim(profile, project=profile.project)
    for number in range(max(1, profile.size // 40)):
        batch = profile.client.batch_create(f"part {number}", from_job=claim.job_id, fence=claim.fence)
    return Case({"job_id": claim.job_id}, shows=[batch.batch_id])


def _fill_own_batch(profile: Profile) -> tuple[dict[str, Any], str]:
    """Return a claim as the tools take it, and the ID of the open batch that it has filled."""
    client = profile.client
    claim = _claim(profile, project=profile.project)
    fill = client.execute(open_fill(client.caller, "pages", None, claim.job_id, claim.fence or 0))
    lines = enumerate(job["payload"] for job in _make_many(profile))
    client.execute(fill_lines(client.caller, fill, {"kind": KIND}, lines, lambda _count: None))
    return {"from_job": claim.job_id, "fence": claim.fence}, fill.batch_id


def own_batch_to_open(profile: Profile) -> Case:
    claim, batch_id = _fill_own_batch(profile)
    return Case({"name": "pages", **claim}, shows=[batch_id])


def job_for_own_batch(profile: Profile) -> Case:
    claim, batch_id = _fill_own_batch(profile)
    return Case(
        {"kind": KIND, "batch_id": batch_id, "key": "last", **claim},
        is_done=lambda: profile.client.batch(batch_id).total == profile.size // 4 + 1,
    )


def own_batch_to_close(profile: Profile) -> Case:
    claim, batch_id = _fill_own_batch(profile)
    return Case({"batch_id": batch_id, **claim}, shows=["running"])


def own_batch_to_show(profile: Profile) -> Case:
    claim, batch_id = _fill_own_batch(profile)
    return Case({"batch_id": batch_id}, shows=[claim["from_job"]])


def batch_to_retry(profile: Profile) -> Case:
    batch_id, job_ids = _load_batch(profile)
    profile.finish(len(job_ids), kind=KIND, failing=1)
    return _expect_all(profile, "queued", batch_id=batch_id)


def batch_to_cancel(profile: Profile) -> Case:
    return _expect_all(profile, "failed", batch_id=_load_batch(profile)[0])


def newest_batch(profile: Profile) -> Case:
    return Case(shows=[profile.client.batch_create(_make_name(), project=profile.project).batch_id])


# Schedules and principals


def new_schedule(profile: Profile) -> Case:
    name = uuid.uuid4().hex
    values = {"name": name, "cron": RARE_CRON, "kind": KIND, "project": profile.project}
    return Case(values, is_done=lambda: name in [each["name"] for each in profile.client.schedules()])


def first_schedule(profile: Profile, *, paused: bool = False) -> Case:
    """The schedule that the dashboard lists first. The call must pause it or, with `paused`, resume it."""
    schedule = profile.client.schedules()[0]
    values = {"name": schedule["name"], "project": schedule["project"]}
    prepare = profile.client.pause_schedule if paused else profile.client.resume_schedule
    prepare(schedule["name"], project=schedule["project"])
    return Case(values, is_done=lambda: (profile.client.schedules()[0]["status"] == "paused") != paused)


def paused_schedule(profile: Profile) -> Case:
    return first_schedule(profile, paused=True)


def schedule_to_run(profile: Profile) -> Case:
    name = uuid.uuid4().hex
    profile.client.add_schedule(name, RARE_CRON, project=profile.project)
    return Case({"name": name, "project": profile.project}, is_done=lambda: _count(profile, name, "queued") == 1)


def all_schedules(profile: Profile) -> Case:
    return Case(shows=profile.schedules)


def new_grant(profile: Profile) -> Case:
    principal, project = profile.principals[0], _make_name()
    values = {"principal": principal, "project": project}
    return Case(values, is_done=lambda: project in profile.queue.client(principal).grants())


def first_principals(profile: Profile) -> Case:
    return Case(shows=profile.principals[:10])


# Maintenance


def sound_profile(profile: Profile) -> Case:
    """A check finds nothing here, so its work shows only in a command for each job."""

    def count_commands() -> int:
        return int(profile.queue.execute(read_info("stats"))["total_commands_processed"])

    before = count_commands()
    return Case(is_done=lambda: count_commands() - before > profile.size)


def jobs_to_prune(profile: Profile) -> Case:
    """A step of 100 jobs costs more for each queue that it touches, so they are in 100 queues at both sizes."""
    jobs = enumerate(profile.inputs.make_jobs(profile.size, project=""))
    profile.queue.registry.ensure_principal("pruned", conductor=True, grants=[""])
    client = profile.queue.client("pruned")  # sees only the new jobs
    client.create_many(job | {"kind": f"{KIND}-{n % 100}"} for n, job in jobs)
    while claims := client.claim_many(500):
        client.finish_many(JobOutcome(claim, "completed") for claim in claims)
    profile.queue.ops.change_setting("keep_jobs", 10)
    return Case(is_done=lambda: profile.queue.ops.status().jobs["completed"] <= 10)


# Plans


def _count_tasks(profile: Profile) -> int:
    return min(MAX_TASKS, math.ceil(profile.size / 200))


def running_plan(profile: Profile) -> Case:
    name, job_ids = uuid.uuid4().hex, []
    for number in range(_count_tasks(profile)):
        lane_id = profile.client.lane_create(quorum_id=profile.quorums[0], branch=f"lanes/{name}/task-{number}").lane_id
        job_ids += profile.create([_make_job(profile, lane_id=lane_id)])
        profile.client.lane_note(lane_id=lane_id, key="status:1", text=Status("code", job_id=job_ids[-1]).encode())
    return Case(extras={"name": name, "quorum_id": profile.quorums[0]}, shows=job_ids)


def plan_file(profile: Profile) -> Case:
    """Each task comes after the three before it."""
    names = [f"task-{number}" for number in range(_count_tasks(profile))]
    lines = ['repo = "https://git.example/shop.git"']
    for number, name in enumerate(names):
        prompt = json.dumps(profile.inputs.make_text(), ensure_ascii=False)
        lines += [f"[tasks.{name}]", f"prompt = {prompt}", f"after = {json.dumps(names[max(0, number - 3) : number])}"]
    path = profile.directory / "plan.toml"
    path.write_text("\n".join(lines), "utf-8")
    return Case(extras={"path": path}, shows=names)
