"""A worker whose event loop is blocked for a while, with one profile or several, under the simulation's checks."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

import pytest

from shampoo_queue.worker.handlers import Handler
from tests.support.queue import Engine, Queue
from tests.system.simulation.driver import Driver
from tests.system.simulation.ledger import Ledger
from tests.system.simulation.loop import Loop
from tests.system.simulation.progress import check_progress
from tests.system.simulation.records import Job, Worker
from tests.system.simulation.scenario import Deployment, JobPlan, Kind, Scenario
from tests.system.simulation.server import Server, copy_scripts
from tests.worker.handlers import handle, handle_async

pytestmark = pytest.mark.costly

HANDLERS = {"fetch": Handler("fetch", handle_async), "mail": Handler("mail", handle)}
BLOCKED_AT = 1200  # in the middle of the first backlog
UNBLOCKED_AT = 13_000  # between two polls
CHECK_MS = 100


class Profile:
    """A profile on the simulation's clock, in which the principal ``w`` may do everything."""

    def __init__(self, queue: Queue, loop: Loop) -> None:
        scenario = Scenario(Random(0))
        scenario.kinds = {kind: Kind(kind, attempts=5, time_limit=None) for kind in HANDLERS}
        self.name = queue.profile
        self.ledger = Ledger(scenario, loop, queue)
        self.server = Server(queue, loop, self.ledger.observe, self.ledger.note_fault)
        self._loop = loop
        self._client = self.server.administer(lambda: queue.principal("w", "p", conductor=True))

    def create(self, count: int) -> None:
        """Create this many short jobs of each kind."""
        plans = [JobPlan("p", kind, duration_ms=3) for kind in HANDLERS] * count
        arguments = [{"project": plan.project, "kind": plan.kind} for plan in plans]
        for plan, result in zip(plans, self.server.administer(self._client.create_many, arguments), strict=True):
            self.ledger.jobs[result.job_id] = Job(result.job_id, len(self.ledger.jobs), plan, self._loop.now, None)


class Fleet:
    """Workers that each serve all of the profiles."""

    def __init__(self, queues: list[Queue], random: Random) -> None:
        self.loop = Loop()
        self.profiles = [Profile(queue, self.loop) for queue in queues]
        self._random = random

    def start_worker(self, name: str) -> Driver:
        deployment = Deployment("w", ["p"], None, HANDLERS, None, is_remote=False, replicas=1)
        worker = Worker(name, deployment, self.loop.now)
        driver = None
        for each in self.profiles:
            each.ledger.workers[name] = worker
            label = each.name if len(self.profiles) > 1 else ""
            driver = Driver(worker, self.loop, each.server, each.ledger, self._random, lambda _: None, label, driver)
        assert driver
        return driver

    def create(self, count: int) -> None:
        for profile in self.profiles:
            profile.create(count)

    def run_until(self, at: int) -> None:
        while self.loop.now < at:
            self.loop.run_for(CHECK_MS)
            for profile in self.profiles:
                check_progress(profile.ledger, self.loop.now)

    def list_unfinished(self, since: int = 0) -> list[str]:
        """Return the kinds of the unfinished jobs that were created from a time on."""
        jobs = [job for profile in self.profiles for job in profile.ledger.jobs.values()]
        return [job.plan.kind for job in jobs if job.state != "completed" and job.due_at >= since]


@pytest.fixture(scope="module")
def scripts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return copy_scripts(tmp_path_factory.mktemp("blocked-loop") / "lua")


@pytest.fixture
def queues(request: pytest.FixtureRequest, engine: Engine, scripts: Path) -> Iterator[list[Queue]]:
    with ExitStack() as stack:
        queues = [stack.enter_context(closing(Queue(engine))) for _ in range(request.param)]
        for queue in queues:
            queue.use_scripts(scripts)
        yield queues


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.integration) for seed in range(1, 5))])
@pytest.mark.parametrize("has_neighbor", [False, True])
@pytest.mark.parametrize("queues", [1, 3], indirect=True)
def test_async_jobs_go_to_a_neighbor_or_wait_for_the_loop(queues: list[Queue], has_neighbor: bool, seed: int) -> None:
    fleet = Fleet(queues, Random(seed))
    if has_neighbor:
        fleet.start_worker("healthy")
    blocked = fleet.start_worker("blocked")
    fleet.run_until(BLOCKED_AT - CHECK_MS)
    fleet.create(400 // len(queues))
    fleet.run_until(BLOCKED_AT)
    blocked.block_loop(UNBLOCKED_AT - BLOCKED_AT)
    for at in range(4000, 9000, 1000):
        fleet.run_until(at)
        fleet.create(1)
    fleet.run_until(UNBLOCKED_AT - CHECK_MS)
    assert fleet.list_unfinished(since=4000) == ([] if has_neighbor else ["fetch"] * 5 * len(queues))
    fleet.run_until(UNBLOCKED_AT + 2000)
    assert not fleet.list_unfinished()
    claims = [claim for job in fleet.profiles[0].ledger.jobs.values() for claim in job.claims]
    has_claimed_ahead = any(claim.is_ahead and claim.lease.start > BLOCKED_AT for claim in claims)
    assert has_claimed_ahead == (len(queues) == 1)
    for profile in fleet.profiles:
        profile.server.close()
