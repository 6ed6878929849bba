"""A request that the network held back arrives after its retry was told that there is nothing, or no: it stays so."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import ToolError
from shampoo_queue.contract.errors import Unauthenticated
from shampoo_queue.operations.jobs import CREATE
from tests.conftest import REAL
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Queue
from tests.system.faults.cases import Stage
from tests.system.faults.flavours import Asyncio, Blocking

pytestmark = pytest.mark.parametrize("engine", REAL, indirect=True)

Act = Callable[[Blocking | Asyncio], Any]
Since = Callable[[Stage], Any]


def refused(act: Act) -> Act:
    def acted(mode: Blocking | Asyncio) -> None:
        with pytest.raises(ToolError):
            act(mode)

    return acted


def sent(queue: Queue, script: str, number: int, *arguments: str) -> Any:
    """Send a script as a library does in one of its slots."""
    return queue.run_script(script, "c", "h", f"~a-client.0.{number}", "a-client.0", "-", "", *arguments)


def raise_quota(stage: Stage) -> None:
    stage.queue.shampoo.ops.change_setting("max_jobs", 9)


CASES: dict[str, tuple[Since, Act, Since]] = {  # what was before, the call, and what came since
    "a claim that found nothing": (
        bool,
        lambda mode: mode.tool("w", "job_claim"),
        lambda stage: stage.queue.create(stage.conductor, project="p"),
    ),
    "claims that found nothing": (
        bool,
        lambda mode: mode.library("w", "claim_many", 10),
        lambda stage: stage.queue.create(stage.conductor, 10, project="p"),
    ),
    "a job that was refused": (
        lambda stage: stage.queue.shampoo.ops.change_setting("max_jobs", 0),
        refused(lambda mode: mode.tool("c", "job_create", kind="k", project="p")),
        raise_quota,
    ),
    "jobs of which one was refused": (
        lambda stage: stage.queue.shampoo.ops.change_setting("max_jobs", 1),
        lambda mode: mode.library("c", "create_many", [{"kind": "k", "project": "p"}] * 2),
        raise_quota,
    ),
    "a grant that was there": (
        bool,
        lambda mode: mode.registry("grant", "w", "p"),
        lambda stage: stage.queue.shampoo.registry.revoke("w", "p"),
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_a_late_copy_of_a_call_that_left_nothing_to_remember_changes_nothing(
    name: str, queue: Queue, proxy: Proxy, connect: Callable[..., Blocking | Asyncio]
) -> None:
    before, act, since = CASES[name]
    stage = Stage(queue)
    stage.load_scripts()
    before(stage)
    mode = connect(queue, proxy.url)
    stale = proxy.plan(Kind.HOLD_REQUEST)
    act(mode)
    since(stage)
    facts = queue.contents()
    assert stale.deliver()
    assert queue.contents() == facts


def test_a_late_copy_finds_that_its_call_is_over_beside_the_answers_of_an_earlier_one(
    queue: Queue, proxy: Proxy, connect: Callable[..., Blocking | Asyncio]
) -> None:
    stage = Stage(queue)
    stage.load_scripts()
    queue.create(stage.conductor, 3, project="p")
    mode = connect(queue, proxy.url)
    assert len(mode.library("w", "claim_many", 10)) == 3
    stale = proxy.plan(Kind.HOLD_REQUEST)
    assert not mode.library("w", "claim_many", 10)
    queue.create(stage.conductor, 3, project="p")
    facts = queue.contents()
    assert stale.deliver()
    assert queue.contents() == facts


def test_a_late_closing_leaves_what_a_later_call_came_to(queue: Queue) -> None:
    """It would let a late copy of that one take it for an earlier one's, and act."""
    queue.principal("c", "p", conductor=True)
    assert sent(queue, "jobs_create", 2, *CREATE.encode({"kind": "k", "project": "p"}), "0", "-") == [b""]
    facts = queue.contents()
    sent(queue, "call_close", 1)
    assert queue.contents() == facts
    sent(queue, "call_close", 3)
    assert queue.contents() != facts


def test_what_a_closed_call_came_to_can_still_be_asked_for(
    queue: Queue, proxy: Proxy, connect: Callable[..., Blocking | Asyncio]
) -> None:
    """Also where its last move came to nothing, and when a later call was closed that came to nothing at all."""
    stage = Stage(queue)
    stage.load_scripts()
    queue.create(stage.conductor, 2, project="p")
    mode = connect(queue, proxy.url)
    won: list[Any] = []
    for found in (2, 0):
        lost = proxy.plan(Kind.LOSE_REPLY)
        claims = mode.library("w", "claim_many", 10)
        assert lost.triggered.is_set()
        assert len(claims) == found
        won += claims
        for claim in won:
            assert mode.tool("w", "job_claim", request_id=claim.meta.request_id)["job_id"] == claim.job_id


def test_each_job_of_a_repeated_batch_can_be_asked_for(queue: Queue) -> None:
    """One that was refused at first is made by the repeat, when the other stands."""
    queue.principal("c", "p", conductor=True)
    jobs = [CREATE.encode({"kind": "k", "project": "p", "payload": payload}) for payload in ("long", "")]
    together = [part for job in jobs for part in (*job, "0", "-")]
    queue.shampoo.ops.change_setting("payload_max", 3)
    assert sent(queue, "jobs_create", 2, *together) == [b"QUOTA_EXCEEDED payload", b""]
    queue.shampoo.ops.reset_setting("payload_max")
    assert sent(queue, "jobs_create", 2, *together) == [b"", jobs[1][0].encode()]
    for number, job in enumerate(jobs, 1):
        assert sent(queue, "job_create", number, *job) == [job[0].encode(), b"replay"]


@pytest.mark.parametrize("name", ["job_claim", "claim_many"])
def test_nothing_is_written_for_who_is_nobody(
    name: str, queue: Queue, proxy: Proxy, connect: Callable[..., Blocking | Asyncio]
) -> None:
    Stage(queue).load_scripts()
    mode = connect(queue, proxy.url)
    lost = proxy.plan(Kind.LOSE_REPLY)
    with pytest.raises(Unauthenticated):
        mode.library("nobody", name, *([5] if name == "claim_many" else []))
    assert lost.triggered.is_set()
    assert not [key for key in queue.snapshot() if key.endswith(":nobody")]


def test_what_a_call_came_to_can_still_be_asked_for(
    queue: Queue, proxy: Proxy, connect: Callable[..., Blocking | Asyncio]
) -> None:
    stage = Stage(queue)
    stage.load_scripts()
    mode = connect(queue, proxy.url)
    proxy.plan(Kind.LOSE_REPLY)
    made = mode.tool("c", "job_create", kind="k", project="p")
    given = {"kind": "k", "project": "p", "request_id": made.meta.request_id}
    assert mode.tool("c", "job_create", **given) == made
    assert mode.tool("c", "job_create", kind="k", project="p") != made
