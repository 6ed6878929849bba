"""A long scenario that exercises the whole client API, with random values normalized so that runs can be compared."""

import dataclasses
import json
import re
from collections.abc import Callable, Mapping
from typing import Any

from pydantic_core import to_jsonable_python

from shampoo_queue import Event, JobOutcome, ShampooError, ToolResult
from shampoo_queue.contract import ToolReply
from tests.support.bulk import collect_results
from tests.support.queue import Clock, Queue

_RANDOM_ID = re.compile(
    r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"  # UUID
    r"|(?<=~)[\w-]{12}(?=\.)|(?<=replay:)[\w-]{12}(?=\.)"  # request ID series
)
_TOKEN = re.compile(r"shp_([0-9A-Za-z]{12})_[0-9A-Za-z]{46}")
_DIGEST = re.compile(r"(?<![0-9a-f])(?:[0-9a-f]{24}|[0-9a-f]{32}|[0-9a-f]{40}|[0-9a-f]{64})(?![0-9a-f])")


class Normalizer:
    """Replaces random IDs, tokens and digests with placeholders, numbered in order of appearance."""

    def __init__(self, profile: str) -> None:
        self._profile = profile
        self._placeholders: dict[str, str] = {}
        self._tokens: dict[str, str] = {}

    def normalize(self, value: Any) -> Any:
        text = json.dumps(value, ensure_ascii=False, default=to_jsonable_python).replace(self._profile, "profile")
        for token in _TOKEN.finditer(text):
            self._tokens.setdefault(token[1], f"token-{len(self._tokens)}")
        text = _TOKEN.sub(r"\1 in full", text)
        for token_id, placeholder in self._tokens.items():
            text = text.replace(token_id, placeholder)
        return json.loads(_DIGEST.sub("digest", _RANDOM_ID.sub(self._replace_id, text)))

    def _replace_id(self, match: re.Match[str]) -> str:
        return self._placeholders.setdefault(match[0], f"id-{len(self._placeholders)}")


def serialize(result: Any) -> Any:
    """Convert a result or an error, including its metadata, to JSON-compatible data."""
    if isinstance(result, ToolReply):
        return [type(result).__name__, result.model_dump(), result.meta._asdict(), bool(result)]
    if isinstance(result, ToolResult):
        return [dict(result), result.meta._asdict()]
    if isinstance(result, ShampooError):
        return [type(result).__name__, str(result), getattr(result, "request_id", None)]
    if isinstance(result, Event):
        return [*result.items()]
    if isinstance(result, list):
        return [serialize(part) for part in result]
    if isinstance(result, dict):
        return {name: serialize(part) for name, part in result.items()}
    return dataclasses.asdict(result) if dataclasses.is_dataclass(result) and not isinstance(result, type) else result


class Recorder:
    """Calls methods and collects their results or errors."""

    def __init__(self) -> None:
        self.results: list[Any] = []

    def record(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        try:
            result = method(*args, **kwargs)
        except ShampooError as error:
            result = error
        self.results.append(serialize(result))
        return result


def run_scenario(shampoo: Any, clock: Clock) -> list[Any]:
    """Run the scenario on a fake clock and return the result of every step."""
    recorder = Recorder()
    _manage_registry(recorder.record, shampoo)
    _process_jobs(recorder.record, shampoo, clock)
    _repeat_calls(recorder.record, shampoo, clock)
    _manage_lanes(recorder.record, shampoo, clock)
    _requeue_and_cancel(recorder.record, shampoo, clock)
    _run_batches(recorder.record, shampoo, clock)
    _keep_values(recorder.record, shampoo)
    _pause_and_resume(recorder.record, shampoo, clock)
    _use_helpers(recorder.record, shampoo, clock)
    recorder.record(shampoo.history, limit=1000)
    return recorder.results


def _manage_registry(record: Callable[..., Any], shampoo: Any) -> None:
    registry = shampoo.registry
    record(registry.add_principal, "c", conductor=True, grants=["p", "q", "", "a:b", "*"])
    record(registry.add_principal, "c", conductor=True, grants=["p", "q", "", "a:b", "*"])
    record(registry.add_principal, "c")
    record(registry.add_principal, "w", grants=["p"])
    record(registry.add_principal, "star", grants=["*"])
    record(registry.add_principal, "many", grants=[f"g{n}" for n in range(120)])
    for change in (registry.grant, registry.grant, registry.revoke, registry.revoke):
        record(change, "w", "q")
    record(registry.grant, "nobody", "q")
    for change in (registry.disable_principal, registry.disable_principal, registry.enable_principal):
        record(change, "w")
    for conductor in (True, True, False):
        record(registry.set_conductor, "w", conductor)
    record(registry.add_task, "t")
    record(registry.add_task, "t2")
    record(registry.close_task, "t2")
    record(registry.add_task, "t2")
    for options in ({"expires_seconds": 60}, {"scope": "metrics"}, {"scope": "all"}):
        record(registry.issue_token, "w", **options)
    token_ids = [token.token_id for token in registry.tokens()]
    record(registry.rotate_token, token_ids[0], overlap_seconds=5)
    for _ in range(2):
        record(registry.revoke_token, token_ids[1])
    record(registry.rotate_token, token_ids[1])
    record(registry.revoke_token, "0" * 12)
    for list_records in (registry.principals, registry.quorums, registry.tasks, registry.tokens):
        record(list_records)


def _process_jobs(record: Callable[..., Any], shampoo: Any, clock: Clock) -> None:
    c, w, star = (shampoo.client(name, holder="h") for name in ("c", "w", "star"))
    for n, (kind, project) in enumerate((("k", "p"), ("l", "p"), ("k", "q"), ("k", ""), ("k:l", "a:b"), ("k", "*"))):
        record(c.job_create, kind=kind, project=project, payload=f'{{"n":{n},"text":"é\x00\\n🧴"}}')
        clock.advance(0.001)
    record(w.job_create, kind="k", project="p")
    record(c.job_create, kind="k", project="not granted")
    record(c.job_create, kind="k", project="p", lane_id="x")
    record(c.job_create, kind="", project="p")
    first = record(w.job_claim, lease_seconds=2)
    record(w.job_claim, kind="none")
    second = record(w.job_claim, kind="l")
    record(w.job_claim)
    record(star.job_claim)
    record(c.call, "job_claim", {"kind": "k:l"})
    record(w.job_complete, job_id=second.job_id, outcome="completed", result_ref="r\x00ef", fence=second.fence)
    for outcome in ("completed", "failed"):
        record(w.job_complete, job_id=second.job_id, outcome=outcome)
    record(star.job_complete, job_id=second.job_id, outcome="completed")
    clock.advance(2)
    record(w.job_complete, job_id=first.job_id, outcome="completed")
    retry = record(star.job_claim, kind="k", lease_seconds=1)
    record(w.job_release, job_id=retry.job_id)
    for fence in ((retry.fence or 0) - 1, retry.fence):
        record(star.job_release, job_id=retry.job_id, fence=fence)
    record(star.job_release, job_id=retry.job_id)
    for _ in range(6):
        record(c.job_claim, lease_seconds=1)
        clock.advance(1)
    record(c.enqueue, kind="options", project="p", priority=5, max_attempts=1, group="g")
    record(c.defer, record(c.job_claim, kind="options"), group="h", group_limit=2)
    record(c.complete, record(c.job_claim, kind="options"))
    record(shampoo.client("nobody").job_claim)


def _repeat_calls(record: Callable[..., Any], shampoo: Any, clock: Clock) -> None:
    c = shampoo.client("c", holder="h")
    for arguments in ({"kind": "r"}, {"kind": "r"}, {"kind": "other"}):
        record(c.call, "job_create", {"project": "p", **arguments}, request_id="r-1")
    for _ in range(2):
        claim = record(c.call, "job_claim", {"kind": "r", "lease_seconds": 5}, request_id="r-2")
    for _ in range(2):
        record(c.call, "job_release", {"job_id": claim["job_id"]}, request_id="r-3", fence=claim.meta.fence)
    record(c.call, "job_claim", {"kind": "r", "lease_seconds": 5}, request_id="r-2")
    clock.advance(600)
    record(c.call, "job_create", {"kind": "r", "project": "p"}, request_id="r-1")


def _keep_values(record: Callable[..., Any], shampoo: Any) -> None:
    c, w = (shampoo.client(name, holder="h") for name in ("c", "w"))
    job_id = record(c.job_create, kind="long", project="p").job_id
    claim = record(w.job_claim, kind="long")
    for step in (False, True):
        record(w.call, "job_save", {"job_id": job_id, "name": "é", "value": {"a": [1.5, None]}, "step": step})
    record(w.defer, claim, delay_seconds=60)
    for value in ({"a": 1, "b": 2}, {"b": 2, "a": 1}, "other"):
        record(c.send, job_id, "go", value)
    record(w.call, "job_load", {"job_id": job_id})
    record(c.cancel, job_id)
    record(shampoo.ops.retry, job_id, from_start=True)
    record(c.send, job_id, "go")
    record(w.complete, record(w.job_claim, kind="long"))


def _manage_lanes(record: Callable[..., Any], shampoo: Any, clock: Clock) -> None:
    registry = shampoo.registry
    c, w, star = (shampoo.client(name, holder="h") for name in ("c", "w", "star"))
    quorums = [
        record(registry.quorum_open, project, members) for project, members in (("p", ["w"]), ("q", []), ("", []))
    ]
    record(registry.quorum_open, "p", ["nobody"])
    record(registry.quorum_set_participant, quorums[1], "w")
    record(registry.quorum_set_participant, quorums[1], "w", participant=False)
    lane = record(c.lane_create, quorum_id=quorums[0], assignee_client_id="w", task_id="t", repo="r", branch="b/é")
    record(c.lane_create, quorum_id=quorums[0], depends_on=lane.lane_id, base_ref="x", worktree="y")
    for quorum, more in (
        (quorums[1], {"depends_on": lane.lane_id}),
        (quorums[0], {"assignee_client_id": "nobody"}),
        (quorums[0], {"task_id": "t2"}),
        ("x", {}),
    ):
        record(c.lane_create, quorum_id=quorum, **more)
    record(star.lane_create, quorum_id=quorums[0])
    record(registry.quorum_close, quorums[2])
    record(c.lane_create, quorum_id=quorums[2])
    record(c.lane_create, quorum_id=quorums[1])
    clock.advance(1)
    for client in (w, c, c):
        record(client.lane_note, lane_id=lane.lane_id, text="keyed", key="task")
    record(w.lane_note, lane_id=lane.lane_id, text="plain")
    record(w.lane, lane.lane_id, notes_after=1)
    record(w.lane_review, lane_id=lane.lane_id, decision="submit")
    record(w.lane_review, lane_id=lane.lane_id, decision="approve")
    for decision in ("request-changes", "approve", "submit", "submit", "approve"):
        record(c.lane_review, lane_id=lane.lane_id, decision=decision)
    for state in ("done", "in_progress", "in_progress", "done", "cancelled", "nonsense"):
        record(c.lane_set_state, lane_id=lane.lane_id, state=state)
    for outcome, commit in (
        ("merged", None),
        ("conflicted", "one"),
        ("skipped", None),
        ("merged", "two"),
        ("merged", "x"),
    ):
        record(c.lane_merge, lane_id=lane.lane_id, outcome=outcome, result_commit=commit)
    record(c.job_create, kind="k", lane_id=lane.lane_id)
    record(c.job_create, kind="k", lane_id=lane.lane_id, project="q")
    filters: list[Mapping[str, Any]] = [{}, {"limit": 1}, {"project": ""}, {"project": "p"}, {"quorum_id": quorums[0]}]
    filters += [{"state": "done"}, {"state": "nonsense"}, {"quorum_id": quorums[1], "project": "p"}, {"quorum_id": "x"}]
    for options in filters:
        for client in (c, w, star):
            record(client.lane_list, **options)
    record(shampoo.ops.lane, lane.lane_id)


def _requeue_and_cancel(record: Callable[..., Any], shampoo: Any, clock: Clock) -> None:
    c, ops = shampoo.client("c", holder="h"), shampoo.ops
    exhausted = record(c.job_create, kind="exhausted", project="p", payload="x")
    for _ in range(6):
        record(c.job_claim, kind="exhausted", lease_seconds=1)
        clock.advance(1)
    for method in (ops.retry, ops.retry, ops.job):
        record(method, exhausted.job_id)
    for reason in ("because\x1b[0m\x00", "retry", ""):
        record(ops.cancel, exhausted.job_id, reason)
    record(ops.job, "x")
    record(ops.expire)
    unique = record(c.enqueue, kind="unique", project="p", unique_key="u")
    record(ops.run_now, unique.job_id)
    record(ops.cancel, unique.job_id, "stale", event=1)
    record(c.cancel, unique.job_id)
    record(c.retry, record(c.enqueue, kind="dependent", project="p", after=[unique.job_id]).job_id)
    record(c.enqueue, kind="unique", project="p", unique_key="u")
    record(c.retry, unique.job_id)
    record(shampoo.history, exhausted.job_id)
    record(shampoo.history, after=3, limit=5)


def _run_batches(record: Callable[..., Any], shampoo: Any, clock: Clock) -> None:
    c = shampoo.client("c", holder="h")
    batch_id = record(c.batch_create, "b/é", project="p").batch_id
    for _ in range(3):
        record(c.enqueue, kind="batched", batch_id=batch_id)
    follow_up = record(c.enqueue, kind="follow-up", project="p", after=[batch_id])
    record(c.batch_close, batch_id)
    clock.advance(1)
    record(c.complete, record(c.job_claim, kind="batched"))
    for method in (c.batch, c.batch_cancel, c.batch_wait):
        record(method, batch_id)
    record(c.retry, follow_up.job_id)
    record(c.batches, status="failed")
    record(c.enqueue, kind="batched", batch_id=batch_id)
    record(c.batch, "x")


def _pause_and_resume(record: Callable[..., Any], shampoo: Any, clock: Clock) -> None:
    c, ops = shampoo.client("c", holder="h"), shampoo.ops
    record(c.job_create, kind="held", project="p", payload="é")
    for kind in ("held", "held", "", "k" * 65):
        record(ops.pause, "kind", kind)
    record(ops.controls)
    record(c.job_claim, kind="held")
    record(ops.resume, "kind", "held")
    for what, name in (("principal", "nobody"), ("lane", "x")):
        record(ops.pause, what, name)
    for what, name in (("principal", "c"), ("holder", "h"), ("project", "p")):
        record(ops.pause, what, name)
        record(ops.controls)
        record(c.job_claim, kind="held")
        record(ops.resume, what, name)
    for name, value in (("max_jobs", 0), ("max_jobs", 0), ("keep_jobs", None), ("payload_max", None), ("seq", 1)):
        record(ops.change_setting, name, value)
    record(c.job_create, kind="held", project="p")
    record(ops.change_setting, "max_jobs", 999, "p")
    record(ops.settings)
    record(ops.settings, "p")
    for name in ("max_jobs", "keep_jobs", "keep_jobs"):
        record(ops.reset_setting, name)
    record(ops.pause_profile, "why")
    record(ops.pause_profile)
    record(ops.resume_profile)
    held = record(c.job_claim, kind="held")
    record(ops.held_by, "principal", "c")
    record(ops.release, held.job_id, held.fence + 1)
    record(ops.release, held.job_id, held.fence, "enough")


def _use_helpers(record: Callable[..., Any], shampoo: Any, clock: Clock) -> None:
    c, w, ops = shampoo.client("c", holder="h"), shampoo.client("w", holder="h"), shampoo.ops
    delayed = record(c.job_create, kind="d", project="p", delay_seconds=1.5)
    for seconds in (0, 1.499, 0.001):
        clock.advance(seconds)
        record(w.claim_wait, ["e", "f"], timeout=0)  # both empty, because the first to be tried is random
        held = record(w.claim_wait, ["d"], timeout=0)
    for lease in (None, 7, 0, True):
        record(w.renew, held, lease_seconds=lease)
    record(c.renew, held)
    record(c.job, delayed.job_id)
    record(w.release, held, delay_seconds=2, reason="later\x00\ud800")
    record(w.renew, held)
    record(w.job, delayed.job_id)
    record(w.job, "x")
    clock.advance(2)
    retry = record(w.job_claim, kind="d", lease_seconds=1)
    clock.advance(1)
    record(w.renew, retry)
    retry = record(w.job_claim, kind="d")
    for _ in range(2):
        record(w.fail, retry, reason="why", result_ref="r")
    record(w.renew, retry)
    record(w.wait, delayed.job_id, timeout=0)
    for limit in (1, 1, 2, None, None, 0, "1"):
        record(ops.limit_kind, "d", limit)
    record(ops.limit_kind, "m", 2)
    record(
        collect_results,
        c.create_many,
        [{"kind": "m", "project": project} for project in ("p", "p", "not granted", "p")],
    )
    claims = record(w.claim_many, 5, kind="m")
    record(ops.controls)
    record(w.renew_many, claims)
    record(w.finish_many, [JobOutcome(claim, "completed") for claim in claims])
    record(w.claim_many, 0)
    record(ops.limit_kind, "m", None)
    record(ops.run_now, record(c.job_create, kind="d", project="p", delay_seconds=60).job_id)
    record(c.enqueue, kind="grouped", project="p", group="delayed")
    held_back = record(w.job_claim, kind="grouped")
    record(w.finish_many, [JobOutcome(held_back, "deferred", group_delay_seconds=60)])
    record(ops.run_now, held_back.job_id)
    record(ops.prioritize, held_back.job_id, 5)
    record(ops.cancel, held_back.job_id, "unwanted")
    record(ops.prioritize, held_back.job_id, 6)
    for rate in ("10/s", None):
        record(ops.rate_limit_kind, "d", rate)
    record(c.add_schedule, "nightly", "0 3 * * *", project="p")
    record(c.pause_schedule, "nightly", project="p")
    record(c.run_schedule, "nightly", project="p")
    record(c.resume_schedule, "nightly", project="p")
    record(c.resume_schedule, "missing", project="p")
    record(c.schedules)
    record(c.remove_schedule, "nightly", project="p")


def read_keys(queue: Queue, normalizer: Normalizer) -> list[Any]:
    """Return the profile's keys and their contents, normalized and sorted."""
    keys = []
    for key, (kind, content) in queue.contents().items():
        entry = normalizer.normalize([key, kind, content])
        if isinstance(entry[2], dict):
            entry[2].pop("history_bytes", None)  # Depends on the length of the profile name.
            entry[2] = sorted(entry[2].items())
        keys.append(entry if kind == "stream" or kind == "string" else [*entry[:2], sorted(entry[2])])
    return sorted(keys, key=repr)
