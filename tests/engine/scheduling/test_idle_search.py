"""The search for idle workers has a budget, which an honest fleet does not reach."""

import pytest

from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.jobs.waiting import claim_or_register
from tests.operations.waiters import Waiters
from tests.support.queue import Queue

pytestmark = pytest.mark.costly

KINDS = tuple(f"{number:064}" for number in range(1_000))


def count_woken(queue: Queue, kinds: int, free_slots: list[set[int]], jobs: list[int]) -> int:
    """Register a worker for each set of the kinds that it has a slot for, and create jobs in one call."""
    clock = queue.stop_clock()
    client = queue.principal("c", "p", conductor=True)
    for number, free in enumerate(free_slots):
        spec = ClaimSpec(1, KINDS[:kinds], (30,) * kinds, tuple(int(kind in free) for kind in range(kinds)))
        client.execute(claim_or_register(client.caller, spec, f"w{number}"))
        clock.advance(0.001)
    client.create_many([{"kind": KINDS[kind], "project": "p"} for kind in jobs])
    return sum(Waiters(queue).notifications(f"w{number}") for number in range(len(free_slots)))


@pytest.mark.parametrize("jobs", [[*range(25)] * 4, [*range(50)], [49] * 25], ids=["mixed", "every kind", "one kind"])
def test_each_job_wakes_one_of_200_workers_with_50_kinds(unaudited: Queue, jobs: list[int]) -> None:
    free_slots = [{number // 8, 25 + number % 25, 49} for number in range(200)]
    assert count_woken(unaudited, 50, free_slots, jobs) == len(jobs)


def test_search_ends_when_its_budget_is_spent(unaudited: Queue) -> None:
    suitable = [{kind} for kind in range(40)]
    in_the_way = [{kind} for kind in range(100, 140)]
    assert 0 < count_woken(unaudited, 1_000, suitable + in_the_way, [*range(40)]) < 40
