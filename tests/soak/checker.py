"""Run all checks on a round's history and describe the violations."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain, compress, zip_longest

from tests.soak.batches import check_batch_counts, check_follow_ups
from tests.soak.decoding import DELETED, TOKEN_OWNER
from tests.soak.history import Entity, History
from tests.soak.invariants import (
    check_concurrency_limits,
    check_events_match_calls,
    check_job_lifecycle,
    check_priorities,
    find_missed_claims,
    trace_job,
)
from tests.soak.linearizability import Counterexample, find_counterexample
from tests.soak.model import ACCEPTED, UNKNOWN, Call, apply_to_job, apply_to_lane
from tests.soak.scheduling import check_scheduling
from tests.soak.workload import PROBE_PROJECT

MAX_PRINTED_CALLS = 30
COUNTED_ACTIONS = {"duplicate": "duplicates", "progress": "progress_calls", "cancel": "cancellations"}
OUTPUTS = ("results_read", "errors_read", "progress_read")


@dataclass(frozen=True)
class Violation:
    """A failed check. `subject` is a job, a lane or a phase of the round."""

    subject: str
    messages: list[str]
    counterexample: Counterexample | None = None
    call_count: int = 0

    def __str__(self) -> str:
        lines = [f"{self.subject}: {'; '.join(self.messages)}"]
        if example := self.counterexample:
            lines += [f"  {_format_call(call)}" for call in example.prefix[-MAX_PRINTED_CALLS:]]
            lines.append(f"  state: {example.state}")
            lines += [f"  cannot be next: {_format_call(call)} ({reason})" for call, reason in example.blocked]
        return "\n".join(lines)


def _format_call(call: Call) -> str:
    result = "no reply" if call.result is UNKNOWN else call.result
    request = f"{call.client} {call.action}({call.argument}, fence={call.fence})"
    return f"{call.start / 1e9:.4f}..{call.end / 1e9:.4f} s {request} -> {result}"


@dataclass
class CheckResult:
    """How much was checked, counting each item of a batch as a call, and the violations, shortest history first."""

    counts: Counter[str] = field(default_factory=Counter)
    violations: list[Violation] = field(default_factory=list)


def check_history(history: History) -> CheckResult:
    """Check every job, every lane, and every claim that returned nothing."""
    counts = _count(history)
    return CheckResult(counts, sorted(_find_violations(history, counts), key=lambda violation: violation.call_count))


def _find_violations(history: History, counts: Counter[str]) -> Iterator[Violation]:
    traces = {job_id: trace_job(job, history.repeated) for job_id, job in history.jobs.items()}
    for label, entities, model in (("job", history.jobs, apply_to_job), ("lane", history.lanes, apply_to_lane)):
        for entity_id, entity in entities.items():
            messages = list(check_events_match_calls(entity))
            if label == "job":
                messages += check_job_lifecycle(traces[entity_id], history.repeated)
            counterexample = None if _spans_clock_step(history, entity) else find_counterexample(entity.calls, model)
            if counterexample:
                messages.append("not linearizable")
            if messages:
                yield Violation(f"{label} {entity_id}", messages, counterexample, len(entity.calls))
    timeline = sorted(chain.from_iterable(traces.values()), key=lambda phase: phase.event.number)
    for job_id, message in chain(
        check_concurrency_limits(history, timeline),
        check_priorities(history, timeline),
        check_scheduling(history, timeline, counts),
        check_follow_ups(history, timeline, counts),
    ):
        yield Violation(f"job {job_id}", [message])
    for batch_id, message in check_batch_counts(history, timeline, counts):
        yield Violation(f"batch {batch_id}", [message])
    for claim in find_missed_claims(history, traces):
        yield Violation("empty claim", [f"a job was claimable throughout {claim}"])


def _spans_clock_step(history: History, entity: Entity) -> bool:
    """The linearizability search needs a rising clock, so such a job or lane is checked only for invariants."""
    return any(
        start <= call.latest_ms and call.earliest_ms <= end
        for start, end in history.repeated.ranges
        for call in entity.calls
    )


def _count(history: History) -> Counter[str]:
    counts = Counter(jobs=len(history.jobs), lanes=len(history.lanes), empty_claims=len(history.empty_claims))
    counts.update(calls=history.dropped_calls, lost_replies=history.dropped_calls)
    for entity in (*history.jobs.values(), *history.lanes.values()):
        calls = [call for call in entity.calls if call.role != "system" and call.action != "read_output"]
        counts["calls"] += len(calls)
        counts.update(COUNTED_ACTIONS[call.action] for call in calls if call.action in COUNTED_ACTIONS)
        for call in entity.calls:
            if call.action == "read_output":
                counts.update(compress(OUTPUTS, call.result))
        counts["deleted_jobs"] += entity.deletion is not None
        counts["stopped_after_cancellation"] += len(entity.stopped_at)
        suspects = sum(event.defers_suspect for event in entity.events)  # their claims are in no reply
        counts["deferred_suspects"] += suspects
        counts["spanning_a_clock_step"] += _spans_clock_step(history, entity)
        counts["calls_over_http"] += sum(call.client == TOKEN_OWNER for call in calls)
        if entity.project != PROBE_PROJECT:
            counts["completed_over_http"] += sum(
                call.client == TOKEN_OWNER and call.action == "completed" for call in calls
            )
        counts["events"] += sum(event.name != DELETED for event in entity.events)
        counts["concurrent_calls"] += _count_concurrent_calls(calls)
        counts["lost_replies"] += sum(call.result is UNKNOWN for call in entity.calls) - suspects
        counts["rejections"] += sum(isinstance(call.result, str) and call.result != ACCEPTED for call in entity.calls)
    return counts


def _count_concurrent_calls(calls: list[Call]) -> int:
    calls = sorted(calls, key=lambda call: call.start)
    latest_end, count = 0.0, 0
    for call, following in zip_longest(calls, calls[1:]):
        count += call.start < latest_end or (following is not None and following.start < call.end)
        latest_end = max(latest_end, call.end)
    return count
