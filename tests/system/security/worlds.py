"""Pairs of profiles that differ only in entries their callers may not see.

One world has hidden jobs in every state, batches, lanes, quorums, principals, tokens, waiters, schedules and limits.
In the other, the same labels refer to IDs that do not exist. Every hidden name and label contains "hidden".
"""

import json
import random
import re
import uuid
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pydantic_core import to_jsonable_python

from shampoo_queue import Client
from shampoo_queue.contract import AttemptError, JobClaimResult, Meta
from shampoo_queue.contract.errors import CallError, QuotaExceeded
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from shampoo_queue.operations.jobs.waiting import claim_or_register
from shampoo_queue.operations.schedules import fire_schedules
from tests.support.audit import TEMPORARY_FAMILIES
from tests.support.interfaces import Http, Interface, Outcome, capture_outcome, iter_stored, normalize

PROJECTS = ("", "p", "q")
KINDS = ("k", "l", "k:l")
HIDDEN_PROJECTS = ("hidden", "hidden:p", "hidden-q")
CONDUCTOR_ONLY_QUORUM = "hidden quorum 3"  # in a granted project, but no caller participates
CLAIM_METHODS = ("defer", "progress", "append_log", "complete", "release")
METHODS = (*CLAIM_METHODS, "job", "cancel", "add_schedule", "remove_schedule", "schedules", "fire_schedules")
CRON = "*/2 * * * * *"
# "boss" is the conductor.
GRANTS = {"boss": PROJECTS, "w": ("p",), "v": ("", "q"), "member": ("p",), "many": ("p", *(f"g{n}" for n in range(9)))}

# Profile-wide bookkeeping and lower bounds depend on when any call last ran, and token IDs are random.
# Schedule events name their profile and link to its previous event.
_NOT_COMPARABLE = re.compile(r'^\["(profile", \["(?!schema)|timers"|kinds:|tokens?[:"])|"token\.issued"|scheduled"')
# Any call may move the recent metrics of all projects into the totals by kind.
# It may also add the new jobs of all projects to the listing index.
_IGNORED_KEYS = (*TEMPORARY_FAMILIES, "metrics", "metrics_recent", "listing")
# Scores in these indexes come from a profile-wide counter, so only their order is comparable.
_ORDERED_FAMILIES = ("ready", "rotation", "grouped", "group_kinds")

_EXTEND_TTLS = """
for _, key in ipairs(redis.call('KEYS', KEYS[1]:match('^.*}:') .. '*')) do
  if redis.call('PTTL', key) > 0 then redis.call('EXPIRE', key, 600, 'GT') end
end
"""
_READ_WAKEUPS = """
local woken = {}
for n, key in ipairs(KEYS) do woken[n] = redis.call('HGET', key, 'woken') end
return woken
"""


@dataclass(frozen=True)
class Call:
    """A call of a tool or a client method.

    ``$label`` arguments refer to entries, and ``fence_offset`` is relative to the job's last fence.
    """

    client_id: str
    tool: str
    arguments: dict[str, Any]
    request_id: str | None = None
    fence_offset: int | None = None


class World:
    """A profile on a frozen clock, whose entries have labels such as "job 3" in order of appearance."""

    def __init__(self, interface: Interface) -> None:
        self.interface = interface
        self.queue = interface.queue
        self.ids: dict[str, str] = {}
        self.claims: dict[str, tuple[str, int]] = {}  # job label to its last owner and fence
        self.codes = Counter[str]()
        self.successes = Counter[str]()
        self._labels: dict[str, str] = {}
        self._counts = Counter[str]()
        self.clock = self.queue.stop_clock()
        self._waiter_keys = [self.queue.key("waiter", f"waiter-{client_id}") for client_id in GRANTS]

    def add_label(self, noun: str, entry_id: str) -> None:
        self._counts[noun] += 1
        label = f"{noun} {self._counts[noun]}"
        self.ids[label], self._labels[entry_id] = entry_id, label

    def observe(self, call: Call) -> str:
        """Make a call and return all that the caller sees, including the HTTP status, headers and body size."""
        arguments = {name: self._resolve(value) for name, value in call.arguments.items()}
        _, last_fence = self.claims.get(str(call.arguments.get("job_id"))[1:], ("", 7))
        fence = None if call.fence_offset is None else last_fence + call.fence_offset
        outcome = self._send(call, arguments, fence)
        self.successes[call.tool] += outcome.code == "ok"
        self.codes[outcome.code] += 1
        for noun in ("job", "lane", "quorum"):
            entry_id = (outcome.result or {}).get(f"{noun}_id")
            if entry_id and entry_id not in self._labels:
                self.add_label(noun, entry_id)
        for job_id in (outcome.result or {}).get("job_ids", ()):
            self.add_label("job", job_id)
            self.successes["tick"] += 1
        if outcome.code == "ok":
            self.successes.update(call.arguments.keys() & {"after", "unique_key"})
        if outcome.fence is not None:
            self.claims[self._labels[outcome.result["job_id"]]] = call.client_id, outcome.fence
        observed: list[Any] = [vars(outcome)]
        if isinstance(self.interface, Http):
            response = self.interface.last_response
            observed += [response.status_code, {**response.headers, "date": "", "x-request-id": ""}]
        return self._normalize(observed)

    def _resolve(self, value: Any) -> Any:
        if isinstance(value, list):
            return list(map(self._resolve, value))
        return self.ids[value[1:]] if isinstance(value, str) and value.startswith("$") else value

    def _send(self, call: Call, arguments: dict[str, Any], fence: int | None) -> Outcome:
        client = self.queue.shampoo.client(call.client_id, holder="h")
        if call.tool == "enqueue":
            return capture_outcome(lambda: client.enqueue(**arguments, request_id=call.request_id))
        if call.tool in CLAIM_METHODS:
            arguments["claim"] = JobClaimResult(meta=Meta(fence=fence), claimed=True, job_id=arguments.pop("job_id"))
        if call.tool in METHODS:
            try:
                result = to_jsonable_python(_call_method(client, call.tool, arguments))
            except CallError as error:
                return Outcome(error.code, error.message)
            return Outcome("ok", "", result if isinstance(result, dict) else {"value": result})
        text = json.dumps(arguments)
        return self.interface.call(call.client_id, call.tool, text, request_id=call.request_id, fence=fence)

    def start_waiting(self, client_id: str, spec: ClaimSpec, suffix: str = "") -> str | None:
        """Register a waiter, unless it has work. Return the label of the job that it got."""
        claim = self.queue.shampoo.execute(
            claim_or_register(Caller(client_id, "h"), spec, f"waiter-{client_id}{suffix}")
        )
        self.extend_ttls()
        if not claim:
            return None
        label = self._labels.get(claim.job_id, "hidden")
        if label != "hidden":
            self.claims[label] = client_id, claim.fence or 0
        return label

    def extend_ttls(self) -> None:
        """Keep keys from expiring by the real clock. Registrations still expire by the fake one."""
        self.queue.command("EVAL", _EXTEND_TTLS, 1, self.queue.key("profile"))

    def wakeups(self) -> Any:
        """Return the queue that each visible waiter has been woken for, if any."""
        self.extend_ttls()
        return self.queue.command("EVAL", _READ_WAKEUPS, len(self._waiter_keys), *self._waiter_keys)

    def visible_data(self) -> list[str]:
        lines, ranks = [], Counter[str]()
        for key, entry in iter_stored(self.queue, *_IGNORED_KEYS):
            line = self._normalize((key, entry))
            if "hidden" in line or _NOT_COMPARABLE.search(line):
                continue
            if key.partition(":")[0] in _ORDERED_FAMILIES:
                ranks[key] += 1
                line = self._normalize((key, entry[0], ranks[key]))
            lines.append(line)
        return sorted(lines)

    def hidden_data(self) -> list[str]:
        lines = map(self._normalize, iter_stored(self.queue, *_IGNORED_KEYS))
        return sorted(line for line in lines if "hidden" in line)

    def _normalize(self, value: Any) -> str:
        text = normalize(value, lambda entry_id: self._labels.get(entry_id, "hidden"))
        return text.replace(f"in profile {self.queue.profile} ", "")  # the command line's hint for an unknown principal


def create_worlds(first: Interface, second: Interface, *, lanes: bool = True) -> tuple[World, World]:
    """Return a world with hidden entries and one without. ``lanes`` includes hidden lanes."""
    full, empty = World(first), World(second)
    _add_visible_entries(full)
    _add_visible_entries(empty)
    _add_hidden_entries(full, lanes)
    for label in full.ids:
        if label.startswith("hidden"):
            empty.add_label(label.rpartition(" ")[0], str(uuid.uuid4()))
    _align_event_numbers(full, empty)
    return full, empty


def add_hidden_controls(full: World, empty: World) -> None:
    """Add limits, a quota, a pause and waiters that concern only hidden entries."""
    ops = full.queue.shampoo.ops
    ops.limit_kind("hidden-kind", 1)
    ops.rate_limit_kind("hidden-kind", "2/10s")
    ops.change_setting("max_jobs", 30, project="hidden")
    ops.pause("project", "hidden-q")
    full.queue.principal("hidden-idler", "hidden-q")  # its project is paused, so it claims nothing
    for kinds in (("",), ("k",), KINDS):
        full.start_waiting("hidden-idler", ClaimSpec(1, kinds, (60,) * len(kinds)), suffix="".join(kinds))
    assert not full.start_waiting("hidden-worker", ClaimSpec(1, ("l", "k:l"), (60, 60)))
    _align_event_numbers(full, empty)


def promote_timers(*worlds: World) -> None:
    """Do now what the next claim by anyone would do."""
    for world in worlds:
        world.queue.shampoo.ops.expire()


def random_options(rng: random.Random) -> dict[str, Any]:
    """Return options for `enqueue`. Hidden and visible jobs use the same group name and unique key."""
    options = {"priority": rng.choice((-1, 9)), "delay_seconds": 2, "max_attempts": 2, "group": "g", "unique_key": "u"}
    return {name: value for name, value in options.items() if rng.random() < 0.4}


def run_hidden_activity(full: World, empty: World, rng: random.Random) -> None:
    """Create, complete, release or defer a hidden job, or fire the hidden schedules."""
    promote_timers(full, empty)
    boss, worker = full.queue.shampoo.client("hidden-boss"), full.queue.shampoo.client("hidden-worker")
    kind = rng.choice((*KINDS, *["hidden-kind"] * 3))
    if rng.random() < 0.1:
        worker.execute(fire_schedules(worker.caller))
    elif rng.random() < 1 / 3:
        with suppress(QuotaExceeded):
            project = rng.choice(HIDDEN_PROJECTS)
            parent = boss.enqueue(kind=kind, project=project, **random_options(rng))
            boss.enqueue(kind=kind, project=project, after=[parent.job_id])
    elif claim := worker.job_claim(kind=kind):
        if rng.random() < 0.5:
            worker.complete(claim, result="hidden")
        elif rng.random() < 0.5:
            worker.release(claim, error=AttemptError("hidden", "hidden"))
        else:
            worker.defer(claim, delay_seconds=2, group="g")
    _align_event_numbers(full, empty)


def _align_event_numbers(full: World, empty: World) -> None:
    """Pad the empty world's history, so that visible entries get the same event numbers in both."""
    start, stop = (int(world.queue.command("XLEN", world.queue.key("history"))) for world in (empty, full))
    for n in range(start, stop):
        empty.queue.shampoo.registry.add_task(f"hidden-{n}")


def _add_visible_entries(world: World) -> None:
    queue, registry = world.queue, world.queue.shampoo.registry
    for client_id, grants in GRANTS.items():
        queue.principal(client_id, *grants, conductor=client_id == "boss")
    if world.interface.uses_tokens:  # an unknown principal cannot have a token, so use a disabled one
        queue.principal("nobody")
        world.interface.token("nobody")
        registry.disable_principal("nobody")
    for project, participants in (("p", ["member"]), ("q", ["v"]), ("p", [])):
        world.add_label("quorum", registry.quorum_open(project, participants))
    registry.add_task("t")
    for kind, project in zip(KINDS * 2, PROJECTS * 2, strict=True):
        world.observe(Call("boss", "job_create", {"kind": kind, "project": project, "payload": "visible"}))
    for quorum in ("$quorum 1", "$quorum 1", "$quorum 2", "$quorum 3"):
        world.observe(Call("boss", "lane_create", {"quorum_id": quorum, "assignee_client_id": "member"}))


def _add_hidden_entries(world: World, lanes: bool) -> None:
    queue, registry = world.queue, world.queue.shampoo.registry
    boss = queue.principal("hidden-boss", "p", *HIDDEN_PROJECTS, conductor=True)
    worker = queue.principal("hidden-worker", *HIDDEN_PROJECTS)
    queue.principal("hidden-disabled", "p", *HIDDEN_PROJECTS)
    registry.disable_principal("hidden-disabled")
    registry.issue_token("hidden-worker")
    for project in HIDDEN_PROJECTS:
        for kind in ("k", "hidden-kind"):
            for job_id in queue.create(boss, 4, kind, project=project, payload="hidden"):
                world.add_label("hidden job", job_id)
            worker.complete(worker.job_claim(kind=kind), result_ref="hidden", result="hidden")
            running = worker.job_claim(kind=kind, lease_seconds=3_600)
            worker.progress(running, 0.5, "hidden")
            worker.append_log(running, 1, "hidden")
            worker.release(worker.job_claim(kind=kind), reason="hidden", error=AttemptError("hidden", "hidden"))
            boss.enqueue(kind=kind, project=project, unique_key="u", after=[job_id])
        boss.add_schedule("s", CRON, kind="k", project=project)
        batch_id = boss.batch_create("hidden", project=project).batch_id
        world.add_label("hidden batch", boss.batch_close(batch_id).batch_id)
    for project in (*HIDDEN_PROJECTS[:2], "p"):
        quorum_id = registry.quorum_open(project, ["hidden-worker"])
        world.add_label("hidden quorum", quorum_id)
        for state in ("in_progress", "cancelled") if lanes else ():
            lane_id = boss.lane_create(quorum_id=quorum_id, repo="hidden").lane_id
            world.add_label("hidden lane", lane_id)
            boss.lane_note(lane_id=lane_id, text="hidden", key="task")
            boss.lane_set_state(lane_id=lane_id, state=state)
    registry.quorum_close(world.ids["hidden quorum 1"])


def _call_method(client: Client, name: str, arguments: dict[str, Any]) -> Any:
    if name == "fire_schedules":  # what a worker runs
        return client.execute(fire_schedules(client.caller))
    return getattr(client, name)(**arguments)
