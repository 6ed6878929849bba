"""Report each failed attempt to Sentry once, tagged with the job's kind and ID. See README.md for the setup."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import sentry_sdk

from shampoo_queue import App, Defer, Fail, Job, Release
from shampoo_queue.worker import JobResult

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

# The worker detects these failures itself, so there is no exception for middleware to see.
WORKER_ERRORS = {"TimeLimitExceeded", "ProcessDied", "InvalidResult", "NoAttemptsLeft", "Shutdown"}


def filter_event(event: Event, hint: Hint) -> Event | None:
    """Drop the log lines about failed jobs, which would be second events, and keep jobs' arguments out of the rest."""
    record = hint.get("log_record")
    logger = record.name if record else ""
    if logger in ("django.tasks", "django_tasks") or (logger == "shampoo_queue.worker" and hasattr(record, "job_id")):
        return None
    if "job.id" in event.get("tags", {}) or logger.startswith("shampoo_queue"):
        remove_arguments(event)
    return event


def remove_arguments(event: Event) -> None:
    """Remove the frames' local variables, and the breadcrumbs, which hold URLs, SQL parameters and log lines."""
    event.pop("breadcrumbs", None)
    for source in (*event.get("exception", {}).get("values", ()), *event.get("threads", {}).get("values", ())):
        for frame in source.get("stacktrace", {}).get("frames", ()):
            frame.pop("vars", None)


# This reads SENTRY_DSN. It runs on import, and so also in each handler process.
sentry_sdk.init(before_send=filter_event)


def tag_job(scope: sentry_sdk.Scope, job: Job) -> None:
    scope.set_tag("job.kind", job.kind)
    scope.set_tag("job.id", job.job_id)
    scope.set_tag("job.attempt", job.attempts)


def report_exception(job: Job) -> Iterator[None]:
    with sentry_sdk.isolation_scope() as scope:  # keeps the tags of concurrent jobs apart
        tag_job(scope, job)
        try:
            yield
        except Defer:
            raise
        except (Fail, Release) as decision:
            sentry_sdk.capture_exception(decision.__cause__ or decision)
            raise
        except Exception as error:
            if not job.lost:  # otherwise the job was cancelled, or the worker has already ended the attempt
                sentry_sdk.capture_exception(error)
            raise


def report_worker_error(job: Job, result: JobResult) -> None:
    if result.error and result.error.type in WORKER_ERRORS:
        with sentry_sdk.isolation_scope() as scope:
            tag_job(scope, job)
            scope.fingerprint = [job.kind, result.error.type]
            sentry_sdk.capture_message(f"{result.error.type}: {result.error.message}", level="error")


def send_pending_events() -> None:
    sentry_sdk.flush(timeout=8)  # a handler process has ten seconds for its shutdown hooks


def report_to_sentry(app: App) -> None:
    app.worker.middleware(report_exception)
    app.worker.on_done(report_worker_error)
    app.worker.on_shutdown(send_pending_events)
