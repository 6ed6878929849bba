"""What a seed stands for: the fleet, the limits, the jobs and the incidents."""

from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

from shampoo_queue.worker.handlers import Handler

ACTIVE_MS = 40_000  # most jobs arrive, and all incidents happen, during this time
PLAIN_POLL_MS = 1200  # the longest pause of a loop that calls `job_claim`
PLAIN_LEASE_SECONDS = 30
FILL_STEPS = 5
FAULTS = ("lost wake-up", "hung wait", "lost request", "lost reply", "crash", "freeze")
ROUTINE_INCIDENTS = ("race", "cancel", "stop", "pause", "pause project")


@dataclass
class Kind:
    """A kind of job. ``rate`` is a number of claims and a period in seconds."""

    name: str
    attempts: int
    time_limit: float | None
    limit: int | None = None
    rate: tuple[int, int] | None = None


@dataclass
class Deployment:
    """The configuration of a worker, shared by its replicas and restarts."""

    principal: str
    grants: list[str]
    projects: tuple[str, ...] | None
    handlers: dict[str, Handler]
    concurrency: int | None
    is_remote: bool  # like a worker over HTTP: it is slower to reach
    replicas: int
    is_plain: bool = False  # a loop that calls `job_claim`, not a worker
    claims_ahead: bool = True
    has_bad_link: bool = False  # whether one of two calls in flight is often lost or late

    def covers(self, project: str, kind: str) -> bool:
        """Return whether the worker may run the jobs of a queue."""
        is_granted = "*" in self.grants or project in self.grants
        return kind in self.handlers and is_granted and (self.projects is None or project in self.projects)


@dataclass(frozen=True)
class BatchPlan:
    """A batch, which is open from the start of the run until ``closes_at``, unless a job fills it.

    It is cancelled at ``cancels_at``, and one of its jobs is retried at ``retries_at``, or all if it ``is_undone``.
    """

    name: str
    project: str
    closes_at: int = 0
    cancels_at: int = 0
    retries_at: int = 0
    is_undone: bool = False


@dataclass
class JobPlan:
    """A job, and what its handler does.

    Attributes:
        is_killed_twice: Whether its worker is killed soon after each start, until the job is a suspect.
        partner: A job that must have started as a suspect, or ended, before this one's handler returns.
        actions: Those of its first starts. After them it completes.
        steps: How many steps it runs before it waits for a message. Most jobs do neither.
        message_ms: How long after its creation that message is sent, if ever.
        waits: Whether it waits for the batch that it fills.
        cancel_ms: How long after its creation it is cancelled, if ever. It is then retried.
    """

    project: str
    kind: str
    duration_ms: int = 10
    priority: int = 0
    delay_ms: int = 0
    ttl_ms: int = 0
    max_attempts: int = 5
    group: str | None = None
    group_limit: int = 1
    has_parent: bool = False
    accepts_failure: bool = False  # whether its parent is in `after_any`
    batch: BatchPlan | None = None
    follows: BatchPlan | None = None  # the batch that is its parent
    fills: BatchPlan | None = None
    children: list[JobPlan] = field(default_factory=list, repr=False)  # the jobs that it creates while it fills
    is_poison: bool = False
    is_killed_twice: bool = False
    partner: JobPlan | None = field(default=None, repr=False, compare=False)
    actions: list[str] = field(default_factory=list)
    steps: int = 0
    message_ms: int | None = None
    waits: bool = False
    cancel_ms: int | None = None


class Scenario:
    """A random scenario. Each feature is absent from many, so that it does not hide the bugs of another.

    Attributes:
        arrivals: Lists of jobs, each after the time at which it is created.
        incidents: Names from `FAULTS` and `ROUTINE_INCIDENTS`, each after its time. One that ends in "of short"
            strikes a worker of that principal.
        blocked_loops: When the event loop of a principal's first worker is blocked, and for how long.
    """

    def __init__(self, random: Random) -> None:
        self._random = random
        self.has_backlog = self._chance(0.4)
        self._has_long_leases = self._chance(0.5)
        self.projects = [f"p{n}" for n in range(random.choice([1, 2, 3, 3, 5, 24]))]
        self.kinds = {f"k{n}": self._draw_kind(f"k{n}") for n in range(random.choice([1, 2, 2, 3, 5, 12, 40]))}
        layout = random.choice(["mixed", "mixed", "mixed", "by project", "by kind"])
        if self._chance(0.8 if layout == "by project" else 0.4):
            self._add_limits()
        self.deployments = self._draw_deployments(layout)
        self.arrivals = self._draw_arrivals()
        if layout != "mixed" and self._chance(0.5):
            self._occupy_workers()
        self.incidents = self._draw_incidents()
        self._add_ttls()
        self._add_long_retries()
        if self._chance(0.2):
            self._add_suspects()
        if self._chance(0.2):
            self._add_plain_claimers()
        if self._chance(0.04):
            self._add_crowd()
        self._add_short_jobs()
        self._add_single_slot()
        self.blocked_loops = self._draw_blocked_loops()
        self.batches = self._draw_batches()
        self._add_pipelines()
        self._add_resuming_jobs()
        self._add_waiting_jobs()

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _some(self, names: list[str]) -> list[str]:
        return self._random.sample(names, self._random.randint(1, len(names)))

    def _all_or_some(self, names: list[str]) -> list[str]:
        return names if self._chance(0.6) else self._some(names)

    def _draw_kind(self, name: str) -> Kind:
        attempts = self._random.choice([1, 2, 5, 100, 100])
        return Kind(name, attempts, time_limit=self._random.choice([None, None, None, 2.0]))

    def _add_limits(self) -> None:
        for name in self._some(list(self.kinds)[:4]):
            if self._chance(0.7):
                self.kinds[name].limit = self._random.randint(1, 3)
            if self._chance(0.4):
                self.kinds[name].rate = self._random.choice([(2, 1), (5, 2), (10, 5)])

    def _draw_deployments(self, layout: str) -> list[Deployment]:
        """Workers that have a project or a kind to themselves can only take turns if the server makes them."""
        kinds = list(self.kinds)
        if layout == "by project":
            duties = [([project], kinds) for project in self.projects[:4]]
        elif layout == "by kind":
            duties = [(self.projects, [kind]) for kind in kinds[:4]]
        else:
            count = self._random.choice([1, 1, 2, 2, 3])
            duties = [(self._all_or_some(self.projects), self._all_or_some(kinds)) for _ in range(count)]
        return [self._draw_deployment(f"w{n}", *duty) for n, duty in enumerate(duties)]

    def _draw_deployment(self, principal: str, projects: list[str], kinds: list[str]) -> Deployment:
        random = self._random
        unused = [f"unused{n}" for n in range(40)]
        grants = random.choice([["*"], self.projects, projects, projects + unused])
        is_limited_by_grants = "*" not in grants and grants != self.projects
        names_projects = self._chance(0.2) or not (is_limited_by_grants or projects == self.projects)
        return Deployment(
            principal,
            grants,
            tuple(projects) if names_projects else None,
            handlers={kind: self._draw_handler(self.kinds[kind]) for kind in kinds},
            concurrency=random.choice([None, 1, 1, 2, 4] if self.has_backlog else [None, None, 1, 3, 20]),
            is_remote=self._chance(0.3),
            replicas=random.choice([1, 1, 1, 2]),
        )

    def _draw_handler(self, kind: Kind) -> Handler:
        random = self._random
        function: Any = random.choice([_thread_handler, _async_handler])
        return Handler(
            kind.name,
            function,
            concurrency=random.choice([1, 1, 2, 8] if self.has_backlog else [1, 2, 8, 10]),
            lease_seconds=random.choice([30, 35, 45] if self._has_long_leases else [4, 6, 10, 30]),
            time_limit=kind.time_limit,
            attempts=kind.attempts,
            backoff=(0.5, 3.0),
        )

    def _list_queues(self, deployments: list[Deployment]) -> list[tuple[str, str]]:
        return [
            (project, kind)
            for project in self.projects
            for kind in self.kinds
            if any(deployment.covers(project, kind) for deployment in deployments)
        ]

    def _draw_arrivals(self) -> list[tuple[int, list[JobPlan]]]:
        random = self._random
        queues = self._list_queues(self.deployments)
        queues = random.sample(queues, min(len(queues), random.choice([3, 3, 6, 60])))
        features = ("priority", "delay", "group", "parent", "failure", "slow")
        shares = {feature: random.choice([0, 0, 0, 0.15, 0.5, 0.9]) for feature in features}
        sizes = [random.choice([1, 1, 1, 2, 6]) for _ in range(20)]
        arrivals = [(random.randrange(ACTIVE_MS), size) for size in sizes]
        if self.has_backlog:
            shares["slow"] /= 5
            arrivals = [(random.randrange(2000), 100), *arrivals[:5]]
        batches = [(at, [self._draw_job(queues, shares) for _ in range(size)]) for at, size in arrivals]
        if self._chance(0.25):
            queue = random.choice(queues)
            for _ in range(random.choice([1, 1, 3])):
                batches.append((random.randrange(ACTIVE_MS), self._draw_poisoned_batch(*queue)))
        return batches

    def _draw_poisoned_batch(self, project: str, kind: str) -> list[JobPlan]:
        """The jobs share a queue, so their leases expire together and they meet again."""
        jobs = [JobPlan(project, kind, duration_ms=self._random.randrange(1000, 1900)) for _ in range(5)]
        poison = self._random.choice(jobs)
        poison.is_poison = True
        poison.duration_ms = self._random.choice([0, 10, 500])
        return jobs

    def _draw_job(self, queues: list[tuple[str, str]], shares: dict[str, float]) -> JobPlan:
        random = self._random
        project, kind = random.choice(queues)
        job = JobPlan(project, kind, duration_ms=random.choice([1, 20, 200, 900]) + random.randrange(20))
        job.has_parent = self._chance(shares["parent"])
        job.accepts_failure = job.has_parent and job.duration_ms % 2 == 0  # another draw would change every seed
        if self._chance(shares["slow"]):
            job.duration_ms = random.randrange(2000, 14_000)
        if self._chance(shares["priority"]):
            job.priority = random.choice([-1, 1, 5])
        if self._chance(shares["delay"]):
            job.delay_ms = random.randrange(1, 12_000)
        if self._chance(shares["group"]):
            job.group_limit = random.choice([1, 1, 2])
            job.group = f"g{job.group_limit}"
        if self._chance(shares["failure"]):
            job.max_attempts = random.choice([1, 2, 5])
            job.actions = random.choices(["retry", "release", "defer", "fail"], k=random.randint(0, 2))
        return job

    def _occupy_workers(self) -> None:
        """Keep all workers but the last busy for a while, so that they miss their reservations."""
        self.kinds["long"] = Kind("long", attempts=5, time_limit=None)
        jobs = []
        for deployment in self.deployments[:-1]:
            deployment.concurrency = 1
            deployment.handlers["long"] = self._draw_handler(self.kinds["long"])
            project = next(project for project in self.projects if deployment.covers(project, "long"))
            jobs += [JobPlan(project, "long", duration_ms=20_000, priority=9) for _ in range(deployment.replicas)]
        self.arrivals.append((self._random.randrange(5000), jobs))

    def _add_suspects(self) -> None:
        """Add long, healthy jobs whose workers are killed twice, and ordinary jobs that arrive while those run."""
        random = self._random
        kind = self.kinds["export"] = Kind("export", attempts=5, time_limit=None)
        deployments = random.sample(self.deployments, random.randint(1, len(self.deployments)))
        for deployment in deployments:
            handler = self._draw_handler(kind)
            deployment.handlers["export"] = replace(handler, concurrency=8, lease_seconds=random.choice([6, 10]))
        queues = [queue for queue in self._list_queues(deployments) if queue[1] == "export"]
        count = random.choice([1, 2, 2, 4])
        jobs = [JobPlan(*random.choice(queues), random.randrange(3000, 40_000)) for _ in range(count)]
        for job in jobs:
            job.is_killed_twice = True
        busy_ms = 60_000
        if self._chance(0.1):
            jobs[0].duration_ms = busy_ms = 340_000
        elif count > 1 and self._chance(0.2):  # a single worker must run both at once
            busy_ms = 340_000
            jobs[0].partner = jobs[1]
            jobs[1].partner = jobs[0]
            for deployment in deployments:
                deployment.concurrency = None
        elif self._chance(0.3):
            kind.limit = 2
        elif self._chance(0.3):
            for job in jobs:
                job.group = "g2"
                job.group_limit = 2
        self.arrivals.append((random.randrange(5000), jobs))
        queues = self._list_queues(deployments)
        self.arrivals += [(20_000 + random.randrange(busy_ms), [JobPlan(*random.choice(queues))]) for _ in range(8)]

    def _add_plain_claimers(self) -> None:
        """Add loops that compete for a limit or a group with a fast worker, which has a backlog for 15 seconds."""
        random = self._random
        slots = random.choice([1, 1, 2])
        contested = random.choice(["concurrency", "rate", "group", "group"])
        fast = self.kinds["fast"] = Kind("fast", attempts=5, time_limit=None)
        hog = JobPlan("hog", "fast", duration_ms=500)
        if contested == "group":  # the loops have a kind to themselves
            hog = replace(hog, group="g", group_limit=slots)
            polled = [replace(hog, kind=f"polled{n}") for n in range(random.choice([1, 1, 2]))]
        else:  # or else a project
            fast.limit = slots if contested == "concurrency" else None
            fast.rate = (2 * slots, 1) if contested == "rate" else None
            polled = [replace(hog, project=f"polled{n}") for n in range(random.choice([1, 1, 2]))]
        jobs = [replace(hog, duration_ms=random.randrange(300, 700)) for _ in range(30 * slots)]
        self.deployments.append(
            Deployment("fast", ["hog"], None, {"fast": self._draw_handler(fast)}, None, is_remote=False, replicas=1)
        )
        for n, plan in enumerate(polled):
            self.kinds.setdefault(plan.kind, Kind(plan.kind, attempts=5, time_limit=None))
            jobs += [replace(plan, duration_ms=random.choice([1, 200, 900]), priority=1) for _ in range(5)]
            if plan.group and self._chance(0.4):  # so that none of its claims is empty
                jobs += [JobPlan(plan.project, plan.kind) for _ in range(15)]
            kinds = [plan.kind] if self._chance(0.5) else ["fast", "polled0", "polled1"]
            handlers = {kind: Handler(kind, _async_handler, lease_seconds=PLAIN_LEASE_SECONDS) for kind in kinds}
            self.deployments.append(
                Deployment(f"loop{n}", [plan.project], None, handlers, 1, is_remote=False, replicas=1, is_plain=True)
            )
        self.projects = [*self.projects, *sorted({job.project for job in jobs})]
        self.arrivals.append((random.randrange(10_000), jobs))

    def _add_crowd(self) -> None:
        """Add hundreds of projects with one job each, and one with a backlog. Some are served by two workers."""
        random = self._random
        projects = [f"c{n}" for n in range(random.randint(200, 400))]
        kinds = [Kind(f"crowd{n}", attempts=5, time_limit=None) for n in range(random.choice([1, 2, 2]))]
        kinds[0].limit = random.choice([None, 1, 3, 3])
        self.kinds |= {kind.name: kind for kind in kinds}
        self.projects = [*self.projects, *projects]
        grants = [random.choice([["*"], projects]), random.sample(projects, random.choice([3, 50]))]
        for n in range(random.choice([1, 2])):
            handlers = {kind.name: self._draw_handler(kind) for kind in kinds}
            self.deployments.append(Deployment(f"crowd{n}", grants[n], None, handlers, None, False, replicas=1))
        owners = projects[:1] * 20 + projects
        jobs = [JobPlan(project, random.choice(kinds).name, random.randrange(1, 60)) for project in owners]
        self.arrivals.append((random.randrange(10_000), jobs))

    def _add_short_jobs(self) -> None:
        """Add a backlog that workers claim ahead, with jobs that may not wait in it, and incidents while it lasts.

        Like `_add_ttls`, this has a generator of its own.
        """
        random = Random(self.arrivals[0][0] * 3229 + len(self.arrivals))
        if random.random() >= 0.2:
            return
        kinds = [Kind(f"short{n}", random.choice([1, 2, 5, 5, 5, 5]), None) for n in range(random.choice([1, 1, 2, 3]))]
        kinds[-1].limit = random.choice([None, None, None, None, 20])
        self.kinds |= {kind.name: kind for kind in kinds}
        projects = [f"s{n}" for n in range(random.choice([1, 1, 2, 3]))]
        self.projects = [*self.projects, *projects]
        handlers = {}
        for kind in kinds:
            function: Any = random.choice([_thread_handler, _async_handler])
            slots = random.choice([2, 8, 8, 60, 200])
            handlers[kind.name] = Handler(
                kind.name, function, concurrency=slots, lease_seconds=6, attempts=kind.attempts, backoff=(0.02,)
            )
        deployment = Deployment("short", projects, None, handlers, random.choice([None, None, 4]), False, replicas=1)
        deployment.replicas = random.choice([1, 1, 2])
        deployment.claims_ahead = random.random() < 0.9
        deployment.has_bad_link = random.random() < 0.6
        self.deployments.append(deployment)
        jobs = [JobPlan(random.choice(projects), random.choice(kinds).name, random.randrange(6)) for _ in range(400)]
        changes: list[dict[str, Any]] = [
            {"max_attempts": 1},
            {"group": "g", "group_limit": 2},
            {"actions": ["retry"]},
            {"actions": ["defer"]},
            {"ttl_ms": random.randrange(100, 2000)},
            {"duration_ms": 80},
            {"priority": 1, "delay_ms": random.randrange(1, 500)},
        ]
        for change in random.sample(changes, random.randint(0, 3)):
            for n in random.sample(range(len(jobs)), random.choice([2, 8])):
                jobs[n] = replace(jobs[n], **change)
        if random.random() < 0.4:  # the handlers suddenly turn slow, so the jobs behind them must go back
            first = random.randrange(100, 300)
            for job in jobs[first : first + 10]:
                job.duration_ms = 900
            for job in jobs[first + 10 : first + 20]:
                job.ttl_ms = random.choice([0, 0, random.randrange(200, 1500)])
        at = random.randrange(4000, 20_000)
        self.arrivals.append((at, jobs))
        for name in random.sample(["stop", "crash", "cancel", "lost request", "lost reply"], random.randint(0, 2)):
            self.incidents.append((at + random.randrange(50, 400), f"{name} of short"))

    def _add_single_slot(self) -> None:
        """Add a worker with one slot, and runs that end just as the jobs behind them go back."""
        random = Random(self.arrivals[0][0] * 5231 + 3)  # its own, as in `_add_ttls`
        if random.random() >= 0.1:
            return
        self.kinds["serial"] = Kind("serial", attempts=5, time_limit=None)
        self.projects = [*self.projects, "serial"]
        handlers = {"serial": Handler("serial", _thread_handler, concurrency=1)}
        self.deployments.append(Deployment("serial", ["serial"], None, handlers, None, False, replicas=1))
        jobs = [JobPlan("serial", "serial", random.randrange(1, 4)) for _ in range(300)]
        for job in jobs[60::70]:
            job.duration_ms = random.randrange(440, 510)
        self.arrivals.append((random.randrange(4000, 20_000), jobs))

    def _draw_blocked_loops(self) -> list[tuple[int, str, int]]:
        """Block a loop just after jobs arrive for it, so also while it claims ahead."""
        random = Random(self.arrivals[0][0] * 6121 + 5)  # its own, as in `_add_ttls`
        if random.random() >= 0.2:
            return []
        blocks = []
        for deployment in self.deployments:
            times = [at for at, plans in self.arrivals if any(plan.kind in deployment.handlers for plan in plans)]
            if times and random.random() < 0.7:
                at = random.choice(times) + random.randrange(20, 300)
                blocks.append((at, deployment.principal, random.randrange(500, 20_000)))
        return blocks

    def _draw_batches(self) -> list[BatchPlan]:
        """Put jobs of the scenario into batches, and add follow-ups. Some batches stay empty, or close very late."""
        random = Random(self.arrivals[0][0] * 3969 + 6)  # its own, as in `_add_ttls`
        if random.random() >= 0.25:
            return []
        jobs = [(at, plan) for at, plans in self.arrivals for plan in plans]
        batches = []
        for n in range(random.choice([1, 2, 4])):
            project = random.choice(jobs)[1].project
            free = [(at, plan) for at, plan in jobs if plan.project == project and not plan.batch]
            members = random.sample(free, min(len(free), random.choice([0, 1, 3, 3, 10, 150])))
            filled_at = max((at for at, _ in members), default=0)
            batch = BatchPlan(f"b{n}", project, filled_at + random.choice([1, 1, 500, 8000]))
            if batch.closes_at % 3 == 0:  # another draw would change every seed
                batch = replace(batch, cancels_at=batch.closes_at + batch.closes_at % 2000 + 1)
            batches.append(batch)
            for _, plan in members:
                plan.batch = batch
            kinds = sorted({plan.kind for _, plan in jobs if plan.project == project})
            for accepts_failure in (False, True):
                follow_up = JobPlan(project, random.choice(kinds), follows=batch, accepts_failure=accepts_failure)
                self.arrivals.append((random.randrange(batch.closes_at), [follow_up]))
        return batches

    def _add_pipelines(self) -> None:
        """Add a batch that is cancelled and retried into, jobs behind it, and a job that is killed while it fills."""
        random = Random(self.arrivals[0][0] * 7457 + 7)  # its own, as in `_add_ttls`
        if random.random() >= 0.15:
            return
        self.projects = [*self.projects, "docs"]
        for name, slots in (("page", random.choice([2, 8])), ("split", 1)):
            self.kinds[name] = Kind(name, attempts=100, time_limit=None)
            function: Any = random.choice([_thread_handler, _async_handler])
            handlers = {name: Handler(name, function, concurrency=slots, lease_seconds=6, attempts=100)}
            self.deployments.append(Deployment(name, ["docs"], None, handlers, None, False, random.choice([1, 2])))

        at = random.randrange(4000, 20_000)
        cancels_at = at + random.choice([2, 300, 1500])
        retries_at = cancels_at + random.choice([1, 500, 12_000])
        batch = BatchPlan("cancelled", "docs", at + 1, cancels_at, retries_at, is_undone=random.random() < 0.5)
        self.batches.append(batch)
        durations = random.choice([[1, 3], [20, 200], [1, 1, 1, 4000]])
        pages = [JobPlan("docs", "page", random.choice(durations), batch=batch) for _ in range(random.choice([9, 260]))]
        clean_up = JobPlan("docs", "page", follows=batch, accepts_failure=True)
        self.arrivals.append((at, [clean_up, *pages, *(JobPlan("docs", "page") for _ in range(3))]))

        filled = BatchPlan("filled", "docs")
        children = [JobPlan("docs", "page", batch=filled) for _ in range(random.choice([4, 30]))]
        children += [JobPlan("docs", "page", follows=filled, accepts_failure=accepts) for accepts in (False, True)]
        actions = random.choice([[], ["retry"], ["retry", "retry", "fail"]])
        filler = JobPlan("docs", "split", 1900, fills=filled, children=children, is_killed_twice=True, actions=actions)
        self.arrivals.append((random.randrange(20_000), [filler]))

    def _add_resuming_jobs(self) -> None:
        """Add jobs that run steps and wait for a message, and kill, stop and disturb their workers meanwhile."""
        random = Random(self.arrivals[0][0] * 7227 + 7)  # its own, as in `_add_ttls`
        if random.random() >= 0.15:
            return
        self.kinds["agent"] = Kind("agent", attempts=5, time_limit=None)
        self.projects = [*self.projects, "agents"]
        handlers = {"agent": Handler("agent", _thread_handler, concurrency=4, lease_seconds=6, backoff=(0.5,))}
        self.deployments.append(Deployment("agents", ["agents"], None, handlers, None, False, replicas=2))
        for _ in range(6):
            at = random.randrange(3000, 30_000)
            jobs = [JobPlan("agents", "agent", steps=random.randint(1, 8)) for _ in range(3)]
            for job in jobs:
                job.message_ms = random.choice([None, 0, random.randrange(2000), random.randrange(8000)])
                job.max_attempts = random.choice([1, 5, 5])
            self.arrivals.append((at, jobs))
            incident = random.choice(["crash", "crash", "stop", "lost request", "lost reply"])
            self.incidents.append((at + random.randrange(1000), f"{incident} of agents"))

    def _add_waiting_jobs(self) -> None:
        """Add jobs that wait for their batches, on two levels. Cancel and retry them, and kill their workers."""
        random = Random(self.arrivals[0][0] * 8117 + 8)  # its own, as in `_add_ttls`
        if random.random() >= 0.15:
            return
        self.projects = [*self.projects, "books"]
        for name in ("book", "line"):
            self.kinds[name] = Kind(name, attempts=100, time_limit=None)
            function: Any = random.choice([_thread_handler, _async_handler])
            handlers = {name: Handler(name, function, concurrency=3, lease_seconds=6, attempts=100, backoff=(0.5,))}
            self.deployments.append(Deployment(name, ["books"], None, handlers, None, False, random.choice([1, 2])))

        def draw_waiting_job(name: str, parts: int) -> JobPlan:
            batch = BatchPlan(name, "books")
            children = [draw_waiting_job(f"{name}.{n}", 0) for n in range(parts)]
            children += [JobPlan("books", "line", random.choice([1, 300, 3000])) for _ in range(random.randint(1, 6))]
            children[-1].actions = random.choice([[], [], [], ["retry"], ["fail"]])
            for child in children:
                child.batch = batch
            return JobPlan("books", "book", 700, fills=batch, children=children, waits=True)

        for n in range(4):
            at = random.randrange(3000, 25_000)
            job = draw_waiting_job(f"book {n}", random.randint(0, 2))
            job.cancel_ms = random.choice([None, random.randrange(1500), random.randrange(5000)])
            self.arrivals.append((at, [job]))
            incident = random.choice(["crash", "crash", "stop", "lost request", "lost reply"])
            self.incidents.append((at + random.randrange(3000), f"{incident} of book"))

    def _add_ttls(self) -> None:
        """Draw from a generator of their own, which leaves the seeds that have found bugs without any."""
        random = Random(self.arrivals[0][0] * 3227 + 1)
        share = random.choice([0, 0, 0, 0, 0.3, 0.9])
        for _, plans in self.arrivals:
            for plan in plans:
                if random.random() < share:
                    plan.ttl_ms = random.choice([2, 30, 1000, 4000, 15_000])

    def _add_long_retries(self) -> None:
        """Give a few jobs more than five attempts, and errors or crashes to use them. It has its own generator too."""
        random = Random(self.arrivals[0][0] * 4327 + 2)
        if random.random() < 0.75:
            return
        plans = [plan for _, plans in self.arrivals for plan in plans]
        for plan in random.sample(plans, 3):
            plan.max_attempts = random.choice([6, 8])
            plan.actions = random.choices(["retry", "release"], weights=[5, 1], k=random.randint(4, 8))
            plan.duration_ms = min(plan.duration_ms, 1000)

    def _draw_incidents(self) -> list[tuple[int, str]]:
        random = self._random
        names = [name for name in ROUTINE_INCIDENTS if self._chance(0.4)]
        if self._chance(0.5):
            names += self._some(list(FAULTS))
        counts = {"race": 6, "cancel": 6}
        return [(random.randrange(ACTIVE_MS), name) for name in names for _ in range(counts.get(name, 2))]


def _thread_handler(_job: object) -> None:
    """Never called: the simulation plays the handlers."""


async def _async_handler(_job: object) -> None:
    """Never called."""
