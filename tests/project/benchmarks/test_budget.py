"""The budget of a job, measured in its tiniest form, so that its code cannot rot; and its page, against its figures."""

from __future__ import annotations

import json
import re
from collections import Counter
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from benchmarks import budget_ways
from benchmarks.budget import FLAMES, MEASURED, PAGE, ROADS, Size, Stacks, run, server_parts
from benchmarks.budget_docs import SECTIONS, documented, tables
from benchmarks.budget_flame import drawn
from benchmarks.budget_stacks import ENV, KERNEL, PARTS, Sampled, by_part, part_of, read, scaled, spent
from benchmarks.environments import Environments
from benchmarks.pages import filled
from tests.conftest import IN_CI, no_redis
from tests.support.servers import redis

TINY = Size(rounds=1, window=0.3, warm=0.05, sampled=1, floor=0.05, way_rounds=1, way_window=0.2)
IMAGES = PAGE.parent / "images"
# Folders, and files of Python: frames are named by module and function alone.
OF_A_MACHINE = re.compile(r"(?<!www\.w3\.org)/\w+/|\bpyenv\b|\bhome\b|site-packages|\.py\b")


@pytest.fixture(scope="module")
def environments() -> Environments:
    """Where py-spy is; it is installed where it is missing."""
    found, missing = Environments(), ""
    if not found.ready(ENV):
        try:
            found.make(ENV)
        except RuntimeError as error:
            missing = f"py-spy cannot be installed: {error}"
    if missing:
        assert not IN_CI, missing
        pytest.skip(missing)
    return found


def measured(environments: Environments, *steps: str, roads: tuple[str, ...] = (), groups: tuple[str, ...] = ()) -> Any:
    if redis() is None:
        no_redis()
    found, stacks = run(TINY, environments, steps, [one for one in ROADS if one.name in roads], groups)
    return json.loads(json.dumps(found)), stacks


def test_the_parts_of_a_job_add_up_to_its_time_by_the_clock(environments: Environments) -> None:
    found, stacks = measured(environments, "roads", roads=("create", "bulk", "turn"))
    create, bulk, turn = found["roads"]
    _adds_up(found)
    for road in (create, turn):  # one call after the other: client and server never work at the same time
        assert road["at_once_us"] < 0.2 * road["wall_us"]
    assert (create["calls"]["evalsha"][0], create["round_trips"]) == (pytest.approx(1, abs=0.05),) * 2
    assert bulk["round_trips"] < 0.1 and turn["round_trips"] < 0.1
    assert create["calls"]["xadd"][0] == pytest.approx(1, abs=0.05)
    assert create["bytes_in"] > 100 > create["bytes_out"]
    assert tables(found).count("\n| --- |") == sum(needed == "roads" for _, needed in SECTIONS.values())
    _draws(stacks)


@pytest.mark.slow
@pytest.mark.timeout(400)  # some thirty processes, one after the other
def test_every_road_and_every_way_can_be_measured(environments: Environments) -> None:
    found, _ = measured(
        environments, "roads", "ways", roads=tuple(road.name for road in ROADS), groups=tuple(budget_ways.GROUPS)
    )
    _adds_up(found)
    wait = {road["name"]: road for road in found["roads"]}["wait"]
    assert wait["calls"]["evalsha"][0] >= 3 and wait["calls"]["blpop"][0] > 0  # one creates it, two claim and complete
    assert [row["what"] for row in found["ways"]] == [way.what for ways in budget_ways.GROUPS.values() for way in ways]
    assert min(row["rate"] for row in found["ways"]) > 0


def _adds_up(found: Any) -> None:
    for road in found["roads"]:
        figures = [*road["client"].values(), *road["server"].values(), road["elsewhere_us"], road["at_once_us"]]
        assert min(figures) >= 0
        assert list(road["client"]) == [*PARTS, KERNEL]
        assert sum(road["client"].values()) == pytest.approx(road["client_us"]) and road["client_us"] > 0
        assert sum(road["server"].values()) == pytest.approx(road["server_us"])
        both = road["client_us"] + road["server_us"]
        assert both + road["elsewhere_us"] - road["at_once_us"] == pytest.approx(road["wall_us"])
        assert min(road["elsewhere_us"], road["at_once_us"]) == 0
        # By the server's own account, a script takes longer than what it calls.
        (turn,) = road["turns"]
        assert turn["calls"]["evalsha"][1] >= sum(us for name, (_, us) in turn["calls"].items() if name == "xadd")
        assert sum(road["server"].values()) >= turn["server_us"] - 1e-6
        assert road["x_floor"] == pytest.approx(road["rate"] / road["floor"]["rate"])


def _draws(stacks: Stacks) -> None:
    """What is drawn of a real process names functions, and no folder of this machine."""
    picture = drawn("a loop", stacks["create"])
    ElementTree.fromstring(picture)
    assert "shampoo_queue.client.facade:Client.job_create" in picture
    assert not OF_A_MACHINE.search(picture)


def test_each_way_is_held_against_the_first_of_its_table(environments: Environments) -> None:
    found, _ = measured(environments, "pieces", "ways", groups=("create",))
    rows = found["ways"]
    assert [row["what"] for row in rows] == [way.what for way in budget_ways.GROUPS["create"]]
    for row in rows:
        assert row["x_first"] == pytest.approx(row["rates"][0] / rows[0]["rates"][0], rel=0.01)
        assert min(row["server_us"], row["client_us"] + 1) > 0  # the system counts a process' time by hundredths
    pieces = found["pieces"]
    assert min(pieces.values()) >= 0
    assert {"a script that does nothing", "a result, made", "a result, checked by pydantic"} <= pieces.keys()
    assert tables(found).count("\n| --- |") == 2


# What is made of samples ------------------------------------------------------------------------------------------

RAW = """\
<module> (/home/ada/queue/run.py);work_loop (ours.py);check (shampoo_queue/contract/__init__.py) 3
<module> (runpy.py);Connection.read (/opt/env/lib/python3.11/site-packages/redis/connection.py) 1
work_loop (ours.py) 4
"""


def test_frames_are_named_by_module_and_function_alone() -> None:
    stacks = read(RAW)
    assert sum(stacks.values()) == 8
    names = {frame for stack in stacks for frame in stack}
    assert {"run:<module>", "shampoo_queue.contract:check", "redis.connection:Connection.read"} <= names
    assert not OF_A_MACHINE.search(" ".join(names))


@pytest.mark.parametrize(
    ("stack", "part"),
    [
        (
            ("ours:work_loop", "shampoo_queue.contract:check", "pydantic.main:BaseModel.model_validate"),
            "check the arguments",
        ),
        (("ours:work_loop", "shampoo_queue.operations.tools:digest_of", "json:dumps"), "request ids, digests"),
        (
            ("shampoo_queue.transport.sync_io:Wire._converse", "redis.connection:Connection.pack_command"),
            "spell and pack",
        ),
        (("redis._parsers.hiredis:_HiredisParser.read_response",), "read the reply"),
        (("shampoo_queue.contract:made",), "make the result"),
        (("shampoo_queue.transport.sync_io:Wire.run", "abc:__instancecheck__"), "carry the move"),
        (("redis.connection:ConnectionPool.release",), "connections of redis-py"),
        (("threading:Thread.run", "shampoo_queue.worker.slots:ThreadSlots._serve"), "worker"),
        (("asyncio.base_events:BaseEventLoop._run_once",), "event loop, threads"),
        (("somewhere:else",), "the program"),
        ((KERNEL,), KERNEL),
    ],
)
def test_the_innermost_frame_that_is_known_tells_the_part(stack: tuple[str, ...], part: str) -> None:
    assert part_of(stack) == part


def test_what_no_sample_shows_was_spent_in_system_calls() -> None:
    found = Sampled(read(RAW), looks=80)
    parts = by_part(spent(found, wall_us=100.0, cpu_us=40.0))
    assert parts["check the arguments"] == pytest.approx(3 / 80 * 100)
    assert parts[KERNEL] == pytest.approx(40 - 8 / 80 * 100)
    assert sum(parts.values()) == pytest.approx(40)
    # More samples than there was processor time for: a process that holds the lock may wait for a processor.
    parts = by_part(spent(found, wall_us=100.0, cpu_us=8.0))
    assert parts[KERNEL] == 0
    assert sum(parts.values()) == pytest.approx(8)
    assert sum(scaled(spent(found, 100.0, 40.0), 7.0).values()) == pytest.approx(7)
    with pytest.raises(RuntimeError, match="do nothing"):
        spent(Sampled(Counter(), looks=80), 100.0, 40.0)


def test_boxes_are_as_wide_as_what_they_spent() -> None:
    picture = drawn("three <parts>", {("a:f", "a:g"): 30.0, ("a:f",): 10.0, (KERNEL,): 60.0})
    boxes = [one for one in ElementTree.fromstring(picture).iter() if one.tag.endswith("}g") and len(one) > 1]
    widths = {box[0].text: float(box[1].attrib["width"]) for box in boxes if box[0].text}
    assert widths["a:f: 40.0 µs, 40.0 %"] == pytest.approx(480)
    assert widths["a:g: 30.0 µs, 30.0 %"] == pytest.approx(360)
    assert widths[f"{KERNEL}: 60.0 µs, 60.0 %"] == pytest.approx(720)


def test_the_clock_of_scripts_never_makes_a_part_negative() -> None:
    calls = {"evalsha": (1.0, 50.0), "xadd": (1.0, 20.0), "blpop": (1.0, 5.0)}
    parts = server_parts({"calls": calls, "server_us": 80.0})
    assert list(parts.values()) == [30.0, 20.0, 5.0, 25.0]
    assert min(server_parts({"calls": calls, "server_us": 10.0}).values()) == 0


# The page ---------------------------------------------------------------------------------------------------------


def test_the_page_says_what_was_measured() -> None:
    page, found = PAGE.read_text("utf-8"), json.loads(MEASURED.read_text("utf-8"))
    assert documented(page, found) == page, "run python -m benchmarks.budget --docs"
    assert re.findall(r"<!-- budget: (\w+) -->", page).count("end") == len(SECTIONS) + 1


def test_a_section_without_its_place_is_named() -> None:
    page = "a\n<!-- x: one -->\nold\n<!-- x: end -->\nb\n"
    assert filled(page, "x", {"one": "new"}) == "a\n<!-- x: one -->\n\nnew\n\n<!-- x: end -->\nb\n"
    with pytest.raises(KeyError, match="0 places for two"):
        filled(page, "x", {"two": "new"})


@pytest.mark.parametrize("name", FLAMES)
def test_the_flame_graphs_of_the_page_are_small_and_name_no_machine(name: str) -> None:
    path = Path(IMAGES, f"flame-{name}.svg")
    picture = path.read_text("utf-8")
    assert path.stat().st_size < 150_000
    assert not OF_A_MACHINE.search(picture)
    assert not re.findall(r"https?://(?!www\.w3\.org/)", picture)
    assert f"images/{path.name}" in PAGE.read_text("utf-8")
