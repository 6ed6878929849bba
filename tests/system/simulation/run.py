"""One run: set up a profile, play a scenario until every job has ended, then watch the idle fleet."""

import itertools
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

from shampoo_queue.contract import JobCreateResult
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs import claims
from shampoo_queue.operations.jobs.bulk import worker_finish_and_claim
from shampoo_queue.operations.jobs.outcomes import JobOutcome
from tests.support import audit
from tests.support.queue import Engine, Queue
from tests.support.retention import prune_jobs, set_retention
from tests.system.simulation import ahead, resuming, retention
from tests.system.simulation.driver import Driver
from tests.system.simulation.fairness import Fairness
from tests.system.simulation.ledger import Ledger
from tests.system.simulation.loop import Loop, Process, Wait
from tests.system.simulation.network import Link
from tests.system.simulation.pipelines import Pipelines
from tests.system.simulation.poller import poll
from tests.system.simulation.progress import check_progress
from tests.system.simulation.records import Batch, Job, Violation, Worker
from tests.system.simulation.scenario import ACTIVE_MS, Deployment, JobPlan, Scenario
from tests.system.simulation.server import Server
from tests.system.simulation.usage import Hold

CHECK_MS = 500
PRUNE_MS = 10_000  # stands in for the heartbeats, each of which runs a retention step
RETENTION_CHECK_MS = 2000
MAX_RUN_MS = 1_800_000
MAX_CALLS = 20_000  # ends a run that spins
SETTLE_MS = 46_000  # outlasts every incident, and the timer that the longest lease leaves behind
IDLE_MS = 24_000
MAX_IDLE_CALLS = 4  # of each worker in that time: one for each poll
# A job takes about 100 commands. Two bounded searches can add to that: timer_wakeups.lua reads a page of 16 timers, and
# reservations.lua checks up to 100 projects. The costliest seed below 7000 takes 171.
MAX_COMMANDS_PER_JOB = 200
FOREIGN = "foreign"  # a kind that no worker has, and a project that only some may claim from


@dataclass
class Report:
    """The result of a seed. ``violation`` is None if it has passed. ``in_batches`` counts jobs still stored."""

    seed: int
    violation: str | None
    trace: list[str]
    jobs: int
    deleted: int
    in_batches: int
    calls: int
    seconds: float

    def describe(self) -> str:
        rerun = f"python -m tests.system.simulation --first {self.seed} --seeds 1 --trace"
        return f"seed {self.seed} at {self.seconds:.1f} s: {self.violation}\n  to replay it: {rerun}"


def run_seed(url: str, scripts: Path, seed: int) -> Report:
    """Run a seed on a fresh profile, with the scripts that `server.copy_scripts` has made."""
    queue = Queue(Engine("embedded", url, stop=lambda: None))
    queue.use_scripts(scripts)
    violation = None
    with _seeded_ids_and_jitter(seed):
        simulation = Simulation(queue, Random(seed))
        try:
            simulation.run()
        except Exception as error:
            violation = str(error) if isinstance(error, Violation) else f"unexpected {error!r}"
        finally:
            simulation.server.close()
            queue.close()
    ledger = simulation.ledger
    deleted = sum(job.is_deleted for job in ledger.jobs.values())
    in_batches = sum(bool(job.plan.batch) for job in ledger.jobs.values() if not job.is_deleted)
    seconds = simulation.loop.now / 1000
    return Report(seed, violation, ledger.trace, len(ledger.jobs), deleted, in_batches, simulation.calls, seconds)


@contextmanager
def _seeded_ids_and_jitter(seed: int) -> Iterator[None]:
    """Make the IDs and the jitter of a run follow from its seed."""
    ids, jitter = Random(seed), Random(seed)

    def new_id() -> str:
        return str(uuid.UUID(bytes=ids.randbytes(16), version=4))

    with (
        patch("shampoo_queue.operations.jobs.creation.new_id", new_id),
        patch("shampoo_queue.operations.batches.new_id", new_id),
        patch("secrets.token_urlsafe", lambda _: ids.randbytes(6).hex()),  # for request IDs
        patch("shampoo_queue.operations.jobs.waiting.uniform", jitter.uniform),
        patch("shampoo_queue.worker.handlers.uniform", jitter.uniform),
        patch("shampoo_queue.worker.state.leases.uniform", jitter.uniform),
    ):
        yield


class Simulation:
    """Plays the producer, the operator and the supervisor that restarts workers."""

    def __init__(self, queue: Queue, random: Random) -> None:
        self.loop = Loop()
        self._scenario = Scenario(random)
        self.ledger = Ledger(self._scenario, self.loop, queue)
        self.ledger.on_claims = Fairness(self.ledger, self.loop).check_claims
        self.server = Server(queue, self.loop, self.ledger.observe, self.ledger.note_fault)
        self._queue = queue
        self._ops = queue.shampoo.ops
        self._producer = queue.shampoo.client("producer")
        self._random = random
        self._drivers: list[Driver] = []
        self._pipelines = Pipelines(queue, self.server, self.ledger, self.loop, random, self._create)
        self.ledger.on_sweep = self._pipelines.follow_cancellations
        self.ledger.on_start = self._pipelines.handler_started
        self._numbers = itertools.count()

    @property
    def calls(self) -> int:
        """The number of script calls that workers have made."""
        return sum(worker.calls for worker in self.ledger.workers.values())

    def run(self) -> None:
        """Raise `Violation` at the first check that fails."""
        scenario = self._scenario
        self.server.administer(self._set_up)
        for deployment in scenario.deployments:
            for _ in range(deployment.replicas):
                self.loop.call_later(self._random.randrange(3000), self._start_worker, deployment)
        for plan in scenario.batches:
            self._pipelines.open(plan)
        for at, plans in scenario.arrivals:
            self.loop.call_later(at, self._create, plans)
        for at, name in scenario.incidents:
            self.loop.call_later(at, self._cause, name)
        for at, principal, duration_ms in scenario.blocked_loops:
            self.loop.call_later(at, self._block_loop, principal, duration_ms)
        self.loop.spawn(self._prune())
        self._run_for(ACTIVE_MS)
        last_arrival = max([at for at, _ in scenario.arrivals] + [plan.cancels_at for plan in scenario.batches])
        while (unfinished := self._find_unfinished()) or self.loop.now < last_arrival:
            if self.loop.now > MAX_RUN_MS:
                raise Violation(f"{unfinished[0]} never ends")
            self._run_for(2000)
        self.ledger.check_poison_damage()
        self._check_commands()
        self._run_for(SETTLE_MS)
        retention.check_survivors(self.ledger, self.loop.now)
        self._pipelines.check(is_settled=True)
        self._check_idle_fleet()
        self._check_keys()

    def _set_up(self) -> None:
        """Configure the profile. This is the only place that does."""
        scenario = self._scenario
        set_retention(self._queue, **retention.LIMITS)
        self._queue.principal("producer", *scenario.projects, FOREIGN, conductor=True)
        for deployment in scenario.deployments:
            self._queue.principal(deployment.principal, *deployment.grants)
            self.ledger.log(_describe(deployment))
        for kind in scenario.kinds.values():
            self.ledger.log(str(kind))
            if kind.limit:
                self._ops.limit_kind(kind.name, kind.limit)
            if kind.rate:
                count, seconds = kind.rate
                self._ops.rate_limit_kind(kind.name, f"{count}/{seconds}s")

    def _run_for(self, duration_ms: int) -> None:
        for _ in range(duration_ms // CHECK_MS):
            self.loop.run_for(CHECK_MS)
            check_progress(self.ledger, self.loop.now)
            ahead.check_returned(self.ledger.jobs.values(), self.ledger.faulty_until, self.loop.now)
            if self.loop.now % RETENTION_CHECK_MS == 0:
                retention.check_deletions(self._queue, self.ledger, self.loop.now)
                retention.check_bounds(self._queue)
                self._pipelines.check(is_settled=False)
            if self.calls > MAX_CALLS:
                raise Violation(f"the fleet spins: it has made {self.calls} calls")

    def _prune(self) -> Process[None]:
        while True:
            yield Wait(PRUNE_MS)
            self.server.administer(prune_jobs, self._queue)
            self._pipelines.follow_cancellations()

    def _find_unfinished(self) -> list[Job]:
        return [job for job in self.ledger.jobs.values() if job.status(self.loop.now) == "queued"]

    # Workers and jobs

    def _start_worker(self, deployment: Deployment) -> None:
        worker = Worker(f"{deployment.principal}.{next(self._numbers)}", deployment, self.loop.now)
        self.ledger.workers[worker.name] = worker
        if deployment.principal.startswith("crowd"):
            self.server.commands[worker.name] = 0
        if deployment.is_plain:
            link = Link(self.server, self._random, 8, self.ledger.note_fault)
            self.loop.spawn(poll(worker, self.loop, link, self.ledger, self._random))
        else:
            self._drivers.append(Driver(worker, self.loop, self.server, self.ledger, self._random, self._restart))

    def _restart(self, driver: Driver) -> None:
        self._drivers.remove(driver)
        self.loop.call_later(self._random.randrange(100, 8000), self._start_worker, driver.worker.deployment)

    def _create(self, plans: list[JobPlan]) -> list[Job]:
        parents = [self._choose_parent(plan) for plan in plans]
        arguments = list(map(_to_arguments, plans, parents, strict=True))
        for plan, each in zip(plans, arguments, strict=True):
            if plan.batch:
                each["batch_id"] = self._pipelines.batches[plan.batch].id
        results = self.server.administer(self._producer.create_many, arguments)
        for plan, parent, result in zip(plans, parents, results, strict=True):
            assert isinstance(result, JobCreateResult), result
            if result.job_id in self.ledger.jobs:  # its filler has run again
                continue
            job = Job(result.job_id, len(self.ledger.jobs), plan, self.loop.now + plan.delay_ms, parent)
            job.created_at = self.loop.now
            if plan.ttl_ms:
                job.start_by = job.due_at + plan.ttl_ms
            if plan.batch:
                self._pipelines.batches[plan.batch].jobs.append(job)
            self.ledger.jobs[job.id] = job
            self.ledger.log(f"create job {job.number}, {job.id}, after {parent}: {plan}")
            if plan.message_ms is not None:
                self.loop.call_later(plan.message_ms, self._send_message, job)
            if plan.cancel_ms is not None:
                self.loop.spawn(self._pipelines.cancel_and_retry(job, plan.cancel_ms))
        return [self.ledger.jobs[result.job_id] for result in results]

    def _send_message(self, job: Job) -> None:
        if job.status(self.loop.now) == "queued":
            self.ledger.log(f"send a message to {job}")
            self.server.administer(self._producer.send, job.id, resuming.MESSAGE)
            self.ledger.sent_message(job)

    def _choose_parent(self, plan: JobPlan) -> Job | Batch | None:
        """A follow-up is never a parent, because a job could then wait for its own batch."""
        if plan.follows:
            return self._pipelines.batches[plan.follows]
        if not plan.has_parent:
            return None
        unfinished = self._find_unfinished()
        candidates = [job for job in unfinished if job.plan.project == plan.project and not job.plan.follows]
        return self._random.choice(candidates) if candidates else None

    # Incidents

    def _cause(self, incident: str) -> None:
        incident, _, principal = incident.partition(" of ")
        drivers = [driver for driver in self._drivers if principal in ("", driver.worker.deployment.principal)]
        if not drivers:
            return
        random = self._random
        driver = random.choice(drivers)
        self.ledger.log(f"incident: {incident}, near {driver.worker.name}")
        match incident:
            case "lost wake-up":
                self.server.wakeups_to_lose += random.randint(1, 3)
            case "lost request" | "lost reply":
                driver.link.losses += [incident] * random.randint(1, 2)
            case "hung wait":
                driver.hang_wait(random.randrange(5000, 20_000))
            case "crash":
                driver.crash()
            case "freeze":
                driver.freeze_if_idle(random.randrange(2000, 20_000))
            case "stop":
                driver.stop()
            case "race":
                self.loop.spawn(self._race(driver.worker.deployment))
            case "cancel":
                self._cancel()
            case "pause":
                kind = random.choice(list(self._scenario.kinds))
                self.loop.spawn(self._pause(kind, self._ops.pause, self._ops.resume, "kind"))
            case "pause project":
                project = random.choice(self._scenario.projects)
                self.loop.spawn(self._pause(project, self._ops.pause, self._ops.resume, "project"))

    def _block_loop(self, principal: str, duration_ms: int) -> None:
        drivers = [driver for driver in self._drivers if driver.worker.deployment.principal == principal]
        if drivers:
            drivers[0].block_loop(duration_ms)

    def _race(self, deployment: Deployment) -> Process[None]:
        """Claim a job with the plain tool, just as workers are woken for the next arrival."""
        random = self._random
        next_arrival = min((at for at, _ in self._scenario.arrivals if at > self.loop.now), default=self.loop.now)
        yield Wait(next_arrival - self.loop.now)
        link = Link(self.server, random, 2, self.ledger.note_fault)
        caller = Caller(deployment.principal, "racer")
        kind = random.choice([None, random.choice(list(deployment.handlers))])
        claim = yield from link.execute(claims.job_claim(caller, kind=kind, lease_seconds=5))
        if claim and random.random() < 0.8:
            yield Wait(random.randrange(1000))
            outcome = random.choice([JobOutcome(claim, "completed"), JobOutcome(claim, "released")])
            yield from link.execute(worker_finish_and_claim(caller, [outcome], None))
            yield from link.execute(
                worker_finish_and_claim(caller, [JobOutcome(claim, "stopped")], None)
            )  # in case it was cancelled

    def _cancel(self) -> None:
        unfinished = self._find_unfinished()
        running = [job for job in unfinished if job.claims and job.claims[-1].lease.end > self.loop.now]
        if not unfinished:
            return
        job = self._random.choice(running or unfinished)
        self.ledger.log(f"cancel {job}")
        self.server.administer(self._ops.cancel, job.id, "not needed")
        self.ledger.cancelled(job)
        self._pipelines.follow_cancellations()

    def _pause(self, name: str, pause: Callable[..., Any], resume: Callable[..., Any], *target: str) -> Process[None]:
        usage = self.ledger.usage(f"pause of {name}")
        if usage.count(self.loop.now):
            return
        hold = Hold(self.loop.now)
        usage.add(hold)
        self.ledger.log(f"pause {name}")
        self.server.administer(pause, *target, name)
        yield Wait(self._random.randrange(500, 10_000))
        hold.release(self.loop.now)
        self.ledger.log(f"resume {name}")
        self.server.administer(resume, *target, name)

    # The end

    def _check_commands(self) -> None:
        """A job's cost must not grow with the number of waiting projects. Retention is included."""
        commands = sum(self.server.commands.values())
        jobs = sum(claim.holder in self.server.commands for job in self.ledger.jobs.values() for claim in job.claims)
        self.ledger.log(f"{commands} commands for {jobs} jobs of the crowd")
        if commands > MAX_COMMANDS_PER_JOB * jobs:
            raise Violation(f"among hundreds of projects, {jobs} jobs have taken {commands} commands")

    def _check_idle_fleet(self) -> None:
        """Count the calls while all that is queued or becomes due is paused, or for others."""
        scenario = self._scenario
        self.server.wakeups_to_lose = 0
        for driver in self._drivers:
            driver.link.losses.clear()
        paused, *other_kinds = scenario.kinds
        queues = [(scenario.projects[0], paused), (scenario.projects[-1], FOREIGN)]
        for kind in other_kinds[:3]:
            if not any(deployment.covers(FOREIGN, kind) for deployment in scenario.deployments):
                queues.append((FOREIGN, kind))
        plans = [JobPlan(project, kind, delay_ms=at) for project, kind in queues for at in range(0, IDLE_MS, 3000)]
        for plan in plans:
            plan.delay_ms += self._random.randrange(3000) if plan.delay_ms else 0
        self.ledger.log(f"idle, with jobs in {queues}")
        self.server.administer(self._ops.pause, "kind", paused)
        self.server.administer(self._producer.create_many, [_to_arguments(plan, None) for plan in plans])
        self.loop.run_for(3000)
        calls_before = {driver.worker: driver.worker.calls for driver in self._drivers}
        self.loop.run_for(IDLE_MS)
        for worker, before in calls_before.items():
            if worker.calls - before > MAX_IDLE_CALLS:
                raise Violation(f"{worker.name} is idle, but has made {worker.calls - before} calls in {IDLE_MS} ms")

    def _check_keys(self) -> None:
        retention.check_deletions(self._queue, self.ledger, self.loop.now)
        snapshot = self._queue.snapshot()
        problems = audit.problems(self._queue.profile, snapshot)
        if problems:
            raise Violation(f"the key audit has found: {problems[0]}")
        for job in self.ledger.jobs.values():
            if job.is_deleted:
                continue
            _, fields, _ = snapshot[self._queue.key("job", job.id)]
            status = job.status(self.loop.now)
            if status != "exhausted" and fields["state"] != status:
                raise Violation(f"{job} should be {status}, but is {fields['state']}")


def _describe(deployment: Deployment) -> str:
    handlers = [
        (each.kind, each.runs_in, each.concurrency, each.lease_seconds) for each in deployment.handlers.values()
    ]
    return str(vars(deployment) | {"handlers": handlers})


def _to_arguments(plan: JobPlan, parent: Job | Batch | None) -> dict[str, Any]:
    """Return the arguments of `enqueue`. Defaults are left out, because plain jobs take a path of their own."""
    arguments: dict[str, Any] = {"project": plan.project, "kind": plan.kind}
    if plan.priority:
        arguments["priority"] = plan.priority
    if plan.delay_ms:
        arguments["delay_seconds"] = (plan.delay_ms - 0.5) / 1000  # it is rounded up
    if plan.ttl_ms:
        arguments["ttl_seconds"] = (plan.ttl_ms - 0.5) / 1000
    if plan.max_attempts != 5:
        arguments["max_attempts"] = plan.max_attempts
    if plan.group:
        arguments |= {"group": plan.group, "group_limit": plan.group_limit}
    if parent:
        arguments["after_any" if plan.accepts_failure else "after"] = [parent.id]
    return arguments
