"""Measure what `lane_list` costs the server, for callers who joined few or many quorums, or see every lane."""

from __future__ import annotations

import asyncio
from functools import partial

from benchmarks.fill import Filler, Place, in_parts, open_profile
from benchmarks.flat_rows import PROFILE, Run, Scene
from shampoo_queue import AsyncShampoo, Client, Shampoo

PROJECTS = 10
TOGETHER = 100  # calls on their way
LANE = 2.5  # MiB of a thousand while a server is filled, with their history
GRANTS = [f"project-{number}" for number in range(PROJECTS)]


def measure(run: Run) -> None:
    """Measure `lane_list` over lanes that grow in number."""
    with run.scene("lanes", run.size.lanes[-1] / 1000 * LANE + 10) as scene:
        if scene is None:
            return
        open_profile(scene.place, GRANTS)
        with Shampoo.connect(scene.server.url, profile=PROFILE) as queue:
            quorums = _open(queue, run)
            joined = run.size.joined[-1]
            before = 0
            # First those that the callers see, then those of quorums that only a star does.
            for lanes, where in zip(run.size.lanes, (quorums[:joined], quorums[joined:]), strict=True):
                make = partial(_lanes, scene.place, where)
                scene.filled("lanes", lanes - before, in_parts(scene.place, lanes - before, make))
                before = lanes
                _measure(scene, queue, f"{lanes:,} lanes", quorums[0])


def _open(queue: Shampoo, run: Run) -> list[str]:
    """Open the quorums, and let one caller join as many of the first as its name says."""
    for many in run.size.joined:
        queue.registry.add_principal(_joined(many), grants=GRANTS)
    queue.registry.add_principal("star", grants=["*"])
    return [
        queue.registry.open_quorum(
            GRANTS[number % PROJECTS], [_joined(many) for many in run.size.joined if number < many]
        )
        for number in range(run.size.quorums)
    ]


def _joined(many: int) -> str:
    return f"joined-{many}"


def _lanes(place: Place, quorums: list[str], filler: Filler, first: int, share: int) -> int:
    """Create lanes, many calls on their way together; every fifth lane then goes on to be worked at."""
    return asyncio.run(_created(place, quorums, first, share))


async def _created(place: Place, quorums: list[str], first: int, share: int) -> int:
    async with AsyncShampoo.connect(place.url, profile=place.profile) as queue:
        conductor = queue.client("conductor", holder="fill")

        async def create(number: int) -> None:
            lane = await conductor.lane_create(
                quorum_id=quorums[number % len(quorums)], repo="shop/website", branch=f"lane/{number}"
            )
            if number % 5 == 0:
                await conductor.lane_set_state(lane_id=lane.lane_id, state="in_progress")

        for start in range(first, first + share, TOGETHER):
            await asyncio.gather(*map(create, range(start, min(start + TOGETHER, first + share))))
    return share


def _measure(scene: Scene, queue: Shampoo, case: str, quorum_id: str) -> None:
    callers = {f"joined {many:,}": queue.client(_joined(many), holder="h") for many in scene.run.size.joined}
    callers["star"] = queue.client("star", holder="h")
    for who, client in callers.items():
        scene.measure(f"lane_list, {who}", case, partial(_list, client))
    scene.measure("lane_list, star, one quorum", case, partial(_list, callers["star"], quorum_id=quorum_id))
    scene.measure("lane_list, star, one project", case, partial(_list, callers["star"], project=GRANTS[0]))
    scene.measure("lane_list, star, one state", case, partial(_list, callers["star"], state="in_progress"))


def _list(client: Client, **filters: str) -> None:
    if not client.lane_list(limit=50, **filters).lanes:
        raise RuntimeError("no lane is seen")
