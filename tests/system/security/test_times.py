"""How long a call over HTTP takes tells nothing of what is hidden: in both worlds it takes equally long."""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.transport import scripts
from tests.support.http_server import RunningServer
from tests.support.queue import Engine, Queue
from tests.system.parity.doors import Python
from tests.system.security.leaks import planted
from tests.system.security.times import Compared, compare
from tests.system.security.worlds import World, conceal, furnish

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("engine", ["embedded"], indirect=True),
]

SAMPLES = 20_000  # of each arm
RECORD = Path(__file__).parents[3] / "docs" / "verification" / "times.json"
# Who asks, and for what; `$hidden …` is an id that is hidden in one world and names nothing in the other.
CALLS: dict[str, tuple[str, dict[str, Any]]] = {
    "job_release": ("w", {"job_id": "$hidden job"}),
    "job_complete": ("w", {"job_id": "$hidden job", "outcome": "completed"}),
    "job_claim": ("w", {"kind": "hidden-kind"}),
    "lane_review": ("w", {"lane_id": "$hidden lane", "decision": "submit"}),
    "lane_create": ("boss", {"quorum_id": "$hidden quorum"}),
    "lane_list": ("w", {}),
}


@pytest.fixture
def door(engine: Engine) -> Iterator[RunningServer]:
    with RunningServer(engine.url) as served:
        yield served


@pytest.fixture
def worlds(engine: Engine) -> Iterator[list[World]]:
    """A world that is full of what is hidden, and one without it."""
    made = [World(Python(Queue(engine), None), full, None) for full in (True, False)]
    for world in made:
        furnish(world)
        conceal(world, lanes=True, settings=False)
    yield made
    for world in made:
        world.queue.close()


def timed(door: RunningServer, worlds: list[World], tool: str) -> Compared:
    """Let both worlds be asked for the same, under each of the hidden names by turns."""
    client_id, arguments = CALLS[tool]
    arms = []
    for world in worlds:
        token, requests = world.door.token(client_id), set[bytes]()
        for n in (1, 2):
            given = {name: world.ids.get(f"{value[1:]} {n}", value) for name, value in arguments.items()}
            requests.add(door.encode("POST", f"/v1/tools/{tool}", json.dumps(given).encode(), token=token))
        arms.append(itertools.cycle(sorted(requests)).__next__)
    return compare(door.port, SAMPLES, arms)


@pytest.fixture(scope="module")
def record() -> Iterator[dict[str, Compared]]:
    """Keep what was found, for the page: with RECORD set, in the file that it is made from."""
    found: dict[str, Compared] = {}
    yield found
    if os.environ.get("RECORD"):
        RECORD.write_text(json.dumps({tool: asdict(each) for tool, each in found.items()}, indent=1) + "\n", "utf-8")


@pytest.mark.parametrize("tool", CALLS)
def test_a_call_takes_equally_long_whatever_is_hidden(
    door: RunningServer, worlds: list[World], tool: str, record: dict[str, Compared], capsys: pytest.CaptureFixture[str]
) -> None:
    found = record[tool] = timed(door, worlds, tool)
    with capsys.disabled():
        print(f"\n{tool}: {found}")
    assert found.alike
    assert found.power >= 0.9


def test_a_planted_leak_of_time_is_found(
    door: RunningServer, worlds: list[World], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lua = planted(tmp_path, "time", scripts.folder())
    for world in worlds:
        world.queue.use_scripts(lua)
    found = timed(door, worlds, "job_release")
    with capsys.disabled():
        print(f"\nplanted: {found}")
    assert not found.alike
