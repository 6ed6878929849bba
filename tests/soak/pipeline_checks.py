"""Checks the log of `pipelines` against the rules for cancelled batches, stopping jobs, filling and results."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from shampoo_queue.contract import BatchInfo

LEASE_SECONDS = 2


class Entry(NamedTuple):
    """A line of the log. A `retry` without a `job_id` undoes the whole cancellation."""

    action: str
    at: int
    batch_id: str = ""
    job_id: str = ""
    kind: str = ""
    number: int = 0
    claimed_at: int = 0
    results: Sequence[int] = ()


def check_pipelines(log: Iterable[Entry], stored: Sequence[BatchInfo], counts: Counter[str]) -> Iterator[str]:
    """Yield a message for each broken rule, and add to `counts` how often the rules applied."""
    by_batch: dict[str, dict[str, list[Entry]]] = defaultdict(lambda: defaultdict(list))
    for entry in log:
        by_batch[entry.batch_id][entry.action].append(entry)
    counts["repeated_fills"] += len(by_batch.pop("", {}).get("refill", []))
    for name, count in Counter(batch.name for batch in stored).items():
        if count > 1:
            yield f"document {name} has {count} batches"
    for batch_id, entries in by_batch.items():
        counts.update(pipelines=1, cancelled_batches=len(entries["cancelled"]), batch_retries=len(entries["retry"]))
        problems = [*_check_once(entries), *_check_cancellation(entries), *_check_stops(entries)]
        if not (entries["cancelling"] or entries["results"]):
            problems.append("nobody has cancelled it, but its results were not combined")
        yield from (f"batch {batch_id}: {problem}" for problem in problems)


def _check_once(entries: dict[str, list[Entry]]) -> Iterator[str]:
    jobs = Counter(
        (kind, number) for kind, number, _ in {(run.kind, run.number, run.job_id) for run in entries["start"]}
    )
    for (kind, number), count in jobs.items():
        if count > 1:
            yield f"{kind} {number} was created {count} times"
    for entry in entries["results"]:
        if list(entry.results) != list(range(entry.number)):
            yield f"its results are {entry.results}, for {entry.number} pages"


def _check_cancellation(entries: dict[str, list[Entry]]) -> Iterator[str]:
    for cancellation in entries["cancelled"]:
        for run in entries["start"]:
            is_named = any(
                retry.at <= run.claimed_at and retry.job_id in ("", run.job_id) for retry in entries["retry"]
            )
            if run.kind == "page" and run.claimed_at > cancellation.at and not is_named:
                yield f"page {run.number} was claimed after the batch was cancelled"


def _check_stops(entries: dict[str, list[Entry]]) -> Iterator[str]:
    """While a page's handler runs within its first lease, neither its retry nor the clean-up may be claimed."""
    retried_at = min((retry.at for retry in entries["retry"]), default=float("inf"))
    for run in entries["end"]:
        busy_until = min(run.at, run.claimed_at + 1000 * LEASE_SECONDS)
        for other in entries["start"] if run.kind == "page" else ():
            is_clean_up = other.kind == "tidy" and run.claimed_at < retried_at  # a retry does not take it back
            if (is_clean_up or other.job_id == run.job_id) and run.claimed_at < other.claimed_at < busy_until:
                yield f"{other.kind} {other.number} was claimed while page {run.number} still ran"
