"""Job logs: fencing, paging, waiting and bounds."""

from collections.abc import Callable
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import JobClaimResult, JobLogResult
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.jobs import logs
from shampoo_queue.storage.protocol import Sleep, run_step
from tests.contract.helpers import MISSING, result_code
from tests.support.queue import Clock, Queue
from tests.support.retention import prune_jobs, set_retention

KIB = 1024
both_engines = pytest.mark.parametrize("engine", ["embedded", "memory"], indirect=True)


@pytest.fixture
def client(queue: Queue, clock: Clock) -> Client:
    return queue.principal("c", "p", "other", conductor=True)


def start(client: Client, *texts: str, project: str = "p") -> JobClaimResult:
    """Create and claim a job, and write its log."""
    client.job_create(kind="k", project=project)
    claim = client.job_claim(lease_seconds=60)
    for sequence, text in enumerate(texts):
        client.append_log(claim, sequence, text)
    return claim


def read(client: Client, claim: JobClaimResult, cursor: str | None = "0") -> JobLogResult:
    return client.job_log(job_id=claim.job_id, cursor=cursor)


def read_all(client: Client, claim: JobClaimResult) -> str:
    text = ""
    page = read(client, claim)
    while page.entries:
        text += page.text
        page = read(client, claim, page.cursor)
    return text


def test_entries_keep_their_attempt_and_time(queue: Queue, clock: Clock, client: Client) -> None:
    first = start(client, "one\n", "", "\x1b[2Jé\x00")
    client.release(first)
    clock.advance(1)
    second = client.job_claim()
    events = queue.events()
    client.append_log(second, 0, "again")
    assert client.call("job_log", {"job_id": first.job_id}) == {
        "job_id": first.job_id,
        "status": "claimed",
        "entries": [
            {"attempt": 1, "at": "2027-01-15T08:00:00.000Z", "text": "one\n"},
            {"attempt": 1, "at": "2027-01-15T08:00:00.000Z", "text": "\x1b[2Jé\x00"},
            {"attempt": 2, "at": "2027-01-15T08:00:01.000Z", "text": "again"},
        ],
        "cursor": f"{second.fence}-0",
        "dropped": False,
    }
    assert queue.events() == events


def test_log_continues_after_a_deferral_and_an_operators_retry(client: Client) -> None:
    claim = start(client, "a", "b")
    client.defer(claim)
    client.append_log(client.job_claim(), 0, "c")
    client.cancel(claim.job_id)
    client.job_complete(job_id=claim.job_id, outcome="failed")
    client.retry(claim.job_id)
    client.append_log(client.job_claim(), 0, "d")
    assert read(client, claim).text == "abcd"


def test_only_the_highest_sequence_is_stored(client: Client) -> None:
    claim = start(client)
    for sequence, text in [(9, "a"), (9, "repeated"), (10, "b"), (2, "late")]:
        client.append_log(claim, sequence, text)
    assert read(client, claim).text == "ab"


def test_append_needs_the_live_claim(queue: Queue, clock: Clock, client: Client) -> None:
    claim = start(client, "kept")

    def append(caller: Client) -> Any:
        return result_code(lambda: caller.append_log(claim, 1, "late"))

    assert append(queue.principal("stranger", "other")) == "job_not_found"
    assert append(queue.principal("colleague", "p", conductor=True)) == "job_not_claimed"
    clock.advance(60)
    assert append(client) == "lease_expired"
    newer = client.job_claim()
    assert append(client) == "lease_expired"
    client.complete(newer)
    assert append(client) == "job_already_terminal"
    assert read(client, claim).text == "kept"


@pytest.mark.parametrize(
    ("sequence", "text"),
    [(-1, "a"), (10**15, "a"), (True, "a"), (1, b"a"), (1, "\ud800"), (1, "é" * 8193)],
    ids=range(6),
)
def test_invalid_entry_is_rejected(client: Client, sequence: int, text: str) -> None:
    claim = start(client)
    with pytest.raises(InvalidArgument):
        client.append_log(claim, sequence, text)
    assert read(client, claim).entries == []


@pytest.mark.parametrize("options", [{"cursor": "+"}, {"cursor": "1-1\n"}, {"cursor": 0}, {"wait_seconds": 31}])
def test_invalid_read_is_rejected(client: Client, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument, match=next(iter(options))):
        client.job_log(MISSING, **options)


@both_engines
def test_pages(client: Client) -> None:
    claim = start(client, *(letter * 8 * KIB for letter in "abcdefghij"))

    def letters(page: JobLogResult) -> str:
        return "".join(entry.text[0] for entry in page.entries)

    assert letters(read(client, claim, None)) == "ij"
    first = read(client, claim)
    assert letters(first) == "abcdefgh"
    second = read(client, claim, first.cursor)
    assert letters(second) == "ij"
    last = read(client, claim, second.cursor)
    assert (last.entries, last.cursor, last.dropped) == ([], second.cursor, False)


@both_engines
@pytest.mark.parametrize(
    ("texts", "tail"),
    [
        (["ab" + "c" * 16_382, "d"], "b" + "c" * 16_382 + "d"),
        (["a", "b" * 16_384], "b" * 16_384),
        (["a" * 16_384, *"b" * 300], "a" * 16_084 + "b" * 300),
        (["🧴" * 4096, "a"], "🧴" * 4095 + "a"),
        (["🧴" * 4096, "abcd"], "🧴" * 4095 + "abcd"),
        (["a", "🧴", "b" * 16_381], "b" * 16_381),
    ],
    ids=["large entry", "exact fit", "small entries", "inside a character", "between characters", "no whole character"],
)
def test_tail_is_the_last_16_kib_and_its_cursor_continues_it(client: Client, texts: list[str], tail: str) -> None:
    claim = start(client, *texts)
    page = read(client, claim, None)
    assert page.text == tail
    assert all(entry.text for entry in page.entries)
    client.append_log(claim, len(texts), "next")
    following = read(client, claim, page.cursor)
    assert (following.text, following.dropped) == ("next", False)


def test_cursor_of_an_empty_log_leads_to_its_first_entry(client: Client) -> None:
    claim = start(client)
    cursor = read(client, claim, None).cursor
    for sequence, letter in enumerate("ab"):
        client.append_log(claim, sequence, letter * 16 * KIB)
    assert len(read(client, claim, cursor).entries) == 2


@pytest.mark.parametrize(
    ("act", "text", "status"),
    [
        (lambda client, claim: client.append_log(claim, 0, "new"), "new", "claimed"),
        (lambda client, claim: client.complete(claim), "", "completed"),
    ],
)
def test_wait_ends_with_an_entry_or_the_job(
    client: Client, act: Callable[[Client, JobClaimResult], None], text: str, status: str
) -> None:
    claim = start(client)
    wait = logs.job_log(client.caller, claim.job_id, wait_seconds=30)
    assert wait.send(client.execute(run_step(next(wait)))) == Sleep(0.5)
    act(client, claim)
    with pytest.raises(StopIteration) as stop:
        wait.send(client.execute(run_step(next(wait))))
    assert (stop.value.value.text, stop.value.value.status) == (text, status)


def test_wait_times_out_with_an_empty_page(client: Client) -> None:
    page = client.job_log(start(client).job_id, wait_seconds=0.01)
    assert (page.entries, page.ended) == ([], False)


@both_engines
def test_job_keeps_its_newest_256_kib(client: Client) -> None:
    claim = start(client, "first")
    cursor = read(client, claim).cursor
    texts = [letter * 16 * KIB for letter in "abcdefghijklmnopq"]
    for sequence, text in enumerate(texts, 1):
        client.append_log(claim, sequence, text)
    assert read_all(client, claim) == "".join(texts[1:])
    page = read(client, claim, cursor)
    assert (page.dropped, page.text[0]) == (True, "b")
    assert read(client, claim).dropped
    assert not read(client, claim, page.cursor).dropped


def test_small_entries_count_as_64_bytes(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.change_setting("keep_log_bytes", KIB)
    assert read_all(client, start(client, *"abcdefghijklmnopqr")) == "cdefghijklmnopqr"


@both_engines
def test_project_evicts_the_logs_written_longest_ago(queue: Queue, clock: Clock, client: Client) -> None:
    queue.shampoo.ops.change_setting("keep_log_bytes", 3 * KIB)
    claims = [start(client, "elsewhere", project="other")]
    for text in "abc":
        clock.advance(1)
        claims.append(start(client, text))
    clock.advance(1)
    client.append_log(claims[1], 1, "a")
    claims.append(start(client, "d"))
    assert [read(client, claim).text for claim in claims] == ["elsewhere", "aa", "", "c", "d"]
    assert [read(client, claim).dropped for claim in claims] == [False, False, True, False, False]

    client.append_log(claims[2], 1, "b" * 3 * KIB)
    assert [len(read(client, claim).entries) for claim in claims] == [1, 0, 1, 0, 0]


def test_zero_disables_logs_and_each_append_evicts_a_bounded_number(queue: Queue, client: Client) -> None:
    claims = [start(client, "old") for _ in range(33)]
    queue.shampoo.ops.change_setting("keep_log_bytes", 0)
    for remaining in (1, 0):
        claims.append(start(client, "new"))
        assert "".join(read(client, claim).text for claim in claims) == "old" * remaining


def test_logs_are_outside_quotas(queue: Queue, client: Client) -> None:
    queue.shampoo.ops.change_setting("max_bytes", 10)
    claim = start(client, "x" * KIB)
    assert read(client, claim).text == "x" * KIB
    assert client.job_create(kind="k", project="p", payload="0123456789").state == "queued"


@both_engines
def test_log_is_deleted_with_its_job(queue: Queue, client: Client) -> None:
    running = start(client, "running")
    client.complete(start(client, "completed"))
    client.fail(start(client, "failed"))
    client.cancel(start(client, "cancelled", project="other").job_id)
    set_retention(queue, keep_jobs=0, keep_failed=0)
    prune_jobs(queue)
    remaining = {key for key in queue.snapshot() if key.startswith(queue.key("log"))}
    assert remaining == {queue.key("log", running.job_id), queue.key("logs", "p"), queue.key("log_sizes", "p")}


def test_corrupt_bookkeeping_does_not_stop_retention(queue: Queue, client: Client) -> None:
    claim = start(client, "text")
    client.complete(claim)
    bookkeeping = queue.key("logs", "p"), queue.key("log_sizes", "p")
    for key in bookkeeping:
        queue.command("SET", key, "x")
    set_retention(queue, keep_jobs=0)
    prune_jobs(queue)
    assert queue.command("EXISTS", queue.key("job", claim.job_id), queue.key("log", claim.job_id)) == 0
    queue.command("DEL", *bookkeeping)
