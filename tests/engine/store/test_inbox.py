"""The jobs that wait for a message: their index, its listing and its counts."""

from datetime import timedelta

import pytest

from shampoo_queue import Client, admin, errors
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.operations.jobs.values import receive_text
from tests.support.queue import Clock, Queue
from tests.support.waiting import ask, wait_for

ENGINES = [
    "embedded",
    "memory",
    *(pytest.param(name, marks=pytest.mark.integration) for name in ("redis7", "evalsha", "cluster")),
]


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", "a:b", conductor=True)


def list_inbox(client: Client, **filters: object) -> list[str]:
    """Read all pages of two jobs."""
    job_ids: list[str] = []
    arguments = {"waiting": True, "limit": 2, **filters}
    while True:
        page = client.call("job_list", arguments)
        job_ids += [job["job_id"] for job in page["jobs"]]
        if not page["cursor"]:
            return job_ids
        arguments["cursor"] = page["cursor"]


def count_waiting(client: Client) -> tuple[int, float]:
    total = client.call("queue_status")["total"]
    return total["waiting"], total["waiting_seconds"]


@pytest.mark.parametrize("engine", ENGINES, indirect=True)
def test_waiting_jobs_are_listed_oldest_first(queue: Queue, boss: Client, clock: Clock) -> None:
    waits = [("approval", "k", "p", None), ("a:b %", "k:%", "a:b", 50), ("approval", "other", "a:b", 20)] * 2
    job_ids = []
    for name, kind, project, timeout in waits:
        job_ids.append(ask(boss, name, kind=kind, project=project, timeout=timeout))
        clock.advance(1)
    boss.enqueue(kind="k", project="p", delay_seconds=100)
    boss.enqueue(kind="k", project="p")
    boss.defer(boss.job_claim(), delay_seconds=100)

    auditor = queue.principal("auditor", "*")
    assert list_inbox(boss) == list_inbox(auditor) == job_ids
    assert list_inbox(auditor, waiting_for="a:b %") == list_inbox(auditor, kind="k:%") == job_ids[1::3]
    assert list_inbox(boss, waiting_for="a:b %") == list_inbox(boss, kind="k:%") == job_ids[1::3]
    assert list_inbox(boss, waiting_for="approval", project="p", status="delayed") == job_ids[::3]
    assert list_inbox(boss, waiting_for="nothing") == []
    assert count_waiting(boss) == (6, 6)
    with pytest.raises(errors.InvalidArgument, match="omit the status"):
        list_inbox(boss, status="failed")


def test_only_the_callers_projects_are_listed_and_counted(queue: Queue, boss: Client, clock: Clock) -> None:
    ask(boss, project="a:b")
    clock.advance(10)
    own = ask(boss, project="p")
    member = queue.principal("member", "p")
    assert list_inbox(member) == list_inbox(member, waiting_for="approval") == [own]
    assert list_inbox(member, project="a:b") == []
    assert count_waiting(member) == (1, 0)


def test_age_counts_from_the_first_wait(queue: Queue, boss: Client, clock: Clock) -> None:
    first = ask(boss)
    since = boss.job(first).waiting_since
    clock.advance(5)
    second = ask(boss)
    clock.advance(5)
    queue.shampoo.ops.run_now(first)
    assert (list_inbox(boss), boss.job(first).waiting_since) == ([second], None)
    wait_for(boss, boss.job_claim(), "approval")
    assert (list_inbox(boss), boss.job(first).waiting_since) == ([first, second], since)


@pytest.mark.parametrize("end", ["answer", "cancel", "timeout"])
def test_job_leaves_when_its_wait_ends(queue: Queue, boss: Client, clock: Clock, end: str) -> None:
    job_id = ask(boss, timeout=10)
    clock.advance(1)
    other = ask(boss)
    if end == "answer":
        boss.send(job_id, "approval", True)
    elif end == "cancel":
        boss.cancel(job_id)
    clock.advance(9)
    assert (list_inbox(boss), count_waiting(boss)) == ([other], (1, 9))  # before any write has noticed a timeout
    boss.job_claim()
    assert queue.command("ZCARD", queue.key("inbox", "p", "k", "approval")) == 1


def ask_for_all(client: Client, claim: JobClaimResult, *names: str) -> None:
    for name in names:
        client.execute(receive_text(client.caller, claim, name, None))
    client.defer(claim, delay_seconds=100)


@pytest.mark.parametrize("engine", ENGINES, indirect=True)
def test_job_that_waits_for_several_messages_is_listed_under_each(queue: Queue, boss: Client, clock: Clock) -> None:
    job_id = ask(boss, "the board")
    since = boss.job(job_id).waiting_since
    clock.advance(5)
    queue.shampoo.ops.run_now(job_id)
    names = ["legal", "the board", "finance"]
    ask_for_all(boss, boss.job_claim(), *names, "legal")
    job = boss.job(job_id)
    assert (job.waiting_for, job.also_waiting_for, job.waiting_since) == ("legal", names[1:], since)
    for client in (boss, queue.principal("auditor", "*")):
        assert [list_inbox(client, waiting_for=name) for name in names] == [[job_id]] * 3
        assert (list_inbox(client), count_waiting(client)) == ([job_id], (1, 5))
    assert "It also waits for 'the board', 'finance'." in queue.shampoo.ops.explain(job_id).message
    assert [finding.key for finding in admin.doctor(queue.shampoo)] == ["test-clock"]

    assert boss.send(job_id, "legal", True).waiting_for == "the board"
    ask_for_all(boss, boss.job_claim(), *names)
    assert [list_inbox(boss, waiting_for=name) for name in names] == [[], [job_id], [job_id]]
    clock.advance(100)
    assert boss.job_claim().job_id == job_id
    assert not [key for key in queue.contents() if ":inbox:" in key]


def test_name_whose_wait_times_out_during_the_run_is_not_listed(boss: Client, clock: Clock) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    claim = boss.job_claim()
    for status in ("waiting", "timed_out"):
        assert boss.execute(receive_text(boss.caller, claim, "legal", 1)).status == status
        clock.advance(1)
    ask_for_all(boss, claim, "finance")
    assert (list_inbox(boss, waiting_for="legal"), boss.job(job_id).waiting_for) == ([], "finance")


def test_names_beyond_the_limit_are_listed_as_the_first_are_answered(boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    names = [f"vote {number}" for number in range(101)]
    ask_for_all(boss, boss.job_claim(), *names)
    assert boss.job(job_id).also_waiting_for == names[1:100]
    boss.send(job_id, "vote 7", True)
    ask_for_all(boss, boss.job_claim(), *names)
    assert list_inbox(boss, waiting_for="vote 100") == [job_id]


def test_other_delays_of_a_job_that_has_asked_are_no_waits(boss: Client) -> None:
    def start() -> JobClaimResult:
        boss.enqueue(kind="k", project="p")
        claim = boss.job_claim()
        boss.execute(receive_text(boss.caller, claim, "approval", None))
        return claim

    boss.release(start(), delay_seconds=100)
    stopping = start().job_id
    boss.cancel(stopping)
    boss.retry(stopping)
    answered = start()
    boss.send(answered.job_id, "approval", True)
    boss.defer(answered, delay_seconds=100)
    assert (boss.job(stopping).status, boss.job(stopping).waiting_for) == ("delayed", None)
    assert (list_inbox(boss), count_waiting(boss)) == ([], (0, 0))


def test_only_a_wait_with_a_timeout_is_ever_due(queue: Queue, boss: Client, clock: Clock) -> None:
    ops = queue.shampoo.ops
    endless = boss.job(ask(boss))
    clock.advance(86_400)
    assert (endless.status, endless.due_at, ops.explain(endless.job_id).until) == ("delayed", None, "")
    assert (ops.explain_claim("boss").reason, ops.explain_claim("boss").until) == ("all_delayed", "")
    limited = boss.job(ask(boss, timeout=60))
    assert limited.due_at == limited.changed_at + timedelta(seconds=60)
    assert ops.explain_claim("boss").until == ops.explain(limited.job_id).until != ""


def test_job_that_waits_for_its_batch_is_neither_due_nor_in_the_inbox(queue: Queue, boss: Client) -> None:
    job_id = boss.enqueue(kind="k", project="p").job_id
    claim = {"fence": boss.job_claim().fence}
    batch_id = boss.call("batch_create", {"name": "pages", "from_job": job_id, **claim})["batch_id"]
    boss.call("job_enqueue", {"kind": "page", "batch_id": batch_id, "from_job": job_id, **claim})
    boss.batch_close(batch_id)
    boss.call("job_defer", {"job_id": job_id, "waiting_for": batch_id, **claim})
    job, explanation = boss.job(job_id), queue.shampoo.ops.explain(job_id)
    assert (job.status, job.waiting_for_batch, job.waiting_for, job.due_at) == ("delayed", batch_id, None, None)
    assert explanation.until == "" and f"batch {batch_id} (pages)" in explanation.causes[0]
    assert (list_inbox(boss), count_waiting(boss)) == ([], (0, 0))


def test_sender_learns_that_the_job_waits_for_another_name(boss: Client) -> None:
    job_id = ask(boss)
    arguments = {"job_id": job_id, "name": "aproval", "value": True}
    for _ in range(2):
        assert boss.call("job_send", arguments, request_id="once")["waiting_for"] == "approval"
    assert boss.send(job_id, "aproval", True).waiting_for == "approval"
    assert boss.send(job_id, "approval", True).waiting_for is None


@pytest.mark.parametrize("change", ["from_start", "new_value", "next_question"])
def test_answer_to_an_earlier_version_changes_nothing(queue: Queue, boss: Client, clock: Clock, change: str) -> None:
    ops = queue.shampoo.ops
    job_id = ask(boss, steps={"quote": 40})
    seen = boss.job(job_id).last_event
    if change == "from_start":
        boss.cancel(job_id)
        boss.retry(job_id, from_start=True)
    elif change == "new_value":
        ops.run_now(job_id)
    else:
        boss.send(job_id, "approval", True)
    name = "finance" if change == "next_question" else "approval"
    wait_for(boss, boss.job_claim(), name, steps={"quote": 4000})
    before = queue.contents()
    with pytest.raises(errors.JobChanged):
        ops.send(job_id, name, True, event=seen)
    with pytest.raises(errors.JobChanged):
        boss.call("job_send", {"job_id": job_id, "name": name, "value": True, "last_event": seen})
    assert queue.contents() == before
    assert not ops.send(job_id, name, True, event=boss.job(job_id).last_event).duplicate


def test_job_get_names_what_the_job_has_saved(boss: Client) -> None:
    job_id = ask(boss, steps={"quote": 40, "a:b": 1}, values={"cursor": 7})
    boss.send(job_id, "note", False)
    job = boss.call("job_get", {"job_id": job_id})
    assert (job["steps"], job["values"], job["messages"]) == (["a:b", "quote"], ["cursor"], ["note"])


@pytest.mark.parametrize("damage", ["lost", "stale", "field"])
def test_doctor_repairs_the_inbox(queue: Queue, boss: Client, damage: str) -> None:
    job_id = ask(boss)
    if damage == "lost":
        queue.command("DEL", queue.key("inbox", "*", "", ""), queue.key("inbox", "p", "k", "approval"))
    elif damage == "stale":
        queue.command("ZADD", queue.key("inbox", "p", "k", "finance"), 1, job_id)
    else:
        queue.command("HDEL", queue.key("job", job_id), "waiting_since")
    assert admin.doctor(queue.shampoo)
    assert all(finding.repaired for finding in admin.doctor(queue.shampoo, repair=True))
    assert (list_inbox(boss), list_inbox(boss, waiting_for="finance")) == ([job_id], [])
