"""A claim with many kinds compares only a few of them, and must choose as if it had compared all."""

import pytest

from shampoo_queue import Client
from tests.operations.helpers import worker_claim
from tests.support.queue import Clock, Queue

KINDS = [f"k{n}" for n in range(20)]


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("conductor", "", "other", conductor=True)


def create(client: Client, *jobs: tuple[str, int], project: str = "") -> None:
    """Create jobs from their kinds and priorities."""
    client.create_many({"kind": kind, "priority": priority, "project": project} for kind, priority in jobs)


def create_backlog(client: Client, project: str = "") -> None:
    """Give each kind three jobs. All those of a kind are older than those of the next."""
    create(client, *((kind, 0) for kind in KINDS for _ in range(3)), project=project)


def claim_singly(client: Client, count: int, full: tuple[str, ...] = ()) -> list[str]:
    return [kind for _ in range(count) for kind in worker_claim(client, KINDS, full=full).kinds]


@pytest.mark.parametrize("foreign_priorities", [(), (0, 0), (9,), (9, 9)], ids=str)
def test_turns_own_kind_wins_among_equal_priorities(client: Client, foreign_priorities: tuple[int, ...]) -> None:
    create(client, *((f"foreign{n}", priority) for n, priority in enumerate(foreign_priorities)))
    create_backlog(client)
    assert worker_claim(client, KINDS, 20).kinds == KINDS
    assert claim_singly(client, 5) == KINDS[:5]


@pytest.mark.parametrize(
    ("jobs", "expected"),
    [
        ([("k17", 5)], ["k17"]),
        ([("k17", 5), ("k12", 7), ("k7", 6)], ["k12", "k7", "k17"]),
        ([("k17", 5), ("k12", 5), ("k7", 5)], ["k7", "k12", "k17"]),
        ([("foreign", 9), ("k17", 5)], ["k17"]),
        ([("foreign", 9), ("alien", 8), ("k17", 5)], ["k17"]),
    ],
    ids=["one", "several", "equals go by the claim's order", "behind another worker's", "behind two"],
)
def test_higher_priority_goes_first(client: Client, jobs: list[tuple[str, int]], expected: list[str]) -> None:
    create_backlog(client)
    create(client, *jobs)
    assert claim_singly(client, len(expected) + 1) == [*expected, KINDS[len(expected)]]


@pytest.mark.parametrize("blocker", ["slots", "limit"])
def test_urgent_kinds_that_cannot_run_hide_no_other(queue: Queue, client: Client, blocker: str) -> None:
    create_backlog(client)
    create(client, ("k18", 9), ("k19", 8), ("k12", 5))
    full = ("k18", "k19") if blocker == "slots" else ()
    if blocker == "limit":
        for kind in ("k18", "k19"):
            queue.shampoo.ops.pause("kind", kind)
    assert claim_singly(client, 2, full) == ["k12", "k1"]


def test_kind_yields_to_a_competitor_behind_other_workers_kinds(client: Client) -> None:
    create(client, ("k5", 5), ("k5", 0), ("foreign", 5), ("alien", 5), ("k12", 3))
    create_backlog(client, "other")
    reply = worker_claim(client, KINDS, 44)  # each of the 22 turns gets two jobs
    assert (reply.kinds[:2], reply.projects[:2]) == (["k5", "k12"], ["", ""])


def test_project_with_one_kind_gets_its_turn(client: Client) -> None:
    create(client, ("k5", 0))
    create_backlog(client, "other")
    assert worker_claim(client, KINDS, 2).projects == ["", "other"]
