"""The names that are stored with a step or a value: what they cost, and what bounds them."""

import json

import pytest

from shampoo_queue import Client, admin, errors
from shampoo_queue.admin.export import export_pages
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.jobs.values import load_texts, save_text
from shampoo_queue.storage.protocol import run_step
from shampoo_queue.worker.lease_handle import LeaseHandle
from shampoo_queue.worker.resume.values import RunValues
from tests.support.queue import Queue

pytestmark = pytest.mark.second_run

MEBIBYTE_TEXT = json.dumps("x" * (2**20 - 300))


class StoredHandle(LeaseHandle):
    """Gives a run what a claim's job has stored."""

    def __init__(self, client: Client, claim: JobClaimResult) -> None:
        self._texts = client.execute(load_texts(client.caller, claim))

    def load_values(self) -> dict[str, str]:
        return self._texts


@pytest.fixture
def client(queue: Queue) -> Client:
    client = queue.principal("boss", "p", conductor=True)
    client.enqueue(kind="k", project="p")
    return client


def move_cursor(client: Client, claim: JobClaimResult, cursor: str, *steps: str) -> None:
    names = json.dumps([["step", step] for step in steps])
    client.execute(save_text(client.caller, claim, cursor, "1", step=False, names=names))


def test_save_rewrites_only_the_latest_names_and_a_later_run_gets_all(queue: Queue, client: Client) -> None:
    claim = client.job_claim()
    steps = [f"{'page ' * 20}{number}" for number in range(200)]
    move_cursor(client, claim, "1:page", *steps[:100])
    before = client.execute(load_texts(client.caller, claim))
    for step in steps[100:]:
        move_cursor(client, claim, "1:page", step)
        after = client.execute(load_texts(client.caller, claim))
        assert sum(len(text) for field, text in after.items() if text != before.get(field)) < 2500
        before = after
    move_cursor(client, claim, "page", "other")
    assert len(before) < 10

    values = RunValues(StoredHandle(client, claim))
    values.load()
    assert values.passed == {"1:page": {("step", step) for step in steps}, "page": {("step", "other")}}
    assert not admin.doctor(queue.shampoo)


@pytest.mark.costly
@pytest.mark.parametrize("is_step", [False, True])
def test_entry_whose_names_do_not_fit_is_not_stored(queue: Queue, client: Client, is_step: bool) -> None:
    claim = client.job_claim()
    for number in range(16):
        client.execute(save_text(client.caller, claim, str(number), MEBIBYTE_TEXT, step=False))
    before = queue.contents()
    names = json.dumps([["step", f"page {number}"] for number in range(1000)])
    with pytest.raises(errors.LimitReached):
        client.execute(save_text(client.caller, claim, "small", "1", is_step, names=names, restarts_attempts=is_step))
    assert queue.contents() == before
    client.execute(save_text(client.caller, claim, "small", "1", is_step))


def test_resent_save_adds_its_names_once(client: Client) -> None:
    claim = client.job_claim()
    call = next(save_text(client.caller, claim, "page", "1", step=False, names='[["step","a"]]'))
    assert [client.execute(run_step(call)) for _ in range(2)] == [[b"written"], [b"replayed"]]
    assert client.execute(load_texts(client.caller, claim))["passed:0:page"] == '[["step","a"]]'


def test_names_are_not_shown_and_a_retry_from_the_start_drops_them(queue: Queue, client: Client) -> None:
    claim = client.job_claim()
    move_cursor(client, claim, "page", *(f"hidden {number}" for number in range(200)))
    client.fail(claim)
    (line,) = next(export_pages(queue.shampoo, "jobs:0"))
    assert (line["values"], "hidden" in json.dumps(line)) == ({"page": 1}, False)
    client.retry(claim.job_id, from_start=True)
    assert client.execute(load_texts(client.caller, client.job_claim())) == {}
