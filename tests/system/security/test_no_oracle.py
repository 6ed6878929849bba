"""A caller cannot distinguish a profile with hidden entries from one without them."""

import random
import re
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import chain
from pathlib import Path

import pytest

from shampoo_queue.contract import BY_NAME
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from tests.support.interfaces import Http, OpenInterface, Python
from tests.support.queue import Engine, Queue
from tests.support.servers import Server, valkey
from tests.system.security.calls import (
    PROBES,
    WORKERS,
    generate_call,
    generate_spec,
    probe_hidden_entries,
    use_live_claims,
)
from tests.system.security.worlds import (
    METHODS,
    Call,
    World,
    add_hidden_controls,
    create_worlds,
    promote_timers,
    run_hidden_activity,
)

Worlds = tuple[World, World]

# Deliberate leaks that prove the comparisons can fail: Lua file, old text, new text.
_READ = "local job = Records.read(ctx, job_id)"
_WAKE = "local woken = wake_idle("
_WAKE_FOR_ANY_PROJECT = f"if queue.project == 'hidden' then queue = Queues.get(ctx, 'p', queue.kind) end {_WAKE}"
LEAKS = {
    "response": ("engine/store/records", "Auth.covers(ctx, job and job.project or '') and job", "job"),
    "wakeup": ("engine/scheduling/idle_workers", _WAKE, _WAKE_FOR_ANY_PROJECT),
    # With `pcall`, because a read-only script would otherwise fail, and so leak through its response.
    "write": ("engine/store/records", _READ, f"{_READ} if job then redis.pcall('HINCRBY', job.key, 'reads', 1) end"),
    "cost": ("engine/store/records", _READ, f"{_READ} if job then redis.call('EXISTS', job.key) end"),
}


def compare_behavior(full: World, empty: World, steps: int, seed: str = "") -> None:
    """Make the same random calls in both worlds, and compare responses, wake-ups and stored data."""
    rng = random.Random(seed)
    add_hidden_controls(full, empty)
    for _ in range(steps * 3 // 4):
        if rng.random() < 0.1:
            run_hidden_activity(full, empty, rng)
        compare_step(full, empty, rng)
    promote_timers(full, empty)
    hidden = full.hidden_data()
    for call in probe_hidden_entries(full):
        assert full.observe(call) == empty.observe(call), f"response differs: {call}"
    assert full.hidden_data() == hidden, "write to a hidden entry"

    # Any claim promotes hidden timers too, so let them all pass before checking that calls leave hidden data alone.
    full.clock.advance(3_600)
    empty.clock.advance(3_600)
    promote_timers(full, empty)
    hidden = full.hidden_data()
    for _ in range(steps // 4):
        compare_step(full, empty, rng)
    for call in use_live_claims(full):
        assert full.observe(call) == empty.observe(call), f"response differs: {call}"
    assert full.hidden_data() == hidden, "write to a hidden entry"
    assert full.visible_data() == empty.visible_data()


def compare_step(full: World, empty: World, rng: random.Random) -> None:
    if rng.random() < 0.2:
        full.clock.advance(0.001)
        empty.clock.advance(0.001)
        client_id, spec = rng.choice(WORKERS), generate_spec(rng)
        claimed = full.start_waiting(client_id, spec)
        assert claimed == empty.start_waiting(client_id, spec), f"response differs: {client_id} {spec}"
    # The extra millisecond keeps timers apart. Ties would be promoted in the order of their random job IDs.
    seconds = 0.001 + (rng.choice((3, 3, 3, 700)) if rng.random() < 0.15 else 0)
    full.clock.advance(seconds)
    empty.clock.advance(seconds)
    call = generate_call(full, rng)
    assert full.observe(call) == empty.observe(call), f"response differs: {call}"
    assert full.wakeups() == empty.wakeups(), f"wakeup differs: {call}"


@pytest.mark.parametrize(
    ("name", "lanes", "steps"),
    [
        ("python", True, 250),
        pytest.param("http", True, 250, marks=pytest.mark.integration),
        # Without hidden lanes, the conductor's lane_list is compared too.
        *(pytest.param("python", lanes, 700, marks=pytest.mark.integration) for lanes in (True, False)),
        *(pytest.param("python", lanes, 1_200, marks=pytest.mark.slow) for lanes in (True, False)),
        *(pytest.param(name, True, 250, marks=pytest.mark.slow) for name in ("cli", "mcp-http")),
    ],
)
def test_hidden_entries_have_no_visible_effect(
    open_interface: OpenInterface, name: str, lanes: bool, steps: int
) -> None:
    full, empty = create_worlds(open_interface(name), open_interface(name), lanes=lanes)
    compare_behavior(full, empty, steps, seed=f"{name} {lanes} {steps}")
    assert len(full.codes) >= 10 and full.codes["ok"] > steps / 4, "the calls are not varied enough"
    if steps >= 700:
        assert [name for name in (*METHODS, "after", "unique_key", "tick") if not full.successes[name]] == []


def test_every_tool_is_probed() -> None:
    assert PROBES.keys() == BY_NAME.keys()


def test_generated_request_ids_do_not_count_other_callers(open_interface: OpenInterface) -> None:
    mcp = open_interface("mcp-http")
    assert isinstance(mcp, Http)
    mcp.queue.principal("w")
    mcp.queue.principal("other")
    prefixes, numbers = set(), []
    for _ in range(5):
        mcp.call("other", "job_claim")
        mcp.call("w", "job_claim")
        prefixes.add(mcp.last_response.headers["x-request-id"][:4])
        numbers.append(int(mcp.last_response.json()["result"]["_meta"]["shampoo/request_id"].rpartition(".")[2]))
    assert len(prefixes) > 1
    assert numbers == list(range(numbers[0], numbers[0] + 5))


@pytest.fixture
def worlds(tmp_path: Path) -> Iterator[Worlds]:
    """Two worlds on a server of their own, so that its statistics count only their commands."""
    with Server(valkey(), tmp_path) as server, ExitStack() as cleanup:
        first, second = (Python(Queue(Engine("private", server.url, server.stop)), "", cleanup) for _ in range(2))
        cleanup.callback(first.queue.shampoo.close)
        cleanup.callback(second.queue.shampoo.close)
        yield create_worlds(first, second)


def measure_cost(world: World, call: Call) -> Counter[str]:
    """Count the Redis commands that a call runs, including those inside scripts, and the bytes of its replies."""
    # Now and then a call does upkeep for the whole profile, whatever its arguments. Keep that out of the count.
    world.queue.command("DEL", world.queue.key("metrics"), world.queue.key("metrics_recent"))
    world.queue.command("HSET", world.queue.key("profile"), "hold_until", 2**50, "batches_due", 2**50)
    world.queue.command("CONFIG", "RESETSTAT")
    world.observe(call)
    info = world.queue.command("INFO", "commandstats", "stats").decode()
    world.extend_ttls()
    counters = re.findall(r"(cmdstat_\w+|total_net_output_bytes):(?:calls=)?(\d+)", info)
    return Counter({name.removeprefix("cmdstat_"): int(value) for name, value in counters})


def compare_costs(full: World, empty: World, steps: int, exempt: tuple[str, ...] = ()) -> None:
    """Compare the work that random calls cause, as a deterministic proxy for their response time."""
    for world in (full, empty):
        for tool, arguments in PROBES.items():  # load the scripts
            world.observe(Call("nobody", tool, arguments))
        # Setting the profile's earliest timer costs a command, so make that timer the same in both worlds.
        world.observe(Call("boss", "enqueue", {"kind": "timer", "project": "p", "delay_seconds": 1}))
    rng = random.Random(11)
    for call in chain(probe_hidden_entries(full), (generate_call(full, rng) for _ in range(steps))):
        hidden, missing = measure_cost(full, call), measure_cost(empty, call)
        if call.tool == "schedules":  # it also reads INFO, whose length varies by a few bytes from moment to moment
            assert abs(missing["total_net_output_bytes"] - hidden["total_net_output_bytes"]) < 30, call
            missing["total_net_output_bytes"] = hidden["total_net_output_bytes"]
        with_dummy_read = hidden + Counter(hmget=1)
        assert missing["total_net_output_bytes"] == hidden["total_net_output_bytes"], f"reply size differs: {call}"
        assert missing in (hidden, with_dummy_read) or call.tool in exempt, f"cost differs: {call}"


@pytest.mark.costly
@pytest.mark.parametrize("steps", [30, pytest.param(200, marks=pytest.mark.integration)])
def test_hidden_entries_do_not_change_commands_or_reply_sizes(worlds: Worlds, steps: int) -> None:
    scans = ("job_list", "queue_status")  # they filter a profile-wide index
    compare_costs(*worlds, steps, exempt=scans)
    add_hidden_controls(*worlds)
    # Every call reads whether the profile has any controls or waiters, so give both worlds some.
    for world in worlds:
        world.queue.shampoo.ops.limit_kind("unused", 1)
        world.queue.shampoo.ops.rate_limit_kind("unused", "1/s")
        world.queue.shampoo.ops.change_setting("max_jobs", 1, project="unused")
        world.queue.shampoo.ops.pause("project", "unused")
        world.start_waiting("many", ClaimSpec.for_kind(1, "unused", 60))
    # To find the next timer for its waiters, a call checks each rate limit of the profile, so give both as many.
    worlds[1].queue.shampoo.ops.rate_limit_kind("also-unused", "1/s")
    worlds[0].queue.shampoo.registry.add_task("unused")  # so that the same calls write every hundredth event
    # Calls that add, take or explain work also read the profile-wide quotas, pauses and waiters.
    compare_costs(*worlds, steps, exempt=(*scans, "job_claim", "job_create", "job_enqueue", "enqueue", "job_explain"))


@pytest.mark.costly
def test_lane_of_another_quorum_costs_as_much_as_a_missing_one(worlds: Worlds) -> None:
    call = Call("member", "lane_get", {"lane_id": "$hidden lane 5"})  # in a project that the caller has a grant for
    hidden, missing = (measure_cost(world, call)["zrange"] for world in worlds)
    assert missing == hidden == 1


@pytest.mark.costly
def test_missing_entry_is_padded_with_a_dummy_read(worlds: Worlds) -> None:
    """Reading a missing hash is faster than reading a hidden one, so the scripts make up the difference."""
    for call in (
        Call("w", "job_release", {"job_id": "$hidden job 1"}),
        Call("w", "lane_review", {"lane_id": "$hidden lane 1", "decision": "submit"}),
        Call("w", "lane_note", {"lane_id": "$hidden lane 1", "text": "x"}),
    ):
        hidden, missing = (measure_cost(world, call)["hmget"] for world in worlds)
        assert missing == hidden + 1, call


@pytest.mark.slow
@pytest.mark.parametrize("leak", LEAKS)
def test_comparison_detects_a_deliberate_leak(worlds: Worlds, tmp_path: Path, leak: str) -> None:
    name, old, new = LEAKS[leak]
    file = shutil.copytree(str(worlds[0].queue.lua_folder), tmp_path / "lua") / f"{name}.lua"
    assert file.read_text().count(old) == 1
    file.write_text(file.read_text().replace(old, new))
    for world in worlds:
        world.queue.use_scripts(tmp_path / "lua")
    with pytest.raises(AssertionError, match=f"^{leak}"):
        compare_costs(*worlds, steps=200) if leak == "cost" else compare_behavior(*worlds, steps=600)
