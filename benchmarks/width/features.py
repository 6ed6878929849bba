"""The table of features: how the work of each grows with the size, what it acts on, and the ways to use it."""

from typing import NamedTuple

from benchmarks.width import cases, programs
from benchmarks.width.meter import Work
from benchmarks.width.ways import Ways, client, command, fcall, form, library, page, scrape, tool
from shampoo_queue import admin
from shampoo_queue.conductor.plan import load_plan


class Feature(NamedTuple):
    """A row of the table."""

    name: str
    work: Work
    prepare: cases.Prepare
    ways: Ways


JOB, LANE, BATCH = "/ui/jobs/{job_id}", "/ui/lanes/{lane_id}", "/ui/batches/{batch_id}"
WORKER = client(programs.run_worker) | command("work benchmarks.width.handlers:worker --burst")

FEATURES = (
    Feature("job_create", "constant", cases.new_job, tool("job_create")),
    Feature("job_claim", "constant", cases.backlog, tool("job_claim")),
    Feature("job_complete", "constant", cases.job_to_complete, tool("job_complete")),
    Feature(
        "job_release",
        "constant",
        cases.job_to_release,
        tool("job_release") | form(JOB, "/release") | fcall("release {job_id} {fence}"),
    ),
    Feature("lane_create", "constant", cases.new_lane, tool("lane_create")),
    Feature("lane_list", "constant", cases.newest_lane, tool("lane_list") | page("/ui/lanes") | fcall("lanes")),
    Feature(
        "lane_set_state",
        "constant",
        cases.lane_to_start,
        tool("lane_set_state") | form(LANE, "/state", state="in_progress"),
    ),
    Feature(
        "lane_review",
        "constant",
        cases.lane_to_approve,
        tool("lane_review") | form(LANE, "/review", decision="approve"),
    ),
    Feature(
        "lane_merge",
        "constant",
        cases.lane_to_merge,
        tool("lane_merge") | form(LANE, "/merge", outcome="merged", result_commit="c0ffee1"),
    ),
    Feature(
        "show a lane",
        "constant",
        cases.lane_with_notes,
        tool("lane_get") | command("lane show {lane_id}") | page(LANE) | fcall("lane {lane_id}"),
    ),
    Feature("create a delayed job", "constant", cases.new_delayed_job, tool("job_enqueue")),
    Feature("create a dependent", "constant", cases.new_dependent, tool("job_enqueue")),
    Feature(
        "show a job",
        "constant",
        cases.failed_job,
        tool("job_get") | command("job show {job_id}") | page(JOB) | fcall("job {job_id}"),
    ),
    Feature(
        "explain a job",
        "constant",
        cases.job_behind_a_group,
        tool("job_explain") | command("explain {job_id}") | fcall("explain {job_id}"),
    ),
    Feature(
        "a job's log",
        "constant",
        cases.job_with_log,
        tool("job_log") | command("job log {job_id}") | page(JOB + "/log"),
    ),
    Feature(
        "a job's history",
        "constant",
        cases.job_with_events,
        tool("job_history") | command("history {job_id}"),
    ),
    Feature(
        "retry a job",
        "constant",
        cases.job_to_retry,
        tool("job_retry") | command("job retry {job_id}") | form(JOB, "/retry") | fcall("retry {job_id}"),
    ),
    Feature(
        "retry a job without its parent",
        "constant",
        cases.job_with_failed_parent,
        tool("job_retry") | command("job retry {job_id} --ignore-parents") | fcall("retry_ignoring_parents {job_id}"),
    ),
    Feature(
        "cancel a job",
        "constant",
        cases.job_to_cancel,
        tool("job_cancel") | command("job cancel {job_id}") | form(JOB, "/cancel") | fcall("cancel {job_id}"),
    ),
    Feature("save a value", "constant", cases.value_to_save, tool("job_save")),
    Feature("load a job's values", "linear", cases.job_with_steps, tool("job_load") | page(JOB)),
    Feature(
        "send a message",
        "constant",
        cases.job_that_waits,
        tool("job_send")
        | command("job send {job_id} approval true")
        | form(JOB, "/answer/", value="true")
        | fcall("send {job_id} approval true"),
    ),
    Feature(
        "list waiting jobs",
        "constant",
        cases.waiting_jobs,
        tool("job_list")
        | command("job list --waiting {waiting_for}")
        | page("/ui/inbox?waiting_for={waiting_for}")
        | fcall("waiting {waiting_for}"),
    ),
    Feature(
        "read a step whole",
        "linear",
        cases.long_step,
        command("job show {job_id}") | page(JOB + "/saved?name=draft") | fcall("value {job_id} draft"),
    ),
    Feature(
        "bulk create",
        "linear",
        cases.new_jobs,
        client(lambda queue, case: queue.client().create_many(case.values["jobs"])),
    ),
    Feature(
        "bulk retry",
        "linear",
        cases.jobs_to_retry,
        library(programs.retry_kind)
        | command("job retry --kind {kind} --yes")
        | form("/ui/bulk/retry?kind={kind}", "/retry")
        | fcall("retry_kind {kind}", to_the_end=True),
    ),
    Feature(
        "bulk cancel",
        "linear",
        cases.jobs_to_cancel,
        library(programs.cancel_kind)
        | command("job cancel --kind {kind} --yes")
        | form("/ui/bulk/cancel?kind={kind}", "/cancel"),
    ),
    Feature(
        "bulk run-now",
        "linear",
        cases.jobs_to_run_now,
        library(programs.run_kind_now)
        | command("job run-now --kind {kind} --status delayed --yes")
        | form("/ui/bulk/run-now?kind={kind}&status=delayed", "/run-now"),
    ),
    Feature("end a kind's backoffs", "linear", cases.backoffs_to_end, fcall("run_now_kind {kind}", to_the_end=True)),
    Feature("list claimed jobs", "linear", cases.claims_to_list, fcall("claimed {kind}", to_the_end=True)),
    Feature("pause and release", "linear", cases.claims_to_release, command("pause --kind {kind} --release")),
    Feature("run jobs", "linear", cases.jobs_to_run, WORKER),
    Feature("run groups", "linear", cases.groups_to_run, WORKER),
    Feature("run delayed jobs", "linear", cases.delayed_jobs_to_run, WORKER),
    Feature("run dependencies", "linear", cases.graph_to_run, WORKER),
    Feature(
        "list newest jobs", "constant", cases.newest_jobs, tool("job_list") | command("job list") | page("/ui/jobs")
    ),
    Feature(
        "list by kind",
        "constant",
        cases.jobs_of_a_rare_kind,
        library(lambda queue, case: programs.list_ids(queue, **case.arguments)) | command("job list --kind {kind}"),
    ),
    Feature(
        "list by status",
        "constant",
        cases.newest_failures,
        tool("job_list") | command("job list --status failed") | page("/ui/jobs?status=failed"),
    ),
    Feature(
        "list all jobs",
        "linear",
        cases.all_jobs,
        library(lambda queue, _: programs.list_ids(queue)) | command("job list --all"),
    ),
    Feature(
        "search payloads",
        "linear",
        cases.oldest_payload,
        library(lambda queue, case: programs.list_ids(queue, search=case.values["text"]))
        | command("job list --search {text}"),
    ),
    Feature(
        "status",
        "linear",
        cases.counts,
        tool("queue_status") | command("status") | page("/ui/") | fcall("status", to_the_end=True),
    ),
    Feature("metrics", "linear", cases.metrics, scrape("/metrics")),
    Feature(
        "failures",
        "linear",
        cases.causes,
        library(lambda queue, _: queue.ops.failures()) | command("failures") | page("/ui/failures") | fcall("failures"),
    ),
    Feature("newest events", "constant", cases.newest_jobs, page("/ui/history")),
    Feature(
        "a long history",
        "linear",
        cases.job_with_many_events,
        library(lambda queue, case: queue.history(case.values["job_id"], limit=10**8))
        | command("history {job_id} --limit 100000000"),
    ),
    Feature(
        "all events", "linear", cases.all_jobs, library(programs.read_history) | command("history --limit 100000000")
    ),
    Feature(
        "workers",
        "linear",
        cases.workers,
        library(lambda queue, _: queue.ops.workers()) | command("who") | page("/ui/workers"),
    ),
    Feature(
        "create a batch",
        "linear",
        cases.new_batch,
        client(programs.load_batch) | command("batch create --name {name} --kind {kind} --project {project} {path}"),
    ),
    Feature(
        "show a batch",
        "constant",
        cases.running_batch,
        tool("batch_get") | command("batch show {batch_id}") | page(BATCH) | fcall("batch {batch_id}"),
    ),
    Feature(
        "list batches",
        "constant",
        cases.newest_batch,
        tool("batch_list") | command("batch list") | page("/ui/batches") | fcall("batches"),
    ),
    Feature(
        "a batch's results",
        "linear",
        cases.completed_batch,
        library(programs.read_results) | command("job list --batch {batch_id} --all"),
    ),
    Feature("print a batch's results", "linear", cases.results_to_print, command("batch results {batch_id}")),
    Feature("a page of a batch's results", "constant", cases.page_of_results, tool("batch_results")),
    Feature("a page of partial results", "constant", cases.page_of_partial_results, tool("batch_results")),
    Feature("show a job's batches", "constant", cases.job_with_batches, tool("job_get") | page(JOB)),
    Feature("show a batch's job", "constant", cases.own_batch_to_show, tool("batch_get") | page(BATCH)),
    Feature("open a job's batch again", "constant", cases.own_batch_to_open, tool("batch_create")),
    Feature("add to a job's batch", "constant", cases.job_for_own_batch, tool("job_enqueue")),
    Feature("close a job's batch", "constant", cases.own_batch_to_close, tool("batch_close")),
    Feature(
        "retry a batch",
        "linear",
        cases.batch_to_retry,
        library(programs.retry_batch)
        | command("job retry --batch {batch_id} --yes")
        | form("/ui/bulk/retry?batch={batch_id}", "/retry")
        | fcall("retry_batch {batch_id}", to_the_end=True),
    ),
    Feature(
        "cancel a batch",
        "linear",
        cases.batch_to_cancel,
        client(lambda queue, case: queue.client().batch_cancel(case.values["batch_id"]))
        | command("batch cancel {batch_id} --yes")
        | form(BATCH, "/cancel"),
    ),
    Feature(
        "add a schedule",
        "constant",
        cases.new_schedule,
        client(lambda queue, case: queue.client().add_schedule(**case.arguments))
        | command("schedule add {name} --cron {cron} --kind {kind} --project {project}"),
    ),
    Feature(
        "pause a schedule",
        "constant",
        cases.first_schedule,
        client(lambda queue, case: queue.client().pause_schedule(**case.arguments))
        | command("schedule pause {name} --project {project}")
        | fcall("pause_schedule {name} {project}"),
    ),
    Feature(
        "resume a schedule",
        "constant",
        cases.paused_schedule,
        client(lambda queue, case: queue.client().resume_schedule(**case.arguments))
        | command("schedule resume {name} --project {project}")
        | fcall("resume_schedule {name} {project}"),
    ),
    Feature(
        "run a schedule",
        "constant",
        cases.schedule_to_run,
        client(lambda queue, case: queue.client().run_schedule(**case.arguments))
        | command("schedule run {name} --project {project}"),
    ),
    Feature(
        "list schedules",
        "linear",
        cases.all_schedules,
        client(lambda queue, _: queue.client().schedules()) | command("schedule list") | page("/ui/schedules"),
    ),
    Feature(
        "pause a listed schedule", "linear", cases.first_schedule, form("/ui/schedules", "/schedules", action="pause")
    ),
    Feature(
        "add a grant",
        "constant",
        cases.new_grant,
        library(lambda queue, case: queue.registry.grant(**case.arguments))
        | command("principal grant {principal} {project}"),
    ),
    Feature(
        "list principals",
        "linear",
        cases.first_principals,
        library(lambda queue, _: queue.registry.principals()) | command("principal list") | page("/ui/principals"),
    ),
    Feature("doctor", "linear", cases.sound_profile, library(lambda queue, _: admin.doctor(queue)) | command("doctor")),
    Feature("export", "linear", cases.all_jobs, library(programs.export_jobs) | command("export")),
    Feature("prune", "linear", cases.jobs_to_prune, command("prune")),
    Feature("show a plan", "linear", cases.running_plan, page("/ui/plans/{name}?quorum_id={quorum_id}")),
    Feature("validate a plan", "linear", cases.plan_file, library(lambda _, case: load_plan(case.values["path"]))),
)
