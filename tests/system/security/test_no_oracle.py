"""Whoever calls learns the same, writes the same and wakes the same, whatever is hidden from him."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.conftest import REAL, program
from tests.support.queue import Engine, Queue
from tests.support.servers import Server
from tests.system.parity.conftest import Open
from tests.system.parity.doors import HANDSHAKE, NOTHING, Door, Http, Python, message
from tests.system.security.calls import Calls, walk
from tests.system.security.leaks import planted
from tests.system.security.worlds import Call, World, conceal, even, furnish

START = 1_800_000_000_000
# The slow tier makes 100,000 calls: at each door in so many pairs of worlds, and so many in each.
DOORS = {"python": (20, 2_000), "asyncio": (6, 2_000), "http": (9, 2_000), "command line": (4, 500)}
DOORS |= {"mcp-http-2025": (4, 2_000), "mcp-http-2026": (4, 2_000)}
DOORS |= {"mcp-stdio-2025": (3, 2_000), "mcp-stdio-2026": (3, 2_000)}


def pair(
    opening: Callable[[], Door],
    *,
    lanes: bool,
    settings: bool = True,
    stopped: bool = True,
    changed: Callable[[Path], Path] | None = None,
) -> tuple[World, World]:
    """Make a world that is full of what is hidden, and one without it; ``changed`` gives other scripts."""

    def made(full: bool) -> World:
        door = opening()
        world = World(door, full, door.queue.stop_clock(START) if stopped else None)
        if changed and door.queue.lua_folder:
            door.queue.use_scripts(changed(door.queue.lua_folder))
        furnish(world)
        conceal(world, lanes=lanes, settings=settings)
        return world

    full, empty = made(True), made(False)
    even(full, empty)
    assert full.written() == empty.written()
    return full, empty


@pytest.mark.parametrize("engine", REAL, indirect=True)
@pytest.mark.parametrize("lanes", [True, False])
def test_a_sample_of_calls_tells_nothing_of_what_is_hidden(library: Callable[[], Door], lanes: bool) -> None:
    """Lanes are hidden from all but conductors, so a conductor lists them only where none is hidden."""
    heard = walk(pair(library, lanes=lanes), Calls(7, lanes), 300)
    assert len(heard) > 12 and heard["ok"] > 100, "calls of every sort were made"


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
@pytest.mark.parametrize("name", ["http", "mcp-http-2026"])
def test_a_sample_of_calls_over_the_net_tells_nothing_of_what_is_hidden(opened: Open, name: str) -> None:
    heard = walk(pair(partial(opened, name), lanes=True, stopped=False), Calls(8, True), 100)
    assert heard["ok"] > 30


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
def test_no_id_of_a_request_counts_what_others_ask(opened: Open) -> None:
    """Numbered over all callers, the ids of one's own requests would tell how busy others are."""
    door = opened("mcp-http-2025")
    assert isinstance(door, Http)
    for client_id in ("w", "other"):
        door.queue.principal(client_id)

    def ids(client_id: str) -> tuple[str, str]:
        reply = door.post("/mcp", message(1, HANDSHAKE, "job_claim", "{}", NOTHING), door.token(client_id), {})
        return reply.headers["x-request-id"], reply.json()["result"]["_meta"]["shampoo/request_id"]

    own = [(ids("w"), ids("other"))[0] for _ in range(5)]
    assert len({request_id[:4] for request_id, _ in own}) > 1
    numbers = [int(request_id.rpartition(".")[2]) for _, request_id in own]
    assert numbers == [*range(numbers[0], numbers[0] + 5)]


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
@pytest.mark.parametrize("name", DOORS)
def test_a_hundred_thousand_calls_tell_nothing_of_what_is_hidden(
    opened: Open, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    heard, (pairs, calls) = Counter[str](), DOORS[name]
    for seed in range(pairs):
        lanes = bool(seed % 2)
        worlds = pair(partial(opened, name), lanes=lanes, stopped=name == "python")
        heard += walk(worlds, Calls((name, seed), lanes), calls)
    with capsys.disabled():
        print(f"\n{name}: {heard.total():,} calls alike in both worlds, {heard['ok']:,} of them answered")


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
@pytest.mark.parametrize("leak", ["an answer", "a waking", "a write"])
def test_a_planted_leak_is_found(engine: Engine, tmp_path: Path, leak: str) -> None:
    worlds = pair(lambda: Python(Queue(engine), None), lanes=True, changed=partial(planted, tmp_path, leak))
    with pytest.raises(AssertionError, match=r"^call \d+|wrote where"):
        walk(worlds, Calls(7, True), 600)
    for world in worlds:
        world.queue.close()


# What a call costs ------------------------------------------------------------------------------------------------


def exhausted(server: Any, world: World, call: Call) -> Counter[str]:
    """Make a call, and give how often each command ran for it, those of scripts included."""
    server.config_resetstat()
    world.play(call)
    stats: dict[str, Any] = server.info("commandstats")
    ours = ("cmdstat_config", "cmdstat_info")
    counts = Counter({name[8:]: stat["calls"] for name, stat in stats.items() if not name.startswith(ours)})
    counts["evalsha"] -= counts.pop("script|load", 0)  # the first to run a script sends it, and asks again
    return counts


def compare(server: Server, calls: int, **how: Any) -> None:
    """Let calls cost the same in both worlds, on a server that nobody else uses.

    What operators limit or drain, and callers who wait, are of the whole profile: claims and creations look them up.
    Where nothing is there, one HMGET more makes up for what it takes to read something; see `test_times`.
    """
    engine, drawn = Engine("own", server.url, lambda: None), Calls(11, True)
    worlds = pair(lambda: Python(Queue(engine), None), lanes=True, **how)
    with server.client() as client:
        for n in range(calls):
            call = drawn.next(worlds[0])
            hidden, missing = (exhausted(client, world, call) for world in worlds)
            missing["hmget"] -= missing["hmget"] == hidden["hmget"] + 1
            alike = hidden == missing or (how["settings"] and call.tool in ("job_claim", "job_create"))
            assert alike, f"call {n}: {call}"
    for world in worlds:
        world.queue.close()


@pytest.mark.parametrize("binary", ["valkey", "redis"])
def test_a_call_costs_the_same_commands_whatever_is_hidden(binary: str, tmp_path: Path) -> None:
    """The exact form of "it takes no longer", but for one command."""
    found = program(binary)
    with Server(found, tmp_path) as server:
        for settings in (False, True):
            compare(server, 200, settings=settings)
        with pytest.raises(AssertionError, match=r"^call \d+"):
            compare(server, 200, settings=False, changed=partial(planted, tmp_path / "lua", "a command"))
