"""Send each operation to a real queue and to the model, and require equal results."""

import json
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any

from shampoo_queue import Client, JobOutcome, Shampoo, ToolError
from shampoo_queue.contract import AttemptError, JobClaimResult, Meta, ToolReply
from shampoo_queue.contract.errors import CallError
from shampoo_queue.operations.schedules import fire_schedules
from tests.support.bulk import collect_results
from tests.support.queue import Queue
from tests.support.retention import prune_jobs
from tests.system.model.model import Model, Response
from tests.system.model.order import RATE_PERIOD_MS, Job
from tests.system.model.registry import Fields, Rejected, format_time
from tests.system.model.retention import EVENTS_PER_STEP

JOB_FIELDS = ("kind", "project", "state", "owner", "holder", "attempts", "fence", "result_ref", "reason", "payload")
OPTION_FIELDS = (
    "priority",
    "max_attempts",
    "group",
    "group_limit",
    "unique_key",
    "unique_until",
    "after",
    "after_any",
    "blocked_by",
    "status",
)
OPERATIONS = {"completed": "job_complete", "failed": "job_complete", "released": "job_release", "deferred": "job_defer"}
RETENTION = {"keep_jobs": 2, "keep_failed": 3, "keep_history": 20}  # so low that every step deletes
EVENTS_PER_NODE = 100  # at most; a step trims only whole nodes of the stream


class Harness:
    """A queue on the fake clock, and its model. Operations return their result, or the error code if rejected."""

    def __init__(self, queue: Queue) -> None:
        self.queue, self.clock = queue, queue.stop_clock()
        self.model = Model(self.clock.now)
        self.trace: list[str] = []
        self.diverged = False
        for name, value in RETENTION.items():
            self.operate("change_setting", name, value)

    def advance(self, ms: int) -> None:
        """Move both clocks."""
        if ms < 0:
            self.expire()  # the queue can only remember that a timer was due if a script ran at that time
        self.trace.append(f"{ms:+} ms")
        self.clock.set(self.clock.now + ms)
        delayed_groups = len(self.model.group_delays)
        self.model.set_time(self.clock.now)
        self.model.coverage["parent's last lease expired"] += len(self.model.ended)
        # Dependents and overdue jobs fail, and a delayed group rejoins the rotation, only when a script notices.
        has_ended = self.model.ended or self.model.expired_stops
        if has_ended or self.model.find_overdue() or len(self.model.group_delays) < delayed_groups:
            self.expire()
            self._settle(len(self.model.events))

    def call(self, client_id: str, tool: str, arguments: Fields, **options: Any) -> Any:
        """Call a tool. The options are `request_id`, `fence` and `holder`."""
        response = self._check(
            f"{client_id} {tool} {arguments} {options}",
            lambda: call_tool(self._client(client_id), tool, arguments, **options),
            lambda actual: self.model.call(client_id, tool, arguments, new_id=find_new_id(actual), **options),
        )
        return response.result if isinstance(response, Response) else response

    def call_method(self, client_id: str, operation: str, fields: Fields, fence: int | None = None) -> Any:
        """Call the client method for an operation. ``delay`` and ``run_at`` are in milliseconds."""
        return self._check(
            f"{client_id} {operation} (client method) {fields} fence={fence}",
            lambda: _dump(_call_method(self._client(client_id), operation, fields, fence)),
            lambda actual: self._predict(client_id, operation, fields, fence, find_new_id(actual)),
        )

    def create_many(self, client_id: str, jobs: Sequence[Fields]) -> Any:
        """Create jobs as a batch on the queue, and one by one on the model."""

        def predict(actual: Any) -> Any:
            pairs = zip(jobs, map(find_new_id, actual), strict=True)
            return [self._predict(client_id, "job_create", job, None, new_id) for job, new_id in pairs]

        return self._check(
            f"{client_id} create_many {jobs}",
            lambda: [
                _dump(result)
                for result in collect_results(self._client(client_id).create_many, map(_to_arguments, jobs))
            ],
            predict,
        )

    def finish_and_claim(
        self, client_id: str, outcomes: Sequence[Fields], count: int, kind: str | None, lease_seconds: int
    ) -> Any:
        """Finish and claim jobs as a batch on the queue, and one by one on the model."""
        request: Fields = {"kind": kind, "lease_seconds": lease_seconds}

        def run() -> Any:
            finished, claims = self._client(client_id).finish_and_claim(map(_build_outcome, outcomes), count, **request)
            return [_dump(result) for result in (*finished, *claims)]

        def predict(actual: Any) -> Any:
            results = [self._predict(client_id, OPERATIONS[item["outcome"]], item, item["fence"]) for item in outcomes]
            self.model.settle_dependents()
            chosen = map(find_new_id, actual[len(outcomes) :])
            batch: list[Job] = []
            for _ in range(count):
                fields = request | {"batch": batch, "batch_size": count}
                claim = self._predict(client_id, "job_claim", fields, new_id=next(chosen, ""))
                if isinstance(claim, str):
                    return results or claim
                if not claim["claimed"]:
                    break
                results.append(claim)
                batch.append(self.model.jobs[claim["job_id"]])
            return results

        return self._check(f"{client_id} finish_and_claim {outcomes} {count} {request}", run, predict)

    def fire_schedules(self, client_id: str) -> Any:
        """Fire the due schedules. The result is the new jobs' IDs."""
        client, ops = self._client(client_id), self.queue.shampoo.ops

        def predict(actual: Any) -> Any:
            job_ids = [] if isinstance(actual, str) else actual
            fired = {(client.job(job_id).project, ops.job(job_id, payload=True).payload): job_id for job_id in job_ids}
            events = read_history(self.queue.shampoo, len(self.model.events))
            order = [(event.get("project", ""), event.get("holder", "").removeprefix("schedule/")) for event in events]
            return self._predict(client_id, "fire_schedules", {"fired": fired, "order": order})

        return self._check(
            f"{client_id} fire_schedules", lambda: client.execute(fire_schedules(client.caller))["job_ids"], predict
        )

    def operate(self, action: str, *args: Any) -> Any:
        """Run an operator action, named after the model's method."""
        return self._check(
            f"operator {action} {args}",
            lambda: _operate(self.queue.shampoo, action, args),
            lambda _: getattr(self.model, action)(*args),
        )

    def quorum_open(self, project: str, *participants: str) -> Any:
        """Open a quorum. The result is its ID."""

        def predict(quorum_id: str) -> str:
            self.model.quorum_open(quorum_id, project, participants)
            return quorum_id

        return self._check(
            f"operator quorum_open {project!r} {participants}",
            lambda: self.queue.shampoo.registry.quorum_open(project, participants),
            predict,
        )

    def expire(self) -> None:
        """Promote due timers. The model has no counterpart, because this must change nothing that callers see."""
        self.trace.append("operator expire")
        self.queue.shampoo.ops.expire()

    def prune(self) -> None:
        """Run a retention step, as a heartbeat does."""
        self._check("operator prune", lambda: prune_jobs(self.queue), lambda _: self._prune_model())

    def compare_state(self) -> None:
        """Compare jobs, lanes, events and the registry with the model, then audit the raw keys."""
        shampoo, model = self.queue.shampoo, self.model
        for job_id, job in model.jobs.items():
            expected = {name: getattr(job, name) for name in JOB_FIELDS + OPTION_FIELDS}
            expected |= _format_times(vars(job) | {"due_at": job.due_at}, "lease_until", "due_at", "start_by")
            expected |= _format_times({"stopping_until": job.stops_at}, "stopping_until")
            info = shampoo.ops.job(job_id, payload=True)
            self._compare_fields(info.model_dump(mode="json"), expected)
            self.assert_equal([(each.attempt, each.owner) for each in info.attempt_log], job.attempt_log[-25:])
        for lane_id, lane in model.lanes.items():
            expected = lane | _format_times(lane, "created_at", "changed_at")
            self._compare_fields(shampoo.ops.lane(lane_id), expected)
        self._compare_stored_jobs()
        self._compare_events(0)
        self.assert_equal(
            [(p.name, p.live, p.conductor, list(p.grants)) for p in shampoo.registry.principals()],
            [(client_id, p.live, p.conductor, sorted(p.grants)) for client_id, p in model.principals.items()],
        )
        self.assert_equal(
            [(q.quorum_id, q.project, q.open, list(q.participants)) for q in shampoo.registry.quorums()],
            [(quorum_id, q.project, q.open, sorted(q.participants)) for quorum_id, q in model.quorums.items()],
        )
        self.assert_equal([(task.task_id, task.live) for task in shampoo.registry.tasks()], list(model.tasks.items()))
        self.assert_equal(self.queue.problems(), [])

    def assert_equal(self, actual: Any, expected: Any) -> None:
        """Fail with the trace of all operations so far unless the values are equal."""
        if actual != expected:
            self.diverged = True
            raise AssertionError("\n".join((*self.trace, f"actual:   {actual}", f"expected: {expected}")))

    def _compare_stored_jobs(self) -> None:
        keys = self.queue.command("KEYS", self.queue.key("job", "*"))
        self.assert_equal({key.decode().rpartition(":")[2] for key in keys}, set(self.model.jobs))

    def _compare_events(self, after: int) -> None:
        """Compare the events after a number. Only a job's may be missing, and not among the newest."""
        events = {int(event.id): event for event in read_history(self.queue.shampoo, after)}
        newest = len(self.model.events)
        self.assert_equal(max(events), newest)
        for number, expected in enumerate(self.model.events[after:], after + 1):
            may_be_trimmed = expected["event"].startswith("job.") and number <= newest - RETENTION["keep_history"]
            if number in events or not may_be_trimmed:
                self._compare_fields(events.get(number, {}), expected | _format_times(expected, "at"))

    def _compare_fields(self, actual: Mapping[str, Any], expected: Fields) -> None:
        """Compare the expected fields, treating missing, empty and zero alike."""
        self.assert_equal(*({name: fields.get(name) or None for name in expected} for fields in (actual, expected)))

    def _client(self, client_id: str) -> Client:
        return self.queue.shampoo.client(client_id, holder="h")

    def _predict(
        self, client_id: str, operation: str, fields: Fields, fence: int | None = None, new_id: str = ""
    ) -> Any:
        return capture(lambda: self.model.call_method(client_id, operation, fields, fence=fence, new_id=new_id))

    def _check(self, description: str, run: Callable[[], Any], predict: Callable[[Any], Any]) -> Any:
        """`predict` receives the actual result only to learn generated IDs and chosen jobs."""
        self.model.tick += 1
        events_before = len(self.model.events)
        actual = capture(run)
        self.trace.append(f"{description} -> {actual}")
        self.assert_equal(actual, capture(lambda: predict(actual)))
        self._settle(events_before)
        return actual

    def _settle(self, events_before: int) -> None:
        """End a call on the model. Its events are compared now, because a later step trims them."""
        model = self.model
        model.settle_dependents()
        events_after = len(model.events)
        # The step comes first, because `expire` may already have failed the dependents of the jobs that it deleted.
        if events_after // EVENTS_PER_STEP > events_before // EVENTS_PER_STEP:
            model.coverage["call deletes jobs"] += bool(self._prune_model())
            self._settle(events_after)
        if events_after > events_before:
            self._compare_events(events_before)

    def _prune_model(self) -> int:
        """Follow a step that the queue has run, and return how many jobs it must have deleted."""
        deleted = self.model.prune()
        self._compare_stored_jobs()
        stored_events = self.queue.command("XLEN", self.queue.key("history"))
        assert stored_events <= RETENTION["keep_history"] + EVENTS_PER_NODE
        if self.model.ended:
            self.expire()  # the dependents of a deleted job fail only when a script notices
        return deleted


def capture(operation: Callable[[], Any]) -> Any:
    """Return the result of an operation on the queue or the model, or its error code."""
    try:
        return operation()
    except CallError as error:
        return error.code
    except Rejected as error:
        return str(error)


def call_tool(client: Client, tool: str, arguments: Fields, **options: Any) -> Response:
    """Call a tool and return its result in the model's format."""
    result = client.call(tool, arguments, **options)
    return Response(dict(result), result.meta.fence, result.meta.replayed)


def find_new_id(actual: Response | Fields | str) -> str:
    """Return the job or lane ID in a result, or an empty string."""
    result = actual.result if isinstance(actual, Response) else actual
    return result.get("job_id") or result.get("lane_id", "") if isinstance(result, dict) else ""


def read_history(shampoo: Shampoo, after: int = 0) -> list[Any]:
    """Return the retained events after a number, oldest first."""
    events: list[Any] = []
    while page := shampoo.history(after=events[-1].id if events else str(after), limit=1000):
        events += page
    return events


def parse_time(timestamp: str) -> int:
    """Convert an API timestamp to epoch milliseconds."""
    return round(datetime.fromisoformat(timestamp).timestamp() * 1000)


def _format_times(fields: Fields, *names: str) -> Fields:
    return {name: fields[name] and format_time(fields[name]) for name in names}


def _operate(shampoo: Shampoo, action: str, args: Sequence[Any]) -> Any:
    registry = shampoo.registry
    match action, args:
        case "add_principal", (client_id, conductor, grants):
            return registry.add_principal(client_id, conductor=conductor, grants=grants)
        case "set_live", (client_id, live):
            return (registry.enable_principal if live else registry.disable_principal)(client_id)
        case "rate_limit_kind", (kind, count):
            return shampoo.ops.rate_limit_kind(kind, count and f"{count}/{RATE_PERIOD_MS // 1000}s")
        case "add_participant" | "remove_participant", (quorum_id, client_id):
            return registry.quorum_set_participant(quorum_id, client_id, participant=action == "add_participant")
        case "retry", (job_id,):
            return shampoo.ops.retry(job_id).model_dump(exclude_unset=True)
        case "add_task", (task_id,):
            registry.add_task(task_id)
            return None
    is_operation = action in ("cancel", "limit_kind", "change_setting")
    return getattr(shampoo.ops if is_operation else registry, action)(*args)


def _call_method(client: Client, operation: str, fields: Fields, fence: int | None) -> Any:
    arguments = _to_arguments(fields)
    match operation:
        case "job_create":
            return client.enqueue(**arguments)
        case "job_cancel" | "remove_schedule":
            return getattr(client, operation.removeprefix("job_"))(**arguments)
        case "add_schedule":
            cron = f"*/{arguments.pop('period')} * * * * *"
            return client.add_schedule(cron=cron, payload=fields["name"], **arguments)
        case "job_get":
            job = client.job(**arguments)
            return {
                **{name: getattr(job, name) or "" for name in ("status", "reason", "result")},
                "errors": [(error.attempt, error.message) for error in job.errors],
                "progress": job.progress and job.progress.fraction,
            }
    claim = _build_claim(arguments.pop("job_id"), fence)
    if "result_json" in arguments:
        arguments["result"] = json.loads(arguments.pop("result_json"))
    method = "fail" if arguments.pop("outcome", "") == "failed" else operation.removeprefix("job_")
    return getattr(client, method)(claim, **arguments)


def _to_arguments(fields: Fields) -> Fields:
    arguments = dict(fields)
    if "delay" in fields:
        arguments["delay_seconds"] = arguments.pop("delay") / 1000
    if "ttl" in fields:
        arguments["ttl_seconds"] = arguments.pop("ttl") / 1000
    if "result" in fields:
        arguments["result_json"] = arguments.pop("result")
    if "error" in fields:
        arguments["error"] = AttemptError("ValueError", fields["error"])
    if "run_at" in fields:
        arguments["run_at"] = datetime.fromisoformat(format_time(fields["run_at"]))
    return arguments


def _build_claim(job_id: str, fence: int | None) -> JobClaimResult:
    return JobClaimResult(claimed=True, job_id=job_id, meta=Meta(fence=fence))


def _build_outcome(fields: Fields) -> JobOutcome:
    arguments = _to_arguments(fields)
    return JobOutcome(_build_claim(arguments.pop("job_id"), arguments.pop("fence")), **arguments)


def _dump(result: object) -> Any:
    if isinstance(result, ToolError):
        return result.code
    if not isinstance(result, ToolReply):
        return result
    fields = {name: value for name, value in result.model_dump().items() if (name, value) != ("idempotent", False)}
    return fields | {"duplicate": True} if result.meta.duplicate else fields
