"""The checks of a batch that is still open when its filler completes. Few seeds get there."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from shampoo_queue import Client
from tests.support.queue import Engine, Queue
from tests.system.simulation.ledger import Ledger
from tests.system.simulation.loop import Loop
from tests.system.simulation.pipelines import Pipelines
from tests.system.simulation.records import Batch, Claim, Job, Violation
from tests.system.simulation.scenario import BatchPlan, JobPlan, Scenario
from tests.system.simulation.server import Server, copy_scripts
from tests.system.simulation.usage import Hold

PLAN = BatchPlan("pages", "docs")


class OpenBatch:
    """A job that has opened a batch, and has completed without closing it."""

    def __init__(self, queue: Queue) -> None:
        loop = Loop()
        ledger = Ledger(Scenario(Random(0)), loop, queue)
        self.server = Server(queue, loop, ledger.observe, ledger.note_fault)
        self._client: Client = self.server.administer(lambda: queue.principal("producer", "docs", conductor=True))
        self.claim = Claim("executor", 1, Hold(0), Hold(0), Hold(0), is_closed=True)
        job_id, self._batch_id = self.server.administer(self._run_filler)
        filler = Job(job_id, 0, JobPlan("docs", "split", fills=PLAN), 0, None, state="completed", claims=[self.claim])
        self.pipelines = Pipelines(queue, self.server, ledger, loop, Random(0), create=lambda _: [])
        self.pipelines.batches[PLAN] = Batch(self._batch_id, PLAN.name, filler=filler)

    def read_status(self) -> str:
        return str(self.server.administer(self._client.batch, self._batch_id).status)

    def _run_filler(self) -> tuple[str, str]:
        self._client.enqueue(kind="split", project="docs")
        claim = self._client.job_claim(kind="split")
        filling = {"from_job": claim.job_id, "fence": claim.meta.fence}
        batch = self._client.call("batch_create", {"name": PLAN.name, "project": "docs", **filling})
        self._client.complete(claim)
        return claim.job_id, batch["batch_id"]


@pytest.fixture
def batch(engine: Engine, tmp_path: Path) -> Iterator[OpenBatch]:
    with closing(Queue(engine)) as queue:
        queue.use_scripts(copy_scripts(tmp_path / "lua"))
        batch = OpenBatch(queue)
        with closing(batch.server):
            yield batch


def test_owner_closes_the_batch_that_a_plain_executor_has_left_open(batch: OpenBatch) -> None:
    assert batch.read_status() == "open"
    batch.pipelines.check(is_settled=False)
    batch.pipelines.check(is_settled=True)
    assert batch.read_status() == "completed"


def test_handler_must_not_leave_its_batch_open(batch: OpenBatch) -> None:
    batch.claim.has_started = True
    batch.pipelines.check(is_settled=False)
    with pytest.raises(Violation, match="stays open"):
        batch.pipelines.check(is_settled=True)
