"""The commands a script call runs, and the elements it reads, do not grow with the backlog.

The same workload runs against a small and a large profile, using scripts whose ``redis.call`` is metered.
"""

import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from shampoo_queue.operations.jobs.outcomes import JobOutcome
from shampoo_queue.transport import scripts
from tests.contract.helpers import PROJECT, create_lane, quorum_with
from tests.operations.helpers import worker_claim
from tests.operations.waiters import Waiters
from tests.support.queue import Engine, Queue
from tests.support.retention import set_retention

pytestmark = pytest.mark.costly

# The small backlog must fill every page that the workload reads.
SMALL, LARGE = 300, 1_500
TOLERANCE = 1.25

METER = """
local server, commands, elements = redis, 0, 0
local function size(reply)
  if type(reply) ~= 'table' then return 1 end
  local total = 0
  for _, item in pairs(reply) do total = total + size(item) end
  return total
end
local function metered(send)
  return function(...)
    local reply = send(...)
    commands, elements = commands + 1, elements + size(reply)
    return reply
  end
end
local function measure(name, run, keys, args)
  commands, elements = 0, 0
  local reply = run(keys, args)
  server.call('ZADD', '%(key)s', 'GT', commands, name .. ' commands', elements, name .. ' elements')
  return reply
end
local meter = { call = metered(server.call), pcall = metered(server.pcall), measure = measure }
return setmetatable(meter, { __index = server })
"""
METERED_SCRIPT = """-- Flags: none
local run = (function()
%(body)s
end)()
return function(keys, args)
  return redis.measure('%(name)s', function(...) %(prefix)s return run(...) end, keys, args)
end
"""


def fill(queue: Queue, size: int) -> str:
    """Add `size` jobs in each status, and lanes in proportion. Return the quorum of the lanes."""
    conductor, worker = queue.principal("c", PROJECT, conductor=True), queue.principal("w", "*")
    quorum_id = quorum_with(queue, "w")
    lane_ids = [create_lane(queue, conductor, quorum_id=quorum_id) for _ in range(size // 10)]
    job = {"kind": "k", "lane_id": lane_ids[0]}
    conductor.create_many([{**job, "max_attempts": 1}] * 2 * size)
    for outcome in ("failed", "released"):
        worker.finish_many([JobOutcome(claim, outcome) for claim in worker.claim_many(size)])
    conductor.create_many([job] * 3 * size)
    for _ in range(size // 100):
        worker.finish_many([JobOutcome(claim, "completed") for claim in worker.claim_many(100)])
        worker.claim_many(100, lease_seconds=3_600)
    conductor.create_many([{**job, "delay_seconds": 3_600}] * size)
    # Every hundredth event runs a retention step, which must fall on the same calls for each size.
    conductor.create_many([job] * (100 - queue.command("XLEN", queue.key("history")) % 100))
    return quorum_id


def run_workload(queue: Queue, quorum_id: str) -> None:
    """Call the nine tools, the batch operations, the operator controls and the common reads."""
    conductor, worker, ops = queue.shampoo.client("c"), queue.shampoo.client("w"), queue.shampoo.ops
    lane_id = create_lane(queue, conductor, quorum_id=quorum_id, state="done", review="approved")
    conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")
    (job_id,) = queue.create(conductor, lane_id=lane_id)
    conductor.create_many([{"kind": "k", "project": PROJECT}] * 10)
    for limit in (None, 1_000_000):
        ops.limit_kind("k", limit)
        for client in (conductor, worker):
            claim = client.job_claim()
            client.renew(claim)
            client.release(claim)
            client.complete(client.job_claim(kind="k"))
            client.finish_many([JobOutcome(claim, "completed") for claim in client.claim_many(10)])
            assert worker_claim(client, ["k", "l"], 10, waiter="busy").claims
            client.lane_list(limit=10)
            client.job(job_id)
    ops.cancel(job_id, "enough")
    ops.retry(job_id)
    ops.pause("kind", "k")
    assert Waiters(queue).waits("w", "idle")
    ops.resume("kind", "k")
    ops.pause("project", PROJECT)
    ops.resume("project", PROJECT)
    ops.explain_claim("w")
    ops.status()
    for status in ("failed", "exhausted", "claimed", "delayed"):
        assert len(ops.jobs(status=status, cursor=ops.jobs(status=status).cursor).entries) == 100
    ops.expire()
    queue.shampoo.history(job_id)
    queue.shampoo.history(limit=10)


@contextmanager
def metered(queue: Queue, folder: Path, claim_prefix: str = "") -> Iterator[Counter[str]]:
    """Collect each script's highest cost per call, under keys such as "finish_and_claim commands"."""
    key, costs = queue.key("test-cost"), Counter[str]()
    shutil.copytree(queue.lua_folder or scripts.folder(), folder, dirs_exist_ok=True)
    for file in folder.rglob("*.lua"):
        source = file.read_text("utf-8")
        if f"{file.parent.name}.{file.stem}" in {script.module for script in scripts.library().scripts.values()}:
            prefix = claim_prefix.format(jobs=queue.key("jobs")) if file.stem == "finish_and_claim" else ""
            source = METERED_SCRIPT % {"body": source, "name": file.stem, "prefix": prefix}
        file.write_text(f"local redis = require('lib.meter')\n{source}", "utf-8")
    (folder / "lib" / "meter.lua").write_text(METER % {"key": key}, "utf-8")
    queue.use_scripts(folder)
    yield costs
    costs.update(
        {name.decode(): int(queue.command("ZSCORE", key, name)) for name in queue.command("ZRANGE", key, 0, -1)}
    )


def measure(engine: Engine, folder: Path, size: int, claim_prefix: str) -> Counter[str]:
    """Return the costs of the workload on a backlog of this size."""
    with closing(Queue(engine)) as queue:
        queue.stop_clock()  # the statistics get more rows with each new minute, and with each new range of durations
        quorum_id = fill(queue, size)
        with metered(queue, folder, claim_prefix) as costs:
            run_workload(queue, quorum_id)
        return costs


def growing_costs(engine: Engine, folder: Path, large_size: int, claim_prefix: str = "") -> dict[str, tuple[int, int]]:
    """Return the costs that grow with the backlog. `claim_prefix` is Lua to run at the start of a claim."""
    small, large = (measure(engine, folder / str(size), size, claim_prefix) for size in (SMALL, large_size))
    return {name: (small[name], cost) for name, cost in large.items() if cost > small[name] * TOLERANCE}


@pytest.mark.integration
def test_cost_per_call_does_not_grow_with_the_backlog(engine: Engine, tmp_path: Path) -> None:
    assert growing_costs(engine, tmp_path, LARGE) == {}


@pytest.mark.parametrize(
    ("lua", "cost"),
    [
        pytest.param("redis.call('ZRANGE', '{jobs}', 0, -1)", "elements", id="range"),
        pytest.param(
            "for _ = 1, redis.call('ZCARD', '{jobs}') do redis.call('PING') end",
            "commands",
            id="loop",
            marks=pytest.mark.slow,
        ),
    ],
)
@pytest.mark.integration
def test_unbounded_script_is_detected(engine: Engine, tmp_path: Path, lua: str, cost: str) -> None:
    assert f"finish_and_claim {cost}" in growing_costs(engine, tmp_path, 2 * SMALL, lua)


@pytest.mark.parametrize(("outcome", "status"), [("complete", "queued"), ("fail", "failed")])
@pytest.mark.parametrize("count", [2_000, pytest.param(10_000, marks=pytest.mark.integration)])
def test_many_dependents_are_handled_in_bounded_steps(
    engine: Engine, tmp_path: Path, outcome: str, status: str, count: int
) -> None:
    with closing(Queue(engine)) as queue:
        client = queue.principal("c", "", conductor=True)
        set_retention(queue, keep_failed=count + 1)  # the parent fails too
        client.create_many([{"kind": "child", "after": queue.create(client)}] * count)
        with metered(queue, tmp_path) as costs:
            getattr(client, outcome)(client.job_claim())
            assert not client.job_claim(kind="unrelated")
        assert 0 < costs["finish_and_claim commands"] < 1_500
        counts = queue.shampoo.ops.status().kinds
        assert [dict(kind)[status] for kind in counts if kind["kind"] == "child"] == [count]


def test_batch_with_many_parents_is_split(engine: Engine, tmp_path: Path) -> None:
    with closing(Queue(engine)) as queue:
        client = queue.principal("c", "", conductor=True)
        with metered(queue, tmp_path) as costs:
            client.create_many([{"kind": "child", "after": queue.create(client, 100)}] * 30)
        assert 400 < costs["job_create commands"] < 6_000


def measure_enqueue(engine: Engine, folder: Path, tenants: int) -> Counter[str]:
    """Return the cost of an enqueue whose waiter is older than those of the other tenants."""
    with closing(Queue(engine)) as queue:
        clock, waiters = queue.stop_clock(), Waiters(queue)
        client = queue.principal("c", PROJECT, conductor=True)
        queue.principal("o", "*")
        assert waiters.waits("c", "own", "k")
        waiters.keep_alive()
        clock.advance(1)
        others = queue.shampoo.client("o")
        for n in range(tenants):
            assert worker_claim(others, ["k"], waiter=f"other{n}", projects=(f"p{n}",)).poll_seconds
        with metered(queue, folder) as costs:
            client.enqueue(kind="k", project=PROJECT)
        assert waiters.notifications("own") == 1
        return costs


def test_enqueue_cost_does_not_grow_with_other_tenants_waiters(engine: Engine, tmp_path: Path) -> None:
    few, many = (measure_enqueue(engine, tmp_path / str(tenants), tenants) for tenants in (1, 1_100))
    assert many == few


def measure_claims(engine: Engine, folder: Path, grants: int, busy: int, strangers: int) -> Counter[str]:
    """Return the cost of a worker's claims, when other projects wait before and behind its `busy` ones."""
    kinds, own, others = ["k", "l", "m"], [f"p{n}" for n in range(grants)], [f"o{n}" for n in range(2 * strangers)]
    with closing(Queue(engine)) as queue:
        queue.stop_clock()
        worker, stranger = queue.principal("w", *own, conductor=True), queue.principal("o", *others, conductor=True)
        for client, projects in ((stranger, others[::2]), (worker, own[:busy] * 5), (stranger, others[1::2])):
            client.create_many({"kind": kind, "project": project} for project in projects for kind in kinds)
        assert worker_claim(worker, kinds, waiter="w").claims
        queue.command("DEL", queue.key("metrics_recent"))  # so that no measured call has to empty it
        with metered(queue, folder) as costs:
            for _ in range(6):
                assert worker_claim(worker, kinds, waiter="w").claims
        return costs


@pytest.mark.parametrize("busy", [1, 20])
@pytest.mark.parametrize(("grants", "strangers"), [(900, 0), (900, 1), (30, 300)])
def test_claim_cost_grows_neither_with_grants_nor_with_other_projects(
    engine: Engine, tmp_path: Path, busy: int, grants: int, strangers: int
) -> None:
    small = measure_claims(engine, tmp_path / "small", 30, busy, min(1, strangers))
    large = measure_claims(engine, tmp_path / "large", grants, busy, strangers)
    assert small["finish_and_claim elements"]
    assert {name: (small[name], cost) for name, cost in large.items() if cost > small[name] * TOLERANCE} == {}


@pytest.mark.parametrize("front", [{}, {"k50": 9}, {"foreign": 0, "alien": 0}], ids=["equals", "urgent", "foreign"])
def test_turn_does_not_read_every_kind(engine: Engine, tmp_path: Path, front: dict[str, int]) -> None:
    kinds = [f"k{n}" for n in range(100)]
    with closing(Queue(engine)) as queue:
        queue.stop_clock()
        client = queue.principal("c", "", conductor=True)
        client.create_many({"kind": kind, "priority": priority} for kind, priority in [*front.items()] * 30)
        client.create_many({"kind": kind} for kind in kinds * 2)
        queue.command("DEL", queue.key("metrics_recent"))  # so that the measured call does not have to empty it
        with metered(queue, tmp_path) as costs:
            assert len(worker_claim(client, kinds, 30).claims) == 30
        assert 0 < costs["finish_and_claim elements"] < 30 * len(kinds) / 2


@pytest.mark.parametrize("kinds", [["sync"], ["sync", "email"], [""]], ids=["one kind", "two kinds", "any kind"])
@pytest.mark.integration
def test_limited_job_costs_the_same_however_many_projects_wait(
    engine: Engine, tmp_path: Path, kinds: list[str]
) -> None:
    projects = [f"p{n}" for n in range(1_000)]
    with closing(Queue(engine)) as queue:
        queue.stop_clock()
        producer, worker = queue.principal("c", *projects, conductor=True), queue.principal("w", "*")
        queue.shampoo.ops.limit_kind("sync", 1)
        producer.create_many({"kind": "sync", "project": project} for project in projects * 2)
        (claim,) = worker_claim(worker, kinds).claims
        assert not worker.job_claim()  # it parks the projects, once
        with metered(queue, tmp_path) as costs:
            for _ in range(5):
                (claim,) = worker_claim(worker, kinds, 8, outcomes=[JobOutcome(claim, "completed")], waiter="w").claims
        assert 0 < costs["finish_and_claim commands"] <= 150


@pytest.mark.parametrize("grant", ["*", "p999"], ids=["all projects", "the last project"])
def test_limited_job_costs_nothing_for_the_projects_without_an_idle_worker(
    engine: Engine, tmp_path: Path, grant: str
) -> None:
    projects = [f"p{n}" for n in range(1_000)]
    with closing(Queue(engine)) as queue:
        queue.stop_clock()
        producer, agent = queue.principal("c", *projects, conductor=True), queue.principal("w", grant)
        queue.shampoo.ops.limit_kind("sync", 1)
        producer.create_many({"kind": "sync", "project": project} for project in projects)
        with metered(queue, tmp_path) as costs:
            assert worker_claim(queue.principal("idle", "*"), ["email"], waiter="idle").poll_seconds
            agent.complete(agent.job_claim(kind="sync"))
        assert 0 < costs["finish_and_claim commands"] <= 75


@pytest.mark.parametrize("grant", ["*", "p999"], ids=["all projects", "the last project"])
def test_limited_job_costs_no_more_beside_a_busy_worker_and_another_tenants_idle_one(
    engine: Engine, tmp_path: Path, grant: str
) -> None:
    projects = [f"p{n}" for n in range(1_000)]
    with closing(Queue(engine)) as queue:
        queue.stop_clock()
        producer, agent = queue.principal("c", *projects, conductor=True), queue.principal("w", grant)
        queue.shampoo.ops.limit_kind("sync", 3)
        producer.create_many({"kind": "sync", "project": project} for project in projects)
        with metered(queue, tmp_path) as costs:
            assert worker_claim(queue.principal("idle", "other"), ["sync"], waiter="idle").poll_seconds
            assert worker_claim(queue.principal("busy", "*"), ["sync"], waiter="busy").claims
            agent.complete(agent.job_claim(kind="sync"))
        assert 0 < costs["finish_and_claim commands"] <= 75


@pytest.mark.parametrize("idle_projects", [["p70"], [f"p{n}" for n in range(70, 80)]], ids=["one", "ten"])
@pytest.mark.parametrize("is_front_paused", [False, True])
def test_reserved_slot_costs_no_walk_to_an_idle_worker_further_back(
    engine: Engine, tmp_path: Path, idle_projects: list[str], is_front_paused: bool
) -> None:
    projects = [f"p{n}" for n in range(80)]
    with closing(Queue(engine)) as queue:
        queue.stop_clock()  # or a slot timer could come due, and add its cost
        producer, busy = queue.principal("c", *projects, conductor=True), queue.principal("busy", "*")
        queue.shampoo.ops.limit_kind("sync", 2)
        producer.create_many({"kind": "sync", "project": project} for project in projects)
        if is_front_paused:
            queue.shampoo.ops.pause("project", "p0")
        (claim,) = worker_claim(busy, ["sync"], waiter="busy").claims
        assert worker_claim(queue.principal("idle", *idle_projects), ["sync"], waiter="idle").poll_seconds
        with metered(queue, tmp_path) as costs:
            assert worker_claim(busy, ["sync"], outcomes=[JobOutcome(claim, "completed")], waiter="busy").claims
        assert 0 < costs["finish_and_claim commands"] <= 150


def test_search_for_idle_workers_ends_when_the_last_one_is_woken(engine: Engine, tmp_path: Path) -> None:
    projects = [f"p{n}" for n in range(200)]
    with closing(Queue(engine)) as queue:
        producer, worker = queue.principal("c", *projects, conductor=True), queue.principal("w", "*")
        queue.shampoo.ops.pause("kind", "sync")
        producer.create_many({"kind": "sync", "project": project} for project in projects)
        for kind in ("sync", "email"):
            assert worker_claim(worker, [kind], 4, waiter=kind).poll_seconds
        with metered(queue, tmp_path) as costs:
            queue.shampoo.ops.resume("kind", "sync")
        assert Waiters(queue).notifications("sync") == 1
        assert 0 < costs["kind_set commands"] <= 150


def measure_batch(engine: Engine, folder: Path, size: int) -> Counter[str]:
    """Return the costs of loading a batch of this size, and of reading, checking and cancelling it."""
    with closing(Queue(engine)) as queue:
        queue.stop_clock()
        client = queue.principal("c", PROJECT, conductor=True)
        with metered(queue, folder) as costs:
            batch_id = client.batch_create("b", project=PROJECT).batch_id
            client.batch_load(batch_id, {"kind": "k"}, enumerate("x" * size))
            client.batch_close(batch_id)
            client.complete(client.job_claim())
            client.job_claim(kind="other")
            client.batch(batch_id)
            client.batches()
            client.batch_cancel(batch_id)
        return costs


@pytest.mark.integration
def test_cost_of_a_batch_does_not_grow_with_its_size(engine: Engine, tmp_path: Path) -> None:
    small, large = (measure_batch(engine, tmp_path / str(size), size) for size in (1_000, 3_000))
    assert {f"batch_{name} commands" for name in ("load", "get", "list", "close")} <= large.keys()
    assert {name: cost for name, cost in large.items() if cost > 1.1 * small[name]} == {}


def test_batch_adds_no_command_to_a_job_outside_it(engine: Engine, tmp_path: Path) -> None:
    def measure_plain_job(folder: Path, *, has_batch: bool) -> Counter[str]:
        with closing(Queue(engine)) as queue:
            clock = queue.stop_clock()
            client = queue.principal("c", PROJECT, conductor=True)
            batch_id = client.batch_create("b", project=PROJECT).batch_id if has_batch else None
            client.enqueue(kind="other", project=PROJECT, batch_id=batch_id)
            clock.advance(5)
            with metered(queue, folder) as costs:
                client.job_create(kind="k", project=PROJECT)
                client.complete(client.job_claim(kind="k"))
            return Counter({name: cost for name, cost in costs.items() if name.endswith(" commands")})

    plain = measure_plain_job(tmp_path / "without", has_batch=False)
    assert plain["finish_and_claim commands"]
    assert measure_plain_job(tmp_path / "with", has_batch=True) == plain
