"""Measure what a claim costs the server, on queues of every depth and breadth.

A claim is one ``job_claim`` of one caller; beside it stand the claims of a ``claim_many``, each with its share. What
follows is not counted: the jobs are completed and as many like them created, so that a queue stays as deep as it was.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from benchmarks.fill import HOUR, Filler, in_parts, open_profile
from benchmarks.flat_rows import PROFILE, Run, Scene, available_mib
from shampoo_queue import Shampoo
from shampoo_queue.contract import JobClaimResult

PROJECTS, KINDS, FOREIGN = 10, 2, 100  # of a thousand jobs each kind must have a whole batch
PAYLOAD = 100  # bytes
# MiB of a thousand jobs while a server is filled, with their history.
QUEUED, FINISHED, EXHAUSTED, LEASED = 1.3, 2.6, 5.0, 2.0
FEW = 1_000
TOGETHER = 100  # claims in one call

# Grants, and the kind asked for, by the name of a group of rows.
Callers = dict[str, tuple[Sequence[str], str | None]]


def measure(run: Run) -> None:
    """Measure claims by depth, by what stands beside, by projects and by kinds."""
    _depths(run)
    for what in ("nothing", "finished", "exhausted", "leased", "foreign"):
        _beside(run, what)
    for projects in run.size.projects:
        _projects(run, projects)
    for kinds in run.size.kinds:
        _kinds(run, kinds)


def project_name(number: int) -> str:
    return f"project-{number:04}"


def kind_name(number: int) -> str:
    return f"kind-{number:04}"


# Filling, in processes of its own ---------------------------------------------------------------------------------


def _jobs(first: int, count: int, projects: int, kinds: int) -> Iterator[dict[str, Any]]:
    for number in range(first, first + count):
        yield _job(project_name(number % projects), kind_name(number // projects % kinds))


def _job(project: str, kind: str) -> dict[str, Any]:
    """Give a job whose payload begins with its project, which a claim does not tell."""
    return {"kind": kind, "project": project, "payload": f"{project} ".ljust(PAYLOAD, ".")}


def queue(filler: Filler, first: int, share: int, projects: int = PROJECTS, kinds: int = KINDS) -> int:
    """Create jobs, spread over projects and kinds."""
    return filler.create(_jobs(first, share, projects, kinds))


def finish(filler: Filler, first: int, share: int) -> int:
    """Create jobs and complete as many."""
    return filler.complete(queue(filler, first, share))


def lease(filler: Filler, first: int, share: int) -> int:
    """Create jobs and claim as many under a long lease."""
    return filler.lease(queue(filler, first, share))


def exhaust(filler: Filler, first: int, share: int) -> int:
    """Create jobs of a kind of the part's own, and spend all their attempts."""
    kind = kind_name(filler.part)
    filler.create(_job(project_name(number % PROJECTS), kind) for number in range(first, first + share))
    return filler.exhaust(kind)


def foreign(filler: Filler, first: int, share: int) -> int:
    """Create jobs in projects that no measured caller is granted."""
    return filler.create(
        _job(f"foreign-{number % FOREIGN:02}", kind_name(number // FOREIGN % KINDS))
        for number in range(first, first + share)
    )


# Claiming ---------------------------------------------------------------------------------------------------------


class Claimer:
    """One caller who claims, and puts the queue back as it was."""

    def __init__(self, opened: Shampoo, name: str, grants: Sequence[str], kind: str | None, together: int) -> None:
        opened.registry.add_principal(name, grants=grants)
        self._conductor, self._client = (opened.client(one, holder="h") for one in ("conductor", name))
        self._kind, self.together = kind, together
        self._held: list[JobClaimResult] = []

    def claim(self) -> None:
        claim = self._client.job_claim(kind=self._kind, lease_seconds=HOUR)
        if not claim.claimed:
            raise RuntimeError("nothing was there to claim")
        self._held.append(claim)

    def claim_many(self) -> None:
        claims = self._client.claim_many(self.together, kind=self._kind, lease_seconds=HOUR)
        if len(claims) != self.together:
            raise RuntimeError(f"{len(claims)} were claimed of {self.together}")
        self._held += claims

    def settle(self) -> None:
        """End what was claimed, and create as much of the same."""
        self._client.complete_many((claim, None) for claim in self._held)
        self._conductor.create_many(_job(str(claim.payload).split()[0], str(claim.kind)) for claim in self._held)
        self._held.clear()


def _measure(scene: Scene, claimers: Callers, case: str, may_grow: bool = False) -> None:
    """Measure a claim of each caller, one by one and many together."""
    with Shampoo.connect(scene.server.url, profile=PROFILE) as opened:
        for number, (group, (grants, kind)) in enumerate(claimers.items()):
            claimer = Claimer(opened, f"caller-{number}", grants, kind, min(TOGETHER, scene.run.size.calls))
            scene.measure(group, case, claimer.claim, claimer.settle, may_grow=may_grow)
            many = f"{claimer.together} together, {group}"
            scene.measure(many, case, claimer.claim_many, claimer.settle, claimer.together, may_grow)


def _fill(scene: Scene, what: str, count: int, make: Any) -> None:
    scene.filled(what, count, in_parts(scene.place, count, make))


_GRANTS = [project_name(number) for number in range(PROJECTS)]


def _with_and_without_kind(group: str) -> Callers:
    return {f"{group}, any kind": (_GRANTS, None), f"{group}, one kind": (_GRANTS, kind_name(0))}


def _depths(run: Run) -> None:
    """A queue that grows: the same one, deeper each time."""
    affordable = [depth for depth in run.size.depths if _fits(run, depth)]
    with run.scene("depth", affordable[-1] / 1000 * QUEUED) as scene:
        if scene is None:
            return
        open_profile(scene.place, _GRANTS)
        before = 0
        for depth in affordable:
            _fill(scene, "queued", depth - before, partial(_more, before))
            before = depth
            _measure(scene, _with_and_without_kind("depth"), f"{depth:,} queued")


def _fits(run: Run, depth: int) -> bool:
    need, free = depth / 1000 * QUEUED, available_mib()
    if need > free:
        run.left_out[f"depth {depth:,}"] = f"it needs about {need:,.0f} MiB, and {free:,.0f} are free"
    return need <= free


def _more(before: int, filler: Filler, first: int, share: int) -> int:
    return queue(filler, before + first, share)


def _beside(run: Run, what: str) -> None:
    """A thousand jobs queued beside many that a claim must not look at."""
    size = run.size
    makes = {
        "finished": (size.finished, finish, FINISHED),
        "exhausted": (size.exhausted, exhaust, EXHAUSTED),
        "leased": (size.leased, lease, LEASED),
        "foreign": (size.foreign, foreign, QUEUED),
    }
    count, make, weight = makes.get(what, (0, queue, QUEUED))
    with run.scene(f"beside {what}", count / 1000 * weight + 10) as scene:
        if scene is None:
            return
        open_profile(scene.place, [*_GRANTS, *(f"foreign-{number:02}" for number in range(FOREIGN))])
        if count:
            _fill(scene, what, count, make)
        _fill(scene, "queued", FEW, queue)
        _measure(scene, _with_and_without_kind("beside"), f"{count:,} {what}" if count else what)


def _projects(run: Run, projects: int) -> None:
    """Many projects with work, for callers granted some of them, or all by a star."""
    names = [project_name(number) for number in range(max(run.size.projects))]
    callers: Callers = {f"{many:,} granted": (names[:many], None) for many in run.size.projects}
    callers["star"] = (["*"], None)
    make = partial(queue, projects=projects)
    _many(run, f"{projects:,} projects", names, projects, make, callers, f"{projects:,} with work", may_grow=True)


def _kinds(run: Run, kinds: int) -> None:
    callers = _with_and_without_kind("kinds")
    _many(run, f"{kinds:,} kinds", _GRANTS, kinds, partial(queue, kinds=kinds), callers, f"{kinds:,} kinds")


def _many(
    run: Run,
    name: str,
    projects: Sequence[str],
    many: int,
    make: Any,
    callers: Callers,
    case: str,
    may_grow: bool = False,
) -> None:
    """Fill a scene with some jobs of each of ``many`` projects or kinds, and measure the callers."""
    count = many * run.size.each
    with run.scene(name, count / 1000 * QUEUED + 10) as scene:
        if scene is None:
            return
        open_profile(scene.place, projects)
        _fill(scene, "queued", count, make)
        _measure(scene, callers, case, may_grow)
