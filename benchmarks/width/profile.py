"""Fill a profile as some weeks of use would, in proportion to its size."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from benchmarks.harness import BenchmarkError
from benchmarks.width.inputs import Inputs
from shampoo_queue import JobOutcome, Shampoo

PRINCIPAL = "app"
HOUR = 3_600
PAGE = 50
RARE_KIND, RARE_TEXT = "jubilé", "Zoë Ångström"  # only the ten oldest jobs have them
RARE_CRON = "0 3 29 2 *"  # so that no schedule creates a job during a measurement


class Profile:
    """A profile with `size` jobs in all states, and with lanes, batches, schedules and principals."""

    def __init__(self, queue: Shampoo, size: int, directory: Path) -> None:
        self.queue = queue
        self.size = size
        self.directory = directory  # for input files
        self.inputs = Inputs(size)
        self.project = self.inputs.projects[0]
        queue.registry.add_principal(PRINCIPAL, conductor=True, grants=["*", *self.inputs.projects])
        self.client = queue.client()
        self.quorums = [queue.registry.quorum_open(project, [PRINCIPAL]) for project in self.inputs.projects]
        records = max(PAGE, size // 20)  # at least a page, or a listing's cost would seem to grow
        self.principals = self.inputs.make_names(records)
        self.schedules = [f"nightly-{number}" for number in range(records)]
        rare_jobs = self.inputs.make_jobs(10, kind=RARE_KIND, payload=f"for {RARE_TEXT}", delay_seconds=HOUR)
        self.oldest_jobs = self.create(rare_jobs)
        self._add_records()
        self._add_jobs()

    def create(self, jobs: Iterable[dict[str, Any]]) -> list[str]:
        """Create jobs, and return their IDs."""
        return [result.job_id for result in self.client.create_many(jobs)]

    def finish(self, count: int, *, kind: str | None = None, failing: float = 0) -> None:
        """Claim and finish jobs, of which the share `failing` fails."""
        while count:
            claims = self.client.claim_many(min(count, 500), kind=kind)
            if not claims:
                raise BenchmarkError(f"{count} jobs are not claimable")
            self.client.finish_many(
                JobOutcome(claim, "failed", error=self.inputs.make_error())
                if self.inputs.random.random() < failing
                else JobOutcome(claim, "completed", result_json=self.inputs.make_payload())
                for claim in claims
            )
            count -= len(claims)

    def _add_records(self) -> None:
        choose = self.inputs.random.choice
        for principal, schedule in zip(self.principals, self.schedules, strict=True):
            project, kind = choose(self.inputs.queues)
            self.queue.registry.add_principal(principal, grants=[project])
            self.queue.registry.issue_token(principal)
            self.client.add_schedule(schedule, RARE_CRON, timezone="Europe/Berlin", kind=kind, project=project)
            self.client.batch_close(self.client.batch_create(principal, project=project).batch_id)
            self.client.lane_create(quorum_id=choose(self.quorums), branch=f"lanes/{principal}")

    def _add_jobs(self) -> None:
        tenth, make_jobs = self.size // 10, self.inputs.make_jobs
        self.create(make_jobs(5 * tenth))
        self.finish(5 * tenth, failing=0.2)
        self.create(make_jobs(tenth, priority=5))
        self.client.claim_many(tenth // 5, lease_seconds=HOUR)
        self.create(make_jobs(tenth, delay_seconds=HOUR))
        self.create(job | {"group": f"customer-{n % (tenth // 2)}"} for n, job in enumerate(make_jobs(tenth)))
        parents = list(make_jobs(tenth))
        self.create(job | {"after": [job_id]} for job, job_id in zip(parents, self.create(parents), strict=True))
