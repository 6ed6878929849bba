"""Payload previews, search, and shortened IDs."""

import json

import pytest

from shampoo_queue import Client
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.queries import triage
from shampoo_queue.operations.queries.records import list_jobs
from shampoo_queue.operations.queries.search import read_snippets
from shampoo_queue.operations.queries.short_ids import find_ids
from tests.support.queue import Queue

REQUEST = json.dumps({"url": "https://ada:hunter2@example.com/?sig=s3cr3t", "headers": {"Authorization": "Bearer xyz"}})


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "a", "b", conductor=True)


def create(boss: Client, payload: str, project: str = "a") -> str:
    return boss.job_create(kind="k", project=project, payload=payload).job_id


def search(client: Client, text: str) -> list[str]:
    return [job.job_id for job in client.execute(list_jobs(client.caller, search=text)).entries]


def test_search_reads_whole_payloads_within_the_grants(queue: Queue, boss: Client) -> None:
    long = create(boss, "x" * 100_000 + "Zoë")
    escaped = create(boss, json.dumps({"name": "zoë"}))
    hidden = create(boss, "zoë", project="b")
    other = create(boss, "zoe")
    assert search(boss, "zoë") == [hidden, escaped, long]
    assert search(queue.principal("tenant", "a"), "zoë") == [escaped, long]
    assert search(boss, f"{other[:8]}…") == [other]
    assert list(boss.execute(triage.select_jobs(boss.caller, "cancel", triage.JobFilter(search="ZOE"))).events) == [
        other
    ]
    with pytest.raises(InvalidArgument, match="search must be"):
        search(boss, "")


@pytest.mark.parametrize(
    "text", ["Müller", "MÜLLER", "ölund", "😀", "a/b", 'say "hi"', "C:\\new\\u00fc", "1\n2", "R&D"]
)
def test_search_finds_text_that_json_has_escaped(boss: Client, text: str) -> None:
    value = 'Müller Ölund 😀 a/b say "hi" C:\\new\\u00fc 1\n2 R&D'
    body = json.dumps({"name": value})
    other_encoder = body.replace("/", "\\/").replace("&", "\\u0026").replace("00d6", "00D6")
    payloads = [value, body, other_encoder, json.dumps({"body": body}), json.dumps({"body": other_encoder})]
    payloads.append(json.dumps({"body": json.dumps({"Message": body})}))
    job_ids = [create(boss, payload) for payload in payloads]
    create(boss, json.dumps({"body": json.dumps("Muller Möller Olund 😁")}))
    assert search(boss, text) == job_ids[::-1]


@pytest.mark.parametrize(("name", "text"), [("ΚΩΣΤΑΣ", "ΚΩΣ"), ("Straße", "STRASSE")])
def test_search_folds_letters_whose_cases_do_not_pair_up(boss: Client, name: str, text: str) -> None:
    job_id = create(boss, json.dumps(name))
    assert search(boss, text) == [job_id]


@pytest.mark.parametrize("rest", ["\\", "\\x", "\\u12", "\\ud83d", '"', '\\\\"', "\\\\\\", "\x00\n"])
def test_search_decodes_the_valid_escapes_of_a_payload_that_is_not_json(boss: Client, rest: str) -> None:
    job_id = create(boss, f"{rest} M\\u00fcller {rest}")
    assert search(boss, "müller") == search(boss, "m\\u00fcller") == [job_id]


def test_an_escaped_credential_is_not_found(boss: Client) -> None:
    body = json.dumps({"password": "geheimnüss", "name": "Müller"})
    payloads = [body, json.dumps({"body": body}), json.dumps({"body": json.dumps({"Message": body})})]
    job_ids = [create(boss, payload) for payload in payloads]
    assert (search(boss, "nüss"), search(boss, "müller")) == ([], job_ids[::-1])


@pytest.mark.parametrize("secret", ["hunter2", "ada:h", "sig=s", "s3c", "Bearer x", "xyz"])
def test_a_credential_is_searched_like_absent_text(queue: Queue, boss: Client, secret: str) -> None:
    job_id = create(boss, REQUEST)
    page = queue.shampoo.ops.jobs(search=secret)
    assert (page.entries, page.cursor, page.searched) == ((), "", 1)
    assert search(boss, "example.com") == [job_id]


def test_snippets_are_short_and_masked(queue: Queue, boss: Client) -> None:
    payloads = [REQUEST, f"https://ada:{'p' * 5_000}@example.com", "one\n  two " + "x" * 500]
    job_ids = [create(boss, payload) for payload in payloads]
    jobs = queue.shampoo.ops.jobs().entries
    snippets = boss.execute(read_snippets(boss.caller, jobs))
    request, cut, long = (snippets[job_id].payload for job_id in job_ids)
    assert "example.com" in request and not any(secret in request for secret in ("hunter2", "s3cr3t", "xyz"))
    assert cut == "https://***…"
    assert long == "one two " + "x" * 111 + "…"
    stranger = queue.principal("stranger", "b")
    assert {each.payload for each in stranger.execute(read_snippets(stranger.caller, jobs)).values()} == {""}


@pytest.mark.parametrize(("count", "size", "steps"), [(450, 10, [200, 200, 50]), (5, 600_000, [2, 2, 1])])
def test_steps_are_bounded_in_jobs_and_bytes(
    unaudited: Queue, monkeypatch: pytest.MonkeyPatch, count: int, size: int, steps: list[int]
) -> None:
    monkeypatch.setattr("shampoo_queue.operations.queries.paging.PAGE_SECONDS", 0)
    boss = unaudited.principal("boss", "a", conductor=True)
    oldest = create(boss, "needle")
    boss.create_many([{"kind": "k", "project": "a", "payload": "x" * size}] * (count - 1))
    pages = [unaudited.shampoo.ops.jobs(search="needle", brief=True)]
    while pages[-1].cursor:
        pages.append(unaudited.shampoo.ops.jobs(search="needle", brief=True, cursor=pages[-1].cursor))
    assert [page.searched for page in pages] == steps
    assert [job.job_id for page in pages for job in page.entries] == [oldest]


@pytest.mark.parametrize(("payload", "pauses_each"), [("text", 1), (r"\u0074ext", 2), (r"\\u0074ext", 3)])
def test_search_pauses_before_it_masks_or_decodes_a_payload(
    queue: Queue, boss: Client, monkeypatch: pytest.MonkeyPatch, payload: str, pauses_each: int
) -> None:
    for _ in range(3):
        create(boss, payload)
    pauses = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr("shampoo_queue.operations.queries.search.MASK_SECONDS", 0)
    monkeypatch.setattr(queue.shampoo.transport, "_sleep", sleep)
    assert len(search(boss, "text")) == 3
    assert len(pauses) == 3 * pauses_each


def test_shortened_ids_are_found_within_the_grants(unaudited: Queue) -> None:
    boss = unaudited.principal("boss", "a", conductor=True)
    job_id = create(boss, "oldest")
    lane_id = boss.lane_create(quorum_id=unaudited.shampoo.registry.quorum_open("a")).lane_id
    unaudited.command("ZADD", unaudited.key("jobs"), *(part for n in range(3_000) for part in (1_000 + n, f"x{n}")))
    for text in (job_id[:8], f" {job_id[:8].upper()}… ", f"{job_id[:13]}...", job_id):
        assert boss.execute(find_ids(boss.caller, text)).jobs == [job_id]
    assert boss.execute(find_ids(boss.caller, lane_id[:8])).lanes == [lane_id]
    assert boss.execute(find_ids(boss.caller, job_id[:7])).jobs == []
    stranger = unaudited.principal("stranger", "b")
    assert stranger.execute(find_ids(stranger.caller, job_id[:8])).jobs == []
    assert stranger.execute(find_ids(stranger.caller, lane_id[:8])).lanes == []
