"""A load creates one job for each line, however often it is interrupted and run again."""

import os
import tracemalloc
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.cli import lines
from shampoo_queue.contract.errors import BatchClosed, InvalidArgument, QuotaExceeded
from shampoo_queue.operations.batch_loading import find_or_create, load_chunk, load_lines
from tests.engine.batches.helpers import fill
from tests.support.queue import Queue

CHANGED = "input or options differ"


def load(client: Client, payloads: Iterable[str], **job: Any) -> int:
    batch = client.execute(find_or_create(client.caller, "b", project="p"))
    return client.execute(load_lines(client.caller, batch.batch_id, {"kind": "k", **job}, enumerate(payloads, 1)))


def claim_payloads(client: Client) -> list[str]:
    return [claim.payload for claim in client.claim_many(1_000)]


def fail_after(payloads: list[str]) -> Iterator[str]:
    yield from payloads
    raise OSError("the input broke off")


@pytest.mark.parametrize("engine", ["memory", "embedded", "cluster"], indirect=True)
def test_second_run_adds_only_what_is_missing(client: Client) -> None:
    payloads = [f"é{number % 7}" for number in range(350)]
    with pytest.raises(OSError, match="broke off"):
        load(client, fail_after(payloads[:130]))
    assert load(client, payloads) == 220
    assert load(client, payloads) == 0
    assert claim_payloads(client) == payloads
    (batch,) = client.batches().batches
    assert (batch.status, batch.total) == ("open", 350)


def test_run_after_the_batch_is_closed_starts_a_new_one(client: Client) -> None:
    load(client, "ab")
    batch_id = client.batch_close(client.batches().batches[0].batch_id).batch_id
    assert load(client, "ab") == 2
    with pytest.raises(BatchClosed, match="is closed"):
        client.execute(load_lines(client.caller, batch_id, {"kind": "k"}, []))


@pytest.mark.parametrize(
    ("payloads", "job"),
    [
        (["a", "x", "c", "d"], {}),
        (["a", "b"], {}),
        (["ab", "", "c"], {}),
        (["a", "b", "c", "d"], {"kind": "other"}),
        (["a", "b", "c", "d"], {"priority": 1}),
    ],
)
def test_changed_input_is_refused(queue: Queue, client: Client, payloads: list[str], job: dict[str, Any]) -> None:
    load(client, "abc")
    before = queue.contents()
    with pytest.raises(InvalidArgument, match=CHANGED):
        load(client, payloads, **job)
    assert queue.contents() == before


def test_open_batch_that_was_filled_otherwise_is_refused(client: Client) -> None:
    fill(client, 1, close=False)
    with pytest.raises(InvalidArgument, match=CHANGED):
        load(client, "abc")


def test_full_quota_names_its_line_and_loads_no_later_one(queue: Queue, client: Client) -> None:
    payloads = ["x"] * 149 + ["large" * 100] + ["y"] * 150
    queue.shampoo.ops.change_setting("max_bytes", 400)
    with pytest.raises(QuotaExceeded, match="line 150: the project has reached its limit"):
        load(client, payloads)
    assert client.batches().batches[0].total == 149
    queue.shampoo.ops.change_setting("max_bytes", None)
    assert load(client, payloads) == 151
    assert claim_payloads(client) == payloads


@pytest.mark.parametrize("bad", ["x" * 2**21, "\udcff"], ids=["large", "not UTF-8"])
def test_bad_line_is_named_and_can_be_corrected(client: Client, bad: str) -> None:
    with pytest.raises(InvalidArgument, match="line 3: "):
        load(client, ["a", "b", bad, "d"])
    assert load(client, "abcd") == 2


def test_unique_key_is_refused(client: Client) -> None:
    with pytest.raises(InvalidArgument, match="share the unique key"):
        load(client, "abc", unique_key="u")


def test_chunk_is_loaded_once_and_only_in_its_turn(client: Client) -> None:
    job = {"kind": "k", "batch_id": fill(client, 0, close=False)[0]}

    def send(position: int, digest: str, payloads: str) -> int:
        return client.execute(load_chunk(client.caller, job, position, digest, [(each, each) for each in payloads]))[0]

    assert send(2, "b", "cd") == 0
    assert [send(0, "", "ab"), send(0, "", "ab"), send(2, "x", "cd")] == [2, 2, 2]
    assert [send(1, "a", "bcd"), send(0, "", "ab")] == [4, 4]
    assert claim_payloads(client) == list("abcd")


def test_lines_are_loaded_while_a_pipe_has_stalled(client: Client) -> None:
    batch_id, _ = fill(client, 0, close=False)
    reader, writer = os.pipe()
    with open(reader, "rb") as pipe, lines.as_text(pipe) as text, ThreadPoolExecutor(1) as thread:
        payloads = lines.mark_stalls(text, lines.read_payloads(text))
        loading = thread.submit(client.batch_load, batch_id, {"kind": "k"}, payloads)
        try:
            for payload in ("first", "second"):
                os.write(writer, f"{payload}\n".encode())
                assert client.claim_wait(timeout=30).payload == payload
        finally:
            os.close(writer)
        assert loading.result() == 2


@pytest.mark.costly
def test_memory_does_not_grow_with_the_input(unaudited: Queue) -> None:
    client = unaudited.principal("c", "p", conductor=True)
    tracemalloc.start()
    try:
        assert load(client, (f"{number:0500000}" for number in range(160))) == 160
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 40 * 2**20  # half of the input
