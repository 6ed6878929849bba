"""Batches: moves that travel together, each still a move of its own."""

from __future__ import annotations

import threading
from collections import UserDict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import uuid4

import pytest

from shampoo_queue import ToolError
from shampoo_queue.contract import JobClaimResult, errors
from shampoo_queue.operations.batches import JobOutcome
from tests.client.flavours import FIVE, REAL, REDIS7, THREE, ClientMode
from tests.support.proxy import Proxy
from tests.support.queue import Queue

MEBIBYTE = 2**20


def opened(queue: Queue, mode: ClientMode, url: str | None = None) -> Any:
    """Give the client of a conductor of one project, in this mode."""
    queue.principal("c", "p", conductor=True)
    if url is None:
        return mode.open(queue).client("c", holder="h")
    return mode.connect(url, profile=queue.profile).client("c", holder="h")


def codes(found: list[Any]) -> list[str]:
    """Say of each result what it is, or the code of its refusal."""
    return [each.code if isinstance(each, ToolError) else getattr(each, "state", "renewed") for each in found]


@FIVE
def test_a_batch_goes_through_its_whole_life_in_order(queue: Queue, mode: ClientMode) -> None:
    client = opened(queue, mode)
    jobs = [{"kind": "k", "project": "p", "payload": f"{n}"} for n in range(250)]
    created = [each.job_id for each in client.create_many(jobs)]
    claims = client.claim_many(250, kind="k", lease_seconds=60)
    assert [claim.job_id for claim in claims] == created
    assert [claim.payload for claim in claims] == [f"{n}" for n in range(250)]
    assert len({(claim.job_id, claim.fence) for claim in claims}) == 250
    assert len({claim.meta.request_id for claim in claims}) == 250
    assert codes(client.renew_many(claims, lease_seconds=90)) == ["renewed"] * 250
    endings = [
        JobOutcome(claim, ("completed", "failed", "released")[n % 3], f"r{n}", f"why {n}")
        for n, claim in enumerate(claims)
    ]
    ended = client.finish_many(endings)
    assert [each.job_id for each in ended] == created
    assert codes(ended) == (["completed", "failed", "queued"] * 84)[:250]
    for n in (0, 1, 2):
        told = client.job(created[n])
        shown = [("completed", "r0", ""), ("failed", "r1", "why 1"), ("queued", "", "")][n]
        assert (told.state, told.result_ref, told.reason) == shown
        assert len(queue.events(created[n])) == 3
    again = client.claim_many(300)
    assert [claim.attempts for claim in again] == [2] * 83
    assert codes(client.complete_many((claim, None) for claim in again)) == ["completed"] * 83
    assert client.claim_many(5) == []


@THREE
def test_each_meets_its_own_error_in_its_place(queue: Queue, mode: ClientMode) -> None:
    client = opened(queue, mode)
    jobs: list[dict[str, Any]] = [
        {"kind": "k", "project": "p"},
        {"kind": "k", "project": "not granted"},
        {"kind": "", "project": "p"},
        {"kind": "k", "project": "p", "delay_seconds": -1},
        {"kind": "k", "project": "p", "more": 1},
        {"kind": "k", "project": "p", "lane_id": "x"},
        {"kind": "k", "project": "p", "payload": "last"},
    ]
    expected = ["queued", "denied", *["invalid_argument"] * 3, "lane_not_found", "queued"]
    assert codes(client.create_many(jobs)) == expected
    first, second = client.claim_many(9)
    nothing = client.job_claim()
    client.release(first)
    wrong = JobOutcome(second, "done")  # type: ignore[arg-type]
    nobody = JobOutcome(None, "completed")  # type: ignore[arg-type]
    endings = [
        JobOutcome(first, "completed"),
        JobOutcome(nothing, "failed"),
        wrong,
        nobody,
        JobOutcome(second, "completed"),
    ]
    assert codes(client.finish_many(endings)) == ["job_not_claimed", *["invalid_argument"] * 3, "completed"]
    assert codes(client.renew_many([first, nothing, second])) == [
        "job_not_claimed",
        "invalid_argument",
        "job_already_terminal",
    ]
    for empty in (client.create_many([]), client.finish_many([]), client.complete_many([]), client.renew_many([])):
        assert empty == []


@THREE
def test_a_batch_of_claims_raises_only_when_none_succeeded(queue: Queue, mode: ClientMode) -> None:
    client = opened(queue, mode)
    assert client.claim_many(0) == client.claim_many(3) == []
    wrong: list[Any] = [-1, 10_001, True, "3", 1.5, None]
    for count in wrong:
        with pytest.raises(errors.InvalidArgument):
            client.claim_many(count)
    with pytest.raises(errors.InvalidArgument):
        client.claim_many(3, kind="")
    with pytest.raises(errors.InvalidArgument):
        client.claim_many(3, lease_seconds=0)
    queue.shampoo.registry.disable_principal("c")
    with pytest.raises(errors.Unauthenticated):
        client.claim_many(3)
    assert codes(client.create_many([{"kind": "k", "project": "p"}] * 2)) == ["unauthenticated"] * 2


@REDIS7
def test_an_idle_queue_is_asked_once_and_a_full_one_in_few_sendings(queue: Queue, mode: ClientMode) -> None:
    pool = queue.connection_options
    with Proxy((pool["host"], pool["port"])) as proxy:
        client = opened(queue, mode, proxy.url)
        assert client.claim_many(1) == []  # opens the connection, and lets the server know the script
        for _ in range(3):
            before = proxy.requests
            assert client.claim_many(100) == []
            assert proxy.requests - before == 1
        client.create_many([{"kind": "k", "project": "p"}] * 60)
        assert len(client.claim_many(50)) == 50
        before = proxy.requests
        assert len(client.claim_many(50)) == 10
        assert proxy.requests - before == 1
        before = proxy.requests
        assert client.claim_many(50) == []
        assert proxy.requests - before == 1


@REAL
def test_payloads_of_a_mebibyte_each_travel_in_sendings_of_their_own(queue: Queue, mode: ClientMode) -> None:
    client = opened(queue, mode)
    payloads = [f"{n}" + "é" * (MEBIBYTE // 2 - 1) for n in range(8)]
    found = client.create_many([{"kind": "k", "project": "p", "payload": payload} for payload in payloads])
    assert codes(found) == ["queued"] * 8
    claims = client.claim_many(8)
    assert [claim.payload for claim in claims] == payloads
    too_long = [{"kind": "k", "project": "p", "payload": "x" * (MEBIBYTE + 1)}, {"kind": "k", "project": "p"}]
    assert codes(client.create_many(too_long)) == ["invalid_argument", "queued"]
    client.complete_many((claim, None) for claim in claims)


@FIVE
def test_a_batch_before_which_every_script_was_forgotten_acts_once(queue: Queue, mode: ClientMode) -> None:
    """Field report 13: NOSCRIPT answers a whole sending; each move is still made once."""
    client = opened(queue, mode)
    for _ in range(3):
        queue.command("SCRIPT", "FLUSH")
        created = [each.job_id for each in client.create_many([{"kind": "k", "project": "p"}] * 30)]
        queue.command("SCRIPT", "FLUSH")
        claims = client.claim_many(30)
        assert sorted(claim.job_id for claim in claims) == sorted(created)
        queue.command("SCRIPT", "FLUSH")
        assert codes(client.renew_many(claims)) == ["renewed"] * 30
        queue.command("SCRIPT", "FLUSH")
        assert codes(client.complete_many((claim, None) for claim in claims)) == ["completed"] * 30
    events = queue.events()
    assert [events.count(f"job.{what}") for what in ("created", "claimed", "completed")] == [90, 90, 90]


@REAL
def test_a_storm_of_flushes_makes_no_move_twice(queue: Queue, mode: ClientMode) -> None:
    """Field report 13: scripts vanish between the moves of one sending."""
    client = opened(queue, mode)
    over = threading.Event()

    def flush() -> None:
        while not over.is_set():
            queue.command("SCRIPT", "FLUSH")
            over.wait(0.001)

    with ThreadPoolExecutor(1) as pool:
        storm = pool.submit(flush)
        try:
            created = client.create_many([{"kind": "k", "project": "p"}] * 200)
            claims: list[JobClaimResult] = []
            while len(claims) < 200:
                claims += client.claim_many(200 - len(claims))
            ended = client.complete_many((claim, None) for claim in claims)
        finally:
            over.set()
            storm.result(60)
    assert codes(created) == ["queued"] * 200
    assert codes(ended) == ["completed"] * 200
    assert len({claim.job_id for claim in claims}) == 200
    assert queue.events().count("job.claimed") == 200
    assert queue.events().count("job.completed") == 200


@REDIS7
def test_many_threads_share_one_clients_batches(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    client.create_many([{"kind": "k", "project": "p"}] * 400)

    def work(_: int) -> list[str]:
        done: list[str] = []
        while claims := client.claim_many(7):
            assert codes(client.complete_many((claim, None) for claim in claims)) == ["completed"] * len(claims)
            done += [claim.job_id for claim in claims]
        return done

    with ThreadPoolExecutor(8) as pool:
        done = [job_id for part in pool.map(work, range(8)) for job_id in part]
    assert len(done) == len(set(done)) == 400


@REAL
def test_an_index_that_cannot_be_written_stops_nothing_else(queue: Queue, mode: ClientMode) -> None:
    """A batch that fails late leaves the profile as its events tell, and the other moves' jobs where they belong."""
    client = opened(queue, mode)
    client.create_many([{"kind": kind, "project": "p"} for kind in "abab"])
    claims = [*client.claim_many(2, kind="a"), *client.claim_many(2, kind="b")]
    running = queue.key("running", "a")
    queue.command("DEL", running)
    queue.command("SET", running, "x")
    assert codes(client.complete_many((claim, None) for claim in claims)) == ["internal"] * 4
    queue.command("DEL", running)
    assert codes(client.create_many([{"kind": "a", "project": "p"}])) == ["queued"]
    assert [client.job(claim.job_id).state for claim in claims] == ["completed"] * 4
    assert queue.events().count("job.completed") == 4


@REAL
def test_an_error_that_one_job_meets_stops_none_behind_it(queue: Queue, mode: ClientMode) -> None:
    client, lane_id = opened(queue, mode), str(uuid4())
    queue.command("SET", queue.key("lane", lane_id), "no lane")
    jobs = [{"kind": "k", "project": "p", "lane_id": lane_id}, {"kind": "k", "project": "p"}]
    assert codes(client.create_many(jobs)) == ["internal", "queued"]
    queue.command("DEL", queue.key("lane", lane_id))


@REAL
def test_claims_of_large_payloads_come_in_bounded_scripts(queue: Queue, mode: ClientMode) -> None:
    client = opened(queue, mode)
    client.create_many([{"kind": "k", "project": "p", "payload": "x" * (MEBIBYTE // 2)}] * 6)
    _, claims = client.finish_and_claim([], 6, kind="k")
    assert len(claims) == 2
    assert claims[-1].meta.more
    assert len(client.claim_many(6, kind="k")) == 4


@pytest.mark.parametrize("number", ["inf", "nan", "-5", "1e300"])
@THREE
def test_a_payload_length_edited_beyond_counting_spoils_no_count(queue: Queue, mode: ClientMode, number: str) -> None:
    """What was edited by hand hurts its own job alone."""
    client = opened(queue, mode)
    client.create_many([{"kind": "k", "project": "p", "payload": "12345"}] * 3)
    claims = client.claim_many(3)
    queue.command("HSET", queue.key("job", claims[1].job_id), "bytes", number)
    assert codes(client.complete_many((claim, None) for claim in claims)) == ["completed"] * 3
    counts = queue.command("HMGET", queue.key("profile"), "ended", "ended_bytes")
    assert counts[0] == b"3"
    assert counts[1] in (b"10", b"15")
    for key, field, value in (("job", "bytes", "5"), ("profile", "ended_bytes", "15"), ("backlog", "bytes:p", "0")):
        name = queue.key(key, claims[1].job_id) if key == "job" else queue.key(key)
        queue.command("HSET", name, field, value)


@THREE
def test_an_iterable_that_fails_creates_nothing(queue: Queue, mode: ClientMode) -> None:
    client = opened(queue, mode)

    def jobs() -> Iterator[dict[str, str]]:
        for _ in range(250):
            yield {"kind": "k", "project": "p"}
        raise KeyError("where the jobs come from")

    with pytest.raises(KeyError):
        client.create_many(jobs())
    assert "job.created" not in queue.events()
    assert codes(client.create_many({"kind": "k", "project": "p"} for _ in range(250))) == ["queued"] * 250


@THREE
def test_a_job_that_cannot_be_read_stops_the_call_before_the_first_is_sent(queue: Queue, mode: ClientMode) -> None:
    class Unreadable(UserDict[str, str]):
        def __getitem__(self, name: str) -> str:
            raise RuntimeError("not to be read")

    client = opened(queue, mode)
    with pytest.raises(RuntimeError, match="not to be read"):
        client.create_many([*[{"kind": "k", "project": "p"}] * 250, Unreadable(kind="k")])
    assert "job.created" not in queue.events()
