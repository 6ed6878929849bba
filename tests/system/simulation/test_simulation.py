"""Run a few seeds, and show that they replay and that the checks catch bugs. `make simulate` runs many more."""

import json
from functools import partial
from operator import add
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from tests.support.queue import Engine
from tests.system.simulation.__main__ import main
from tests.system.simulation.run import run_seed
from tests.system.simulation.scenario import Scenario
from tests.system.simulation.server import copy_scripts

MAX_SEEDS = 200  # in which a planted fault must be found
SEEDS_THAT_FOUND_BUGS = (105, 154, 1270, 1410, 1633, 56, 1846, 516)
SEEDS_THAT_CORRECTED_CHECKS = (
    *(2215, 5546, 6109, 6322, 6657, 2347, 5896, 9627),
    *(286, 586, 1813, 10414, 599, 354, 540, 11772),
)
OTHER_SEEDS = [seed for seed in range(200) if seed not in SEEDS_THAT_FOUND_BUGS]

integration = partial(pytest.param, marks=pytest.mark.integration)


def overstate_free_slots(**fields: Any) -> ClaimSpec:
    """Build a claim spec that counts the jobs to claim ahead as free slots."""
    spec = ClaimSpec(**fields)
    if spec.ahead and spec.free:
        spec.count = min(100, spec.count + sum(spec.ahead))
        spec.free = tuple(map(add, spec.free, spec.ahead, strict=False))
    return spec


class Fault(NamedTuple):
    """A bug, and part of the message that must report it.

    ``target`` is a Lua file, in which ``old`` becomes ``new``, or a Python name, which gets the value ``new``.
    The search starts at ``seed``, which finds the bug at once unless the scenarios or the scripts have changed.
    """

    message: str
    seed: int
    target: str
    old: str
    new: object


STATE = "shampoo_queue.worker.state"
UNLINK_NEWEST_JOB = "unlink(ctx, { { id = call('ZRANGE', ctx.prefix .. 'jobs', -1, -1)[1] }, unpack(jobs) })\n"
LIFT_DEADLINE = "  if start_by then call('HSET', key, 'start_by', '') end\n  if queue.wakeups > 0"
TRY_EACH_PROJECT = "local last = #projects\n  if true then return projects[first] and first end"
WAITS = "engine/lifecycle/waits.lua"
BATCH_COUNTS = "engine/lifecycle/batch_counts.lua"
RELEASE_EARLY = (
    "  Dependencies.parent_ended(ctx, batch.id, 'completed')\n  if pending > 0 or batch.refill_cursor then\n"
)
JOB_END = "    OnJobEnd.run(ctx, job, state)\n"
REQUEUE = "if job.after_any and state == 'completed' then Transitions.requeue(ctx, Records.read(ctx, job.id)) end\n"
FAULTS = {
    "no wake-up": Fault(
        "claimable for 1000 ms", 2, "engine/scheduling/idle_workers.lua", "IdleWorkers.notify(ctx, waiter, 'work')", ""
    ),
    "rare polls": Fault("health check", 1, f"{STATE}.polling.add_poll_jitter", "", lambda seconds: 2 * seconds),
    "eager polls": Fault("is idle, but", 0, f"{STATE}.polling.POLL_SECONDS", "", 2.0),
    "no project turns": Fault("served project", 41, "engine/claim/rotations.lua", "'XX', int(position)", "'NX', 1"),
    "no kind turns": Fault("served queue", 49, "engine/claim/kind_choice.lua", "and other == rotation", "and false"),
    "no reservations": Fault(
        "starves", 1651, "engine/scheduling/reservations.lua", "if Controls.is_paused", "if true or Controls.is_paused"
    ),
    "larger pool": Fault("exceeds the threads", 97, f"{STATE}.slots.DEFAULT_THREADS", "", 24),
    "higher limit": Fault(
        "exceeds the concurrency", 14, "engine/scheduling/controls.lua", "limit - run", "1 + limit - run"
    ),
    "higher rate": Fault(
        "exceeds the rate", 4, "engine/scheduling/rate_limits.lua", "period_ms), '+inf'", "period_ms / 2), '+inf'"
    ),
    "early group slot": Fault("exceeds the limit of group", 31, "engine/scheduling/groups.lua", " + stopping", ""),
    "late group slot": Fault("claimable for", 22, f"{STATE}.outcomes.Outcomes.confirm_stop", "", lambda *_: None),
    "first kind's lease": Fault("not that of its kind", 3, "engine/claim/claims.lua", "seconds[n]", "seconds[1]"),
    "no steps": Fault("after a step was due", 2, "lib/events.lua", "sub(number, -2) == '00'", "false"),
    "no held parents": Fault(
        "depends on it", 0, "engine/lifecycle/retention.lua", "Finished.is_needed(ctx, job, state)", "false"
    ),
    "early deletion": Fault(
        "although it is unfinished", 0, "engine/lifecycle/retention.lua", "  unlink(ctx, jobs)\n", UNLINK_NEWEST_JOB
    ),
    "no reservation for plain claims": Fault(
        "was passed over", 6, "jobs/finish_and_claim.lua", "    subscribe(ctx, spec)\n", ""
    ),
    "two suspects at once": Fault("second suspect", 2, f"{STATE}.slots.Slots._suspect_delay", "", lambda *_: 0),
    "one suspect for ever": Fault("refuses suspects", 39, f"{STATE}.slots.SUSPECT_SECONDS", "", 3600),
    "long deferrals": Fault("was deferred for", 2, "engine/claim/suspects.lua", "delay * 1000", "delay * 2000"),
    "retries ahead": Fault("ahead, although it has used", 43, "engine/claim/ahead.lua", "not fence and ", ""),
    "passing ahead": Fault("starves", 99, "engine/claim/ahead.lua", "chunk.steps = 0", "chunk.steps = chunk.steps - 9"),
    "ahead with a TTL": Fault("it has a TTL", 28, "engine/claim/ahead.lua", "not start_by and ", ""),
    "long waits": Fault("after waiting for", 73, f"{STATE}.machine.MAX_WAIT_SECONDS", "", 1.0),
    "large allowance": Fault("short runs", 5, f"{STATE}.claim_ahead.AHEAD_SECONDS", "", 0.2),
    "no refunds": Fault("claimable for", 21, "engine/lifecycle/transitions.lua", "    refund(job)\n", ""),
    "late retries": Fault("after its TTL", 27, "engine/claim/leases.lua", "  if queue.wakeups > 0", LIFT_DEADLINE),
    "claims for a blocked loop": Fault(
        "loop is blocked", 14, f"{STATE}.slots.Slots.set_loop_blocked", "", lambda *_: None
    ),
    "back of the queue": Fault(
        "lost its place", 28, "engine/lifecycle/transitions.lua", "elseif options.keep_place", "elseif false"
    ),
    "search of each project": Fault(
        "have taken", 31, "engine/scheduling/idle_workers.lua", "local last = #projects", TRY_EACH_PROJECT
    ),
    "search of all timers": Fault(
        "have taken", 6657, "engine/scheduling/timer_wakeups.lua", "PAGE_SIZE = 16", "PAGE_SIZE = 1000"
    ),
    "search of all rivals": Fault(
        "have taken", 6109, "engine/scheduling/reservations.lua", "MAX_RIVALS = 100", "MAX_RIVALS = 1000"
    ),
    "overstated slots": Fault("claimed for a free slot", 5, f"{STATE}.slots.ClaimSpec", "", overstate_free_slots),
    "joined twice": Fault("but its jobs are", 29, BATCH_COUNTS, "batch.total + #joined / 2", "batch.total + #joined"),
    "failure as completion": Fault(
        "but its jobs are", 29, BATCH_COUNTS, "'pending', 'failed')", "'pending', 'completed')"
    ),
    "wrong batch status": Fault(
        "should be running",
        29,
        BATCH_COUNTS,
        "pending > 0 or batch.refill_cursor then\n    return 'running'",
        "pending > 0 or batch.refill_cursor then return 'open'",
    ),
    "early follow-up": Fault(
        "was claimed although", 29, BATCH_COUNTS, "  if pending > 0 or batch.refill_cursor then\n", RELEASE_EARLY
    ),
    "follow-up twice": Fault(
        "was claimed although", 29, "engine/lifecycle/transitions.lua", JOB_END, JOB_END + REQUEUE
    ),
    "claim of a cancelled batch": Fault(
        "its batch is cancelled", 7, "engine/claim/leases.lua", "if cancelled and", "if false and"
    ),
    "retry beside its old run": Fault(
        "has not stopped", 15, "engine/lifecycle/transitions.lua", "due_at = stops_at, ", ""
    ),
    "early end of a stop": Fault(
        "have not stopped", 4, "engine/lifecycle/on_job_end.lua", "if stops_at then", "if false then"
    ),
    "no held results": Fault(
        "waits for its batch", 2, "engine/store/finished.lua", "= Finished.is_batch_read(ctx, batch)", "= false"
    ),
    "forgotten fill": Fault(
        "created twice",
        2,
        "engine/creation/filling.lua",
        "= call('HGET', Batches.fill_key(ctx, batch), key)",
        "= false",
    ),
    "lost step": Fault(
        "runs step", 26, "engine/store/values.lua", "'HSET', key, unpack(entries)", "'HSET', key, 'x', '1 1'"
    ),
    "no new attempts": Fault("is on attempt", 26, "jobs/job_save.lua", "Transitions.restart_attempts(ctx, job)", ""),
    "woken job at the back": Fault("lost its place", 69, WAITS, "Transitions.wake(", "Transitions.expedite("),
    "message wakes nobody": Fault("claimable for", 26, "manage/job_send.lua", "Waits.wake(ctx, job)", ""),
    "message during the run": Fault(
        "lost its place", 30, "engine/lifecycle/transitions.lua", "job.messaged == job.fence", "false"
    ),
    "batch wakes nobody": Fault("lost its place", 69, WAITS, "    Waits.wake(ctx, job)\n", ""),
    "batch outlives its cancelled job": Fault(
        "goes on although", 69, "engine/lifecycle/transitions.lua", "Dependencies.parent_cancelled(ctx, job.id)", ""
    ),
    "batch is not refilled": Fault(
        "stays cancelled", 69, "engine/lifecycle/batch_cancellation.lua", "{ refill_cursor = 0 }", "{}"
    ),
    "no follow-up": Fault("claimable for", 29, BATCH_COUNTS, "Dependencies.parent_ended(ctx, batch.id, status)", ""),
}


def plant(fault: Fault, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    scripts = copy_scripts(folder)
    if fault.old:
        text = (scripts / fault.target).read_text()
        assert text.count(fault.old) == 1
        (scripts / fault.target).write_text(text.replace(fault.old, str(fault.new)))
    else:
        monkeypatch.setattr(fault.target, fault.new)
    return scripts


@pytest.fixture(scope="module")
def scripts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return copy_scripts(tmp_path_factory.mktemp("simulation") / "lua")


@pytest.mark.parametrize(
    "seed",
    [
        SEEDS_THAT_FOUND_BUGS[0],
        *(pytest.param(seed, marks=pytest.mark.costly) for seed in SEEDS_THAT_FOUND_BUGS[1:]),
        *map(integration, [*SEEDS_THAT_CORRECTED_CHECKS, *OTHER_SEEDS]),
    ],
)
def test_seed_passes(engine: Engine, scripts: Path, seed: int) -> None:
    report = run_seed(engine.url, scripts, seed)
    assert report.violation is None, report.describe()
    assert report.deleted > (report.jobs - report.in_batches) / 2


@pytest.mark.integration
def test_seeds_reach_waiting_jobs_and_each_fate_of_two_calls(engine: Engine, scripts: Path) -> None:
    fates = ("is lost", "is late", "is answered first")
    missing = {f"beside another call, a {call} {fate}" for call in ("claim", "report") for fate in fates}
    missing |= {"is claimed ahead", "goes back unstarted"}
    for seed in range(MAX_SEEDS):
        if missing and "short0" in Scenario(Random(seed)).kinds:
            trace = run_seed(engine.url, scripts, seed).trace
            missing = {text for text in missing if not any(line.endswith(text) for line in trace)}
    assert not missing


@pytest.mark.integration
def test_seed_replays_exactly(engine: Engine, scripts: Path, capsys: pytest.CaptureFixture[str]) -> None:
    report = run_seed(engine.url, scripts, 10)
    assert main(["--first", "10", "--seeds", "1", "--trace"]) == 0  # in another process, on another server
    output = capsys.readouterr()
    assert output.err.splitlines() == report.trace
    assert json.loads(output.out)["calls"] == report.calls > 100


@pytest.mark.parametrize("name", [name if name == "no wake-up" else integration(name) for name in FAULTS])
def test_planted_fault_is_caught(engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    fault = FAULTS[name]
    scripts = plant(fault, tmp_path / "lua", monkeypatch)
    reports = (run_seed(engine.url, scripts, seed) for seed in range(fault.seed, fault.seed + MAX_SEEDS))
    report = next((report for report in reports if fault.message in (report.violation or "")), None)
    assert report is not None
    assert f"--first {report.seed} --seeds 1" in report.describe()
