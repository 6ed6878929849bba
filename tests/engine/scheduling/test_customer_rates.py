"""Rate limits that each group or each project gets."""

import random
from collections import Counter
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, admin
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.manage.controls import RateScope
from shampoo_queue.storage.codec import format_timestamp
from tests.operations.waiters import Waiters
from tests.support.queue import Clock, Queue

HOUR = 3600
# The options that make a job belong to a customer who then uses up its rate, and to another one.
CUSTOMERS = pytest.mark.parametrize(
    ("per", "busy", "other"),
    [
        ("group", {"group": "a"}, {"group": "b"}),
        ("group", {"group": "a"}, {}),
        ("group", {}, {"group": "b"}),
        ("group", {"group": "a"}, {"group": "a", "project": "globex"}),
        ("project", {}, {"project": "globex"}),
        ("project", {"group": "a"}, {"project": "globex"}),
    ],
)


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "acme", "globex", conductor=True)


def add(client: Client, count: int, payload: str = "", **options: Any) -> list[str]:
    if "group" in options:
        options.setdefault("group_limit", 100)
    jobs = [{"kind": "k", "project": "acme", "payload": payload} | options] * count
    return [job.job_id for job in client.create_many(jobs)]


def drain(client: Client, kind: str | None = None) -> Counter[str]:
    """Complete every claimable job, and count them by payload."""
    payloads: Counter[str] = Counter()
    while claims := client.claim_many(50, kind=kind):
        payloads.update(claim.payload for claim in claims)
        client.finish_many(JobOutcome(claim, "completed") for claim in claims)
    return payloads


def drain_as_worker(queue: Queue, client: Client) -> Counter[str]:
    """Like `drain`, with claims that name the kinds "k" and "l", until the worker is idle."""
    payloads: Counter[str] = Counter()
    waiters = Waiters(queue)
    while waiters.wait("c", "w", "k", "l") == "now":
        payloads[waiters.claims["w"].payload] += 1
        client.complete(waiters.claims["w"])
    return payloads


@CUSTOMERS
@pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)
def test_each_customer_gets_the_rate(
    queue: Queue, client: Client, clock: Clock, per: RateScope, busy: Any, other: Any
) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "3/h", per=per)
    add(client, 10, "busy", **busy)
    add(client, 4, "other", **other)
    add(client, 5, "free", kind="free", **busy)
    assert drain(client) == {"busy": 3, "other": 3, "free": 5}
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]
    clock.advance(HOUR - 0.001)
    assert not drain(client)
    clock.advance(0.001)
    assert drain(client, kind="k") == {"busy": 3, "other": 1}


@CUSTOMERS
def test_only_customers_with_allowance_wake_a_worker(
    queue: Queue, client: Client, clock: Clock, per: RateScope, busy: Any, other: Any
) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "2/h", per=per)
    add(client, 5, **busy)
    drain(client)
    clock.advance(HOUR - 3)
    waiters = Waiters(queue)
    assert (waiters.wait("c", "a", "k"), waiters.wait("c", "b", "k")) == ("3000", "4000")
    add(client, 1, priority=5, **busy)
    assert waiters.notifications("a") + waiters.notifications("b") == 0
    clock.advance(3)
    assert waiters.wait("c", "a", "k") == "now"
    assert waiters.notifications("b") == 1
    assert (waiters.wait("c", "b", "k"), waiters.waits("c", "d", "k")) == ("now", True)
    add(client, 1, **other)
    assert waiters.notifications("d") == 1


@pytest.mark.costly
def test_groups_are_found_behind_a_backlog_that_is_older_than_the_rate(queue: Queue, client: Client) -> None:
    add(client, 5, "plain")
    add(client, 3, "early", group="a")
    add(client, 2100, "plain")
    add(client, 3, "late", group="b")
    queue.shampoo.ops.rate_limit_kind("k", "2/h", per="group")
    assert drain(client) == {"plain": 2, "early": 2, "late": 2}


def test_wrong_count_of_markers_does_not_make_claims_spin(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "1/h", per="group")
    add(client, 3)
    queue.command("HINCRBY", queue.key("counts", "acme"), "markers:k", 1)
    assert drain(client) == {"": 1}
    queue.command("HINCRBY", queue.key("counts", "acme"), "markers:k", -1)


def test_waiting_jobs_lend_their_priority_to_nobody(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "1/h", per="group")
    add(client, 2, "urgent", priority=9)
    add(client, 1, "low", group="a")
    add(client, 1, "high", kind="other", priority=5)
    assert [client.job_claim().payload for _ in range(3)] == ["urgent", "high", "low"]


@pytest.mark.parametrize("per", ["group", "project"])
def test_no_slot_is_kept_for_a_customer_at_its_rate(queue: Queue, client: Client, per: RateScope) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "1/h", per=per)
    queue.shampoo.ops.limit_kind("k", 1)
    add(client, 3, group="a", group_limit=1)
    drain(client)
    queue.principal("idle", "acme")
    assert Waiters(queue).waits("idle", "w", "k")
    add(client, 1, "same group", kind="other", group="a", group_limit=1)
    add(client, 1, "same kind", project="globex")
    assert drain(client, kind="other") + drain(client, kind="k") == {"same group": 1, "same kind": 1}


def test_both_rates_and_the_group_limit_apply(queue: Queue, client: Client) -> None:
    ops = queue.shampoo.ops
    ops.rate_limit_kind("k", "5/h")
    ops.rate_limit_kind("k", "9/h", per="project")
    ops.rate_limit_kind("k", "2/h", per="group")
    assert ops.controls()["rate_limits"] == {"k": "5/h, 2/h per group"}
    for group in "abc":
        add(client, 3, group, group=group, group_limit=1)
    claims = client.claim_many(10)
    assert len(claims) == 3
    client.finish_many(JobOutcome(claim, "completed") for claim in claims)
    assert drain(client) == {"a": 1, "b": 1}
    assert not ops.rate_limit_kind("k", None, per="project")
    ops.rate_limit_kind("k", None)
    assert [row["rate"] for row in ops.status().kinds] == ["2/h per group"]
    assert drain(client) == {"c": 1}


@CUSTOMERS
@pytest.mark.parametrize(("rate", "allowed"), [("3/h", 1), (None, 3), ("1/h", 0)])
def test_changed_rate_applies_at_once(
    queue: Queue, client: Client, per: RateScope, busy: Any, other: Any, rate: str | None, allowed: int
) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "2/h", per=per)
    add(client, 5, **busy)
    drain(client)
    waiters = Waiters(queue)
    assert waiters.waits("c", "w", "k")
    queue.shampoo.ops.rate_limit_kind("k", rate, per=per)
    assert waiters.notifications("w", b"poll") + waiters.notifications("w") >= 1
    assert drain(client).total() == allowed


@pytest.mark.costly
def test_removing_the_rate_reaches_every_group(queue: Queue, client: Client, clock: Clock) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "1/h", per="group")
    client.create_many({"kind": "k", "project": "acme", "group": f"g{n // 2}"} for n in range(1200))
    assert drain(client).total() == 600
    queue.shampoo.ops.rate_limit_kind("k", None, per="group")
    assert drain(client).total() == 600


def test_moving_to_a_group_returns_the_allowance(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "1/h", per="group")
    add(client, 2)
    client.defer(client.job_claim(), group="host")
    assert drain(client).total() == 2


@pytest.mark.parametrize("lost", ["timer", "bound"])
def test_doctor_brings_back_a_queue_that_has_lost_its_timer(
    queue: Queue, client: Client, clock: Clock, lost: str
) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "1/h", per="project")
    add(client, 2)
    drain(client)
    if lost == "timer":
        queue.command("DEL", queue.key("rechecks"))
    else:
        queue.command("HDEL", queue.key("profile"), "next_due")
    assert any(finding.repaired for finding in admin.doctor(queue.shampoo, repair=True))
    clock.advance(HOUR)
    assert drain(client).total() == 1


@CUSTOMERS
def test_idle_customers_leave_only_keys_that_expire(
    queue: Queue, client: Client, clock: Clock, per: RateScope, busy: Any, other: Any
) -> None:
    queue.shampoo.ops.rate_limit_kind("k", "2/h", per=per)
    add(client, 3, **busy)
    add(client, 1, **other)
    for _ in range(2):
        drain(client)
        clock.advance(HOUR)
    ttls = [ttl for key, (_, _, ttl) in queue.snapshot().items() if "customer_claims" in key or "rechecks" in key]
    assert len(ttls) == 2
    assert all(0 < ttl <= HOUR * 1000 for ttl in ttls)


@pytest.mark.parametrize(
    ("per", "options", "words"),
    [("group", {"group": "a"}, "job's group"), ("group", {}, "without a group"), ("project", {}, "job's project")],
)
def test_explain_names_the_wait(queue: Queue, client: Client, per: RateScope, options: Any, words: str) -> None:
    ops = queue.shampoo.ops
    ops.rate_limit_kind("k", "1/h", per=per)
    _, waiting = add(client, 2, **options)
    claim = client.job_claim()
    until = format_timestamp((claim.fence or 0) + HOUR * 1000)
    job = ops.explain(waiting)
    assert (job.reason, job.until, job.unserved) == ("rate_limited", until, False)
    assert words in job.message
    assert f"1/h per {per}" in job.message
    claim_report = ops.explain_claim("c")
    assert (claim_report.reason, claim_report.until) == ("rate_limited", until)


def test_unknown_scope_is_refused(queue: Queue) -> None:
    with pytest.raises(InvalidArgument, match="per must be one of kind, group, project"):
        queue.shampoo.ops.rate_limit_kind("k", "1/h", per="customer")  # type: ignore[arg-type]


@pytest.mark.costly
@pytest.mark.parametrize("per", ["group", "project"])
@pytest.mark.parametrize("seed", range(3))
def test_random_load_gets_exactly_what_the_rates_allow(
    queue: Queue, client: Client, clock: Clock, per: RateScope, seed: int
) -> None:
    rng = random.Random(seed)
    for kind in "kl":
        queue.shampoo.ops.rate_limit_kind(kind, "3/h", per=per)
    waiting: Counter[str] = Counter()
    claimed: list[Counter[str]] = []  # per step of a quarter of an hour
    for _ in range(25):
        for _ in range(rng.randrange(8)):
            kind, project, group = rng.choice("kl"), rng.choice(["acme", "globex"]), rng.choice(["", "a", "b"])
            customer = f"{kind} {project} {group if per == 'group' else ''}"
            options = {"group": group, "group_limit": rng.choice([1, 5])} if group else {}
            waiting[customer] += len(
                add(client, 2, customer, kind=kind, project=project, priority=rng.randrange(3), **options)
            )
        used = sum(claimed[-3:], Counter[str]())
        expected = +Counter({customer: min(count, 3 - used[customer]) for customer, count in waiting.items()})
        claimed.append(drain(client) if rng.random() < 0.5 else drain_as_worker(queue, client))
        assert claimed[-1] == expected
        waiting -= expected
        clock.advance(HOUR / 4)
