"""The pages for failures, bulk actions, kinds and schedules."""

from functools import partial

import pytest

from shampoo_queue import Client, JobOutcome
from shampoo_queue.contract import AttemptError
from shampoo_queue.operations.queries import triage
from tests.server.ui.helpers import MARKUP, Browser, ParsedPage, SignIn, check_page
from tests.support.queue import Queue


@pytest.fixture
def boss(queue: Queue) -> Client:
    return queue.principal("boss", "p", conductor=True)


def fail_job(boss: Client, status: int = 500) -> str:
    boss.enqueue(kind="k", project="p")
    return boss.fail(boss.job_claim(), error=AttemptError("Rejected", MARKUP, f"</pre>{MARKUP}", status)).job_id


def follow(browser: Browser, page: ParsedPage, part: str) -> ParsedPage:
    """Open the first link whose address contains ``part``."""
    return check_page(browser.get(next(tag["href"] for _, tag in page.tags if part in tag.get("href", ""))))


def read_form(page: ParsedPage) -> dict[str, str]:
    return {tag["name"]: tag.get("value", "") for _, tag in page.tags if tag.get("type") == "hidden"}


def test_retrying_a_cause_affects_only_the_confirmed_jobs(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    confirmed, _ = [fail_job(boss), fail_job(boss)], fail_job(boss, 404)
    cause = follow(ada, check_page(ada.get("/ui/failures")), "cause=")
    assert f"</pre>{MARKUP}" in cause.text and "status 500" in cause.text
    confirmation = follow(ada, cause, "/ui/bulk/retry")
    assert "Retry 2 jobs?" in confirmation.text
    fail_job(boss)
    assert "Retried 2 jobs" in check_page(ada.follow(ada.post("/ui/bulk/retry", **read_form(confirmation)))).text
    assert queue.shampoo.history(confirmed[0])[-1].actor == "ada"
    assert [boss.fail(claim).job_id for claim in boss.claim_many(9)] == confirmed
    other_tab = read_form(confirmation) | {"request_id": "other"}
    assert "2 jobs skipped: job has changed" in ada.follow(ada.post("/ui/bulk/retry", **other_tab)).text


@pytest.mark.costly
def test_retrying_jobs_of_a_cause_are_run_now(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    ada, eve = sign_in("ada", "p"), sign_in("eve", "q")
    fail_job(boss)
    job_ids = queue.create(boss, 2, project="p")
    for claim in boss.claim_many(2):
        boss.release(claim, delay_seconds=600, error=AttemptError("Rejected", MARKUP, "the traceback", 500))
    failures = follow(ada, check_page(ada.get("/ui")), "status=retrying")
    assert "2 retrying" not in failures.text  # the tile leaves out the failed job, so the group is not mixed
    retrying = follow(ada, failures, "cause=")
    assert "2 jobs with this cause" in retrying.text
    cause = follow(ada, retrying, "/ui/failures?kind=k&cause=")
    assert all(part in cause.text for part in ("2 retrying", "1 failed", "the traceback"))
    assert "Retry 1 job?" in follow(ada, cause, "/ui/bulk/retry").text
    confirmation = follow(ada, cause, "/ui/bulk/run-now")
    assert "Run 2 jobs now?" in confirmation.text
    assert "No jobs found to run now" in check_page(eve.get("/ui/bulk/run-now")).text
    assert (
        "2 jobs skipped: job not found"
        in eve.follow(eve.post("/ui/bulk/run-now", jobs=read_form(confirmation)["jobs"])).text
    )
    assert "2 jobs due now" in check_page(ada.follow(ada.post("/ui/bulk/run-now", **read_form(confirmation)))).text
    assert [claim.job_id for claim in boss.claim_many(9)] == job_ids


def test_delayed_jobs_are_offered_when_no_job_is_retrying(boss: Client, sign_in: SignIn) -> None:
    boss.enqueue(kind="k", project="p", delay_seconds=600)
    ada = sign_in("ada", "p")
    nothing = follow(ada, check_page(ada.get("/ui/jobs?kind=k")), "/ui/bulk/run-now")
    assert "No matching job is retrying" in nothing.text and "Delayed jobs are left out" in nothing.text
    assert "1 job due now" in ada.send(follow(ada, nothing, "status=delayed").forms[-1]).text
    assert boss.job_claim()


@pytest.mark.parametrize("ending", ["Cancel job", "Mark as failed", "Release job", "its own failure", "not started"])
def test_retry_warns_if_the_handler_may_still_be_running(
    queue: Queue, boss: Client, sign_in: SignIn, ending: str
) -> None:
    ada, job_id = sign_in("ada", "p"), boss.enqueue(kind="k", project="p").job_id
    path = f"/ui/jobs/{job_id}"
    claim = boss.job_claim() if ending != "not started" else None
    assert ("may run to its end" in ada.get(path).text) == bool(claim)
    if claim and ending == "its own failure":
        boss.fail(claim)
    elif claim:
        ada.send(ada.find_form(path, ending))
    if ending in ("Release job", "not started"):
        queue.shampoo.ops.cancel(job_id, "not needed")
    assert ("may still be running" in ada.get(path).text) == ending[0].isupper()


def test_bulk_cancel_says_what_a_retry_cannot_undo(boss: Client, sign_in: SignIn) -> None:
    boss.enqueue(kind="k", project="p")
    assert "retention deletes cannot be retried" in sign_in("ada", "p").get("/ui/bulk/cancel?kind=k").text


def test_sentences_of_an_explanation_are_set_apart(boss: Client, sign_in: SignIn) -> None:
    boss.enqueue(kind="k", project="p")
    job_id = boss.defer(boss.job_claim(), delay_seconds=600).job_id
    assert "at the latest. Its last holder" in sign_in("ada", "p").get(f"/ui/jobs/{job_id}").text


def test_job_that_keeps_changing_is_cancelled_at_the_second_press(boss: Client, sign_in: SignIn) -> None:
    ada, job_id = sign_in("ada", "p"), boss.enqueue(kind="k", project="p").job_id
    form = ada.find_form(f"/ui/jobs/{job_id}", "Cancel job")
    boss.defer(boss.job_claim(), delay_seconds=0)
    refusal = ada.send(form)
    assert "Nothing was done" in refusal.text
    assert "<details open><summary>Cancel…" in refusal.text
    assert "even if the job changes again" in refusal.text
    assert "may run to its end" in refusal.text
    form = ada.find_form(str(refusal.url), "Cancel job")
    boss.job_claim()
    assert "Job cancelled." in ada.send(form).text
    assert boss.job(job_id).cancelled


@pytest.mark.parametrize("in_bulk", [False, True])
def test_retry_reports_the_dependents(boss: Client, sign_in: SignIn, in_bulk: bool) -> None:
    parent, other = (boss.enqueue(kind=kind, project="p").job_id for kind in ("parent", "other"))
    _, held = (boss.enqueue(kind="child", project="p", after=after).job_id for after in ([parent], [parent, other]))
    for claim in boss.claim_many(2):
        boss.fail(claim)
    ada = sign_in("ada", "p")
    form = ada.find_form(
        *(("/ui/bulk/retry?kind=parent", "Retry 1 job") if in_bulk else (f"/ui/jobs/{parent}", "Retry"))
    )
    text = check_page(ada.send(form)).text
    assert "Also retried: 1 job" in text and f"Job {held[:8]} stays failed, because another of its parents" in text
    refusal = check_page(ada.send(ada.find_form(f"/ui/jobs/{held}", "Retry"))).text
    assert f"Job {other[:8]} has failed or was cancelled; " in refusal


@pytest.mark.costly
def test_bulk_cancellation_without_a_reason_is_one_cause_of_its_own(
    queue: Queue, boss: Client, sign_in: SignIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.server.ui.pages.bulk._BULK_JOBS", 100)
    earlier, *_ = queue.create(boss, 102, project="p")
    ada = sign_in("ada", "p")
    ada.send(ada.find_form(f"/ui/jobs/{earlier}", "Cancel job"))
    result = check_page(ada.send(ada.find_form("/ui/bulk/cancel", "Cancel 100 jobs")))
    ada.send(follow(ada, result, "/ui/bulk/").forms[-1])
    groups = queue.shampoo.execute(triage.group_failures(queue.shampoo.operator)).groups
    assert [group.count for group in groups] == [101, 1]


@pytest.mark.costly
def test_limits_are_reported(queue: Queue, boss: Client, sign_in: SignIn, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.server.ui.pages.bulk._BULK_JOBS", 100)
    monkeypatch.setattr(triage, "group_failures", partial(triage.group_failures, limit=10))
    queue.create(boss, 101, project="p")
    ada = sign_in("ada", "*")
    confirmation = follow(ada, check_page(ada.get("/ui/jobs?status=queued")), "/ui/bulk/cancel")
    assert "Cancel 100 jobs?" in confirmation.text and "more jobs may match" in confirmation.text
    result = check_page(ada.send(confirmation.forms[-1], reason="bad & import"))
    rest = follow(ada, result, "/ui/bulk/")
    assert "Cancel 1 job?" in rest.text and rest.forms[-1].values["reason"] == "bad & import"
    text = check_page(ada.get("/ui/failures")).text
    assert all(part in text for part in ("Only 10 ", "10+", "k 100", "cancelled"))


def test_other_projects_stay_hidden(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    eve = sign_in("eve", "q")
    paths = ("/ui/failures", "/ui/kinds", "/ui/schedules", "/ui/bulk/retry")

    def read_pages() -> list[str]:
        return [check_page(eve.get(path)).text.partition("This page does not update")[0] for path in paths]

    before = read_pages()
    job_id = fail_job(boss)
    boss.add_schedule("nightly", "0 3 * * *", project="p")
    queue.shampoo.ops.pause("kind", "k")
    assert read_pages() == before
    assert "skipped: job not found" in eve.follow(eve.post("/ui/bulk/retry", jobs=f"{job_id}.0")).text
    assert eve.submit("/ui/kinds", kind="k", action="resume").startswith("Rejected")
    bob = sign_in("bob", "p", conductor=False)
    assert "0 3 * * *" in check_page(bob.get("/ui/schedules")).text
    assert bob.get("/ui/bulk/retry").status_code == 403


def test_kind_is_paused_and_resumed(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*")
    queue.shampoo.ops.rate_limit_kind("a/b", "9/s")
    for action, paused in (("pause", ["a/b"]), ("resume", [])):
        page = check_page(ada.get("/ui/kinds"))
        assert action.capitalize() in page.text and "9/s" in page.text
        ada.submit("/ui/kinds", action=action, **read_form(page))
        assert queue.shampoo.ops.controls()["paused_kinds"] == paused


@pytest.mark.costly
def test_job_page_shows_attempts_progress_and_result(boss: Client, sign_in: SignIn) -> None:
    ada, job_id = sign_in("ada", "p"), boss.enqueue(kind="k", project="p").job_id
    path = ada.get(f"/ui/jobs?id=+{job_id.upper()}").headers["location"]
    for detail in ("first trace", "second trace"):
        boss.release(boss.job_claim(), delay_seconds=600, error=AttemptError("Busy", "later", detail + MARKUP))
        assert "Busy: later" in ada.get("/ui/jobs").text
        assert ada.submit(f"{path}/run-now") == "The job is due now."
    claim = boss.job_claim()
    boss.progress(claim, 0.25, MARKUP)
    text = check_page(ada.get(path)).text
    assert all(part + MARKUP in text for part in ("first trace", "second trace", "25% "))
    boss.complete(claim, result='"<b>done"')
    assert "<b>done" in check_page(ada.get(path)).text


def test_history_shows_delays(boss: Client, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    job_id = boss.enqueue(kind="k", project="p", group=MARKUP).job_id
    boss.finish_many([JobOutcome(boss.job_claim(), "released", delay_seconds=5, group_delay_seconds=600)])
    for path in (f"/ui/jobs/{job_id}", "/ui/history"):
        text = check_page(ada.get(path)).text
        assert "delayed for 5 s" in text
        assert f"group {MARKUP} delayed for 600 s" in text


def test_run_now_ends_a_group_delay(boss: Client, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    job_id = boss.enqueue(kind="k", project="p", group="g").job_id
    boss.finish_many([JobOutcome(boss.job_claim(), "released", group_delay_seconds=600)])
    text = check_page(ada.get(f"/ui/jobs/{job_id}")).text
    assert "Group delay" in text
    assert "Run now" in text
    assert ada.submit(f"/ui/jobs/{job_id}/run-now") == "The job is due now."
    assert boss.job_claim().job_id == job_id
    assert "group delay ended" in check_page(sign_in("root", "*").get("/ui/history")).text


def test_retry_over_the_quota_is_reported(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    job_id = fail_job(boss)
    boss.enqueue(kind="k", project="p")
    queue.shampoo.ops.change_setting("max_jobs", 1)
    assert ada.submit(f"/ui/jobs/{job_id}/retry") == "Rejected: quota exceeded."
    assert (
        "1 job skipped: quota exceeded" in check_page(ada.follow(ada.post("/ui/bulk/retry", jobs=f"{job_id}.0"))).text
    )


def test_lists_show_previews_and_the_search_box_finds_them(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    ada = sign_in("ada", "p")
    running = boss.job_create(kind="k", project="p", payload=f"https://u:hunter2@example.com {MARKUP}").job_id
    boss.progress(boss.job_claim(), 0.25, "copying")
    boss.enqueue(kind="k", project="p", delay_seconds=7_230)
    lane_id = boss.lane_create(quorum_id=queue.shampoo.registry.quorum_open("p")).lane_id
    text = check_page(ada.get("/ui/jobs")).text
    assert all(part in text for part in ("@example.com", "25% copying", "due in 2 h 0 min")) and "hunter2" not in text
    assert ada.get(f"/ui/jobs?id={running[:8]}…").headers["location"] == f"/ui/jobs/{running}"
    assert ada.get(f"/ui/jobs?id={lane_id[:8]}").headers["location"] == f"/ui/lanes/{lane_id}"
    assert lane_id in check_page(ada.get(f"/ui/jobs?search={lane_id[:8]}")).text
    found = check_page(ada.get(ada.get("/ui/jobs?id=example.com").headers["location"]))
    assert "Cancel 1 job?" in follow(ada, found, "/ui/bulk/cancel").text
    assert "Searched 2 payloads, to the end" in check_page(ada.get("/ui/jobs?search=hunter2")).text


def test_overview_flags_only_the_users_unserved_kinds(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    boss.enqueue(kind="mail", project="p")
    assert "No worker serves mail in project p: 1 job waiting" in check_page(sign_in("ada", "p").get("/ui")).text
    assert "mail" not in check_page(sign_in("bob", "q").get("/ui")).text


def test_events_are_labeled_by_what_happened(queue: Queue, boss: Client, sign_in: SignIn) -> None:
    ada, registry, ops = sign_in("ada", "*"), queue.shampoo.registry, queue.shampoo.ops
    lane_id = boss.lane_create(quorum_id=registry.quorum_open("p")).lane_id
    boss.lane_set_state(lane_id=lane_id, state="in_progress")
    boss.lane_review(lane_id=lane_id, decision="submit")
    boss.lane_merge(lane_id=lane_id, outcome="conflicted")
    boss.cancel(boss.enqueue(kind="k", project="p").job_id)
    ops.limit_kind("k", 1)
    ops.limit_kind("k", None)
    ops.rate_limit_kind("k", "1/s")
    ops.rate_limit_kind("k", None)
    registry.set_conductor("boss", False)
    history = check_page(ada.get("/ui/history")).text
    labels = ("submitted for review", "merge conflict", "job cancelled", "conductor role removed")
    limits = ("concurrency limit set", "concurrency limit removed", "rate limit set", "rate limit removed")
    assert [label for label in labels + limits if label not in history] == []
    for text in (history, check_page(ada.get(f"/ui/lanes/{lane_id}")).text.partition("Details")[0]):
        assert "merged" not in text and "reviewed" not in text


@pytest.mark.costly
def test_schedule_is_paused_and_resumed_by_a_conductor_who_sees_it(boss: Client, sign_in: SignIn) -> None:
    boss.add_schedule("s", "0 0 1 1 *", project="p")
    ada = sign_in("ada", "*")

    for button, status in (("Pause", "paused"), ("Resume", "active")):
        check_page(ada.send(ada.find_form("/ui/schedules", button)))
        assert boss.schedules()[0]["status"] == status
    for other in (sign_in("bob", "p", conductor=False), sign_in("eve", "other")):
        assert "Rejected" in other.submit("/ui/schedules", name="s", project="p", action="pause")
    assert boss.schedules()[0]["status"] == "active"


def test_job_page_names_the_failed_parent_and_offers_to_ignore_it(boss: Client, sign_in: SignIn) -> None:
    parent = fail_job(boss)
    job_id = boss.enqueue(kind="k", project="p", after=[parent]).job_id
    ada = sign_in("ada", "p")
    assert "Ignore its failed parents" not in ada.get(f"/ui/jobs/{parent}").text
    assert "Ignore its failed parents" in ada.get(f"/ui/jobs/{job_id}").text

    assert "--ignore-parents" in ada.send(ada.find_form(f"/ui/jobs/{job_id}", "Retry")).text
    ada.send(ada.find_form(f"/ui/jobs/{job_id}", "Run it all the same"))

    assert boss.job(job_id).status == "queued"


def test_principal_with_many_grants_is_shown_by_their_number(queue: Queue, sign_in: SignIn) -> None:
    queue.principal("app", "*", *(f"tenant-{number}" for number in range(1_200)))
    text = check_page(sign_in("ada", "*").get("/ui/principals")).text
    assert "1,200 projects by name" in text and "tenant-" not in text
