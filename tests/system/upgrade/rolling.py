"""Follow the guide's upgrade without a stop, and then roll back, while long jobs pass between the two versions.

Every worker is paused unless it is on duty, so the test decides which version works on each leg of the tours.
"""

import json
import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any

from shampoo_queue import Shampoo
from tests.system.upgrade import tours
from tests.system.upgrade.deployment import PREFIX, REDIS_CLI_STATUS, Deployment, deploy
from tests.system.upgrade.fleet import CLI, LOG_LINES, UpgradeFailed

FORMATS = str(Path(__file__).with_name("formats.py"))
RAISE_SCHEMA = "the two versions have one schema, so undo these changes or raise it:"
IDS_AND_NUMBERS = re.compile(r"[0-9a-f]{8}-[0-9a-f-]{27}|\d+")

type Facts = Mapping[str, Collection[str]]  # by subject


def roll(old: Path, new: Path, folder: Path) -> str:
    """Upgrade and roll back in a new folder, and return a summary. Raises `UpgradeFailed`."""
    with deploy({"old": old, "new": new}, folder) as deployment, Shampoo.connect(deployment.redis.url) as queue:
        outputs = [deployment.run(f"{version}-formats", "admin", FORMATS) for version in ("old", "new")]
        require_same(*(json.loads(output.splitlines()[-1]) for output in outputs))
        rollout = Rollout(deployment, queue)
        rollout.install("old")
        rollout.replace("old", "new")
        rollout.replace("new", "old")
        rollout.finish("old")
    calls = (folder / tours.CALLS).read_text().splitlines()
    _fail_if_any("the work was not done exactly once:", find_wrong_calls(calls, rollout.first_legs, rollout.duties))
    jobs = f"{len(rollout.first_legs)} jobs in {len(rollout.duties)} legs"
    return f"a mixed fleet upgraded and rolled back, with {jobs}, and did each of {len(calls)} pieces of work once"


class Rollout:
    """The stages of a rolling upgrade. ``queue`` is the test's own connection, as an administrator.

    Attributes:
        first_legs: The leg on which each tour has started.
        duties: The workers that were on duty for each leg.
    """

    def __init__(self, deployment: Deployment, queue: Shampoo) -> None:
        self.first_legs: dict[str, int] = {}
        self.duties: list[Collection[str]] = []
        self._deployment = deployment
        self._fleet = deployment.fleet
        self._queue = queue
        self._workers: list[str] = []
        self._stored_form: Facts = {}

    def install(self, version: str) -> None:
        """Start a fleet of one version."""
        self._queue.registry.add_principal(tours.PRINCIPAL, conductor=True, grants=[tours.PROJECT])
        self._deployment.token = self._queue.registry.issue_token(tours.PRINCIPAL).token
        self._deployment.run(f"{version}-scripts", "admin", *CLI, "scripts", "load")
        self._deployment.serve(f"{version}-server")
        self._start_worker(f"{version}-worker", "client")
        self._run_leg(f"{version}-worker", producer=version, route="client")

    def replace(self, running: str, arriving: str) -> None:
        """Run both versions side by side, and then only the arriving one."""
        self._deployment.run(f"{arriving}-scripts", "admin", *CLI, "scripts", "load")
        self._deployment.serve(f"{arriving}-server")
        self._start_worker(f"{arriving}-worker", "client")
        self._start_worker(f"{arriving}-http-worker", f"{running}-server")
        self._start_worker(f"{running}-http-worker", f"{arriving}-server")
        self._run_leg(f"{arriving}-worker", producer=running, route="client")
        self._run_leg(f"{running}-http-worker", producer=arriving, route=f"{running}-server")
        self._run_leg(f"{arriving}-http-worker", producer=running, route=f"{arriving}-server")

        # All four workers begin this leg, and three are stopped on the way.
        self._begin_leg(list(self._workers), producer=arriving, route="client")
        for name in (f"{running}-worker", f"{running}-http-worker", f"{arriving}-http-worker"):
            self._workers.remove(name)
            self._fleet.stop([name])
        self._fleet.stop([f"{running}-server"])
        self._await_leg()
        self._deployment.run(f"{arriving}-doctor", "operator", *CLI, "doctor")
        self._deployment.run(f"{arriving}-prune", "admin", *CLI, "scripts", "prune")
        self._deployment.redis.call(*REDIS_CLI_STATUS)

    def finish(self, version: str) -> None:
        """End the tours, and stop the fleet."""
        self._deployment.run(f"{version}-producer", "client", tours.__file__, "finish", str(len(self.duties)))
        self._fleet.stop([*self._workers, f"{version}-server"])
        statuses = Counter(job.status for job in self._list_tours())
        if statuses != {"completed": len(self.first_legs)}:
            raise UpgradeFailed(f"{len(self.first_legs)} tours have ended as {dict(statuses)}")
        self._deployment.run(f"{version}-doctor", "operator", *CLI, "doctor")
        self._deployment.check_denials()

    def _start_worker(self, name: str, route: str) -> None:
        self._queue.ops.pause("holder", name)
        self._workers.append(name)
        self._deployment.start(name, route, tours.__file__, "work", name)

    def _run_leg(self, worker: str, *, producer: str, route: str) -> None:
        """Let one worker do a leg. It must store a new tour exactly as the first worker did."""
        self._begin_leg([worker], producer=producer, route=route)
        self._await_leg()
        stored_form = self._read_stored_form(max(self.first_legs, key=self.first_legs.__getitem__))
        self._stored_form = self._stored_form or stored_form
        require_same(self._stored_form, stored_form)

    def _begin_leg(self, workers: Collection[str], *, producer: str, route: str) -> None:
        for name in self._workers:
            change = self._queue.ops.resume if name in workers else self._queue.ops.pause
            change("holder", name)
        leg = len(self.duties)
        self.duties.append(workers)
        self._deployment.run(f"{producer}-producer", route, tours.__file__, "advance", str(leg))
        for job in self._list_tours():
            self.first_legs.setdefault(job.job_id, leg)

    def _await_leg(self) -> None:
        message = f"leg {len(self.duties)}"

        def have_arrived() -> bool:
            for job in self._queue.ops.jobs(status="failed").entries + self._queue.ops.jobs(status="exhausted").entries:
                raise UpgradeFailed(f"a {job.kind} has failed on {', '.join(self.duties[-1])}: {job.reason}")
            return len(self._queue.ops.jobs(waiting_for=message, limit=1000).entries) == len(self.first_legs)

        self._fleet.wait_until(have_arrived, f"every tour waits for {message!r}")

    def _list_tours(self) -> list[Any]:
        return list(self._queue.ops.jobs(kind="tour", limit=1000).entries)

    def _read_stored_form(self, job_id: str) -> Facts:
        """Return what Redis has of a job after its first leg, without what differs from job to job."""
        with self._deployment.redis.client(decode_responses=True) as client:
            values: Any = client.hgetall(f"{PREFIX}values:{job_id}")
        return {
            "a job's stored values": [IDS_AND_NUMBERS.sub("#", f"{name} = {text}") for name, text in values.items()]
        }


def require_same(old: Facts, new: Facts) -> None:
    """Raise `UpgradeFailed` with the facts that only one version has."""
    changes = []
    for subject in old:
        changes += [f"{subject}, removed: {fact}" for fact in sorted(set(old[subject]) - set(new[subject]))]
        changes += [f"{subject}, added: {fact}" for fact in sorted(set(new[subject]) - set(old[subject]))]
    _fail_if_any(RAISE_SCHEMA, changes)


def find_wrong_calls(
    calls: Sequence[str], first_legs: Mapping[str, int], duties: Sequence[Collection[str]]
) -> list[str]:
    """Describe the work that was missed, repeated, or done by a worker that was not on duty."""
    problems = []
    counts: Counter[tuple[str, int, str]] = Counter()
    for tour_id, leg, work, worker in map(str.split, calls):
        counts[tour_id, int(leg), work] += 1
        if worker not in duties[int(leg)]:
            problems.append(f"{worker} did the {work} of leg {leg} of {tour_id}, but was not on duty")
    for tour_id, first_leg in first_legs.items():
        for number, work in product(range(first_leg, len(duties)), tours.WORK_OF_A_LEG):
            if (count := counts[tour_id, number, work]) != 1:
                problems.append(f"the {work} of leg {number} of {tour_id} was done {count} times")
    return problems


def _fail_if_any(title: str, problems: Sequence[str]) -> None:
    if problems:
        raise UpgradeFailed("\n".join([title, *problems[:LOG_LINES]]))
