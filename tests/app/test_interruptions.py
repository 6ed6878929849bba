"""`App.testing(interrupt=True)`, and the property that it checks: a resumed job does what an uninterrupted one does."""

import json
from collections import Counter

import pytest

from shampoo_queue import App, current_job
from tests.app.generated_jobs import Fleet, Uninterrupted, answer, finish

pytestmark = pytest.mark.second_run

QUICK_SEEDS = 16


def test_run_ends_once_for_each_name_and_uses_no_attempt() -> None:
    app, passed = App(), list[str]()

    @app.job
    def page() -> None:
        passed.append("page")

    @app.job(max_attempts=1)
    def work() -> None:
        job = current_job()
        passed.append("start")
        job.step("step", str)
        passed.append("step")
        for number in range(job.load("cursor", 0), 3):
            job.save("cursor", number + 1)
        passed.append("save")
        job.receive("approval")
        passed.append("message")
        with app.batch("pages") as batch:
            page.options(batch=batch).enqueue()
        passed.append("close")
        job.wait(batch)
        passed.append("wait")

    with app.testing(interrupt=True):
        handle = work.enqueue()
        handle.send("approval", True)
        handle.result()
    counts = Counter(passed)
    assert [counts[point] - counts["close"] for point in ("start", "step", "save", "message")] == [4, 3, 2, 1]
    assert (counts["wait"], counts["page"]) == (1, 1) and counts["close"] > 1


@pytest.mark.parametrize("interrupt,mails", [(False, 1), (True, 2)])
def test_interruption_shows_work_outside_a_step(interrupt: bool, mails: int) -> None:
    app, sent = App(), list[str]()

    @app.job
    async def work() -> None:
        sent.append("mail")
        await current_job().astep("pay", str)

    with app.testing(interrupt=interrupt):
        work.enqueue().result()
    assert len(sent) == mails


@pytest.mark.costly
@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize(
    "seed",
    [
        *range(QUICK_SEEDS),
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(QUICK_SEEDS, 100)),
    ],
)
def test_job_gives_its_uninterrupted_result_and_effects_or_is_refused(seed: int, interrupt: bool) -> None:
    fleet, meant = Fleet(seed), Fleet(seed)
    with fleet.app.testing(interrupt=interrupt) as worker:
        handle = fleet.program.enqueue()
        worker.drain()
        while name := handle.info().waiting_for:
            handle.send(name, answer(name))
            worker.drain()
        job = handle.info()
    if job.status == "completed":
        assert json.loads(job.result or "") == finish(meant.part(Uninterrupted(meant), ""))
        assert fleet.effects == meant.effects
        assert fleet.runs > 1 or not interrupt
    else:
        assert job.status == "failed" and any(refusal in str(job.reason) for refusal in fleet.refusals), job.reason
