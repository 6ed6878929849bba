"""Random tool calls that target visible, hidden and malformed IDs."""

import random
from collections.abc import Iterator
from typing import Any

from shampoo_queue.contract import ALL_TOOLS, AttemptError
from shampoo_queue.operations.jobs.claim_spec import ClaimSpec
from tests.contract.argument_cases import REQUIRED
from tests.contract.helpers import MISSING
from tests.system.model.arguments import INVALID_CALLS
from tests.system.security.worlds import (
    CLAIM_METHODS,
    CONDUCTOR_ONLY_QUORUM,
    CRON,
    GRANTS,
    HIDDEN_PROJECTS,
    KINDS,
    METHODS,
    PROJECTS,
    Call,
    World,
    random_options,
)

WORKERS = [client_id for client_id in GRANTS if client_id != "boss"]

_INVALID_IDS = ("", "*", "\n", "urn:uuid:", "x" * 500, "00000000-0000-4000-8000-000000000000")
_JOB_TOOLS = ["job_claim", "job_complete", "job_release", "defer", "job_finish", "job_defer", "job_renew"]
# The worlds have only hidden batches, so `probe_hidden_entries` makes all the calls of the batch tools.
_TOOLS = [*(tool.name for tool in ALL_TOOLS if not tool.name.startswith("batch_")), *METHODS, "enqueue"]
_CONDUCTOR_TOOLS = _TOOLS + ["job_create", "enqueue", "enqueue", "add_schedule", "cancel"] * 3
_WORKER_TOOLS = _TOOLS + [*_JOB_TOOLS, *["job_claim"] * 4, "lane_list", "lane_review", *CLAIM_METHODS] * 2

_CLAIM_ARGUMENTS: dict[str, dict[str, Any]] = {"progress": {"fraction": 1}, "append_log": {"sequence": 9, "text": "x"}}
_JOB, _BATCH, _QUORUM = {"job_id": MISSING}, {"batch_id": MISSING}, {"quorum_id": MISSING}
# Valid arguments for every tool. Each ID is replaced by hidden ones.
PROBES: dict[str, dict[str, Any]] = {
    **REQUIRED,
    **dict.fromkeys(("job_get", "job_history", "job_explain", "job_defer", "job_cancel", "job_retry"), _JOB),
    "job_load": _JOB,
    **dict.fromkeys(("job_save", "job_send"), _JOB | {"name": "n", "value": 1}),
    "job_log": _JOB | {"cursor": "0"},
    "job_renew": _JOB | {"progress": 0.5},
    "job_finish": _JOB | {"outcome": "completed", "result": [1]},
    "job_enqueue": {"kind": "k", "lane_id": MISSING},
    "job_list": {"lane_id": MISSING},
    "batch_create": {"name": "b", "project": "p"},
    **dict.fromkeys(("batch_get", "batch_close", "batch_results"), _BATCH),
    "batch_list": {},
    "lane_get": {"lane_id": MISSING},
    "lane_note": {"lane_id": MISSING, "text": "x"},
    "queue_status": {},
    "quorum_open": {"project": "p"},
    "quorum_close": _QUORUM,
    "quorum_set_participant": _QUORUM | {"principal": "w"},
}


def probe_hidden_entries(world: World) -> Iterator[Call]:
    """Call each tool that takes an ID on hidden entries in each state. Random calls could miss a combination."""
    for n in range(1, 5):
        job = f"$hidden job {n}"
        for method in CLAIM_METHODS:
            yield Call("w", method, {"job_id": job, **_CLAIM_ARGUMENTS.get(method, {})}, None, 0)
        for method in ("job", "cancel"):
            yield from (Call(client_id, method, {"job_id": job}) for client_id in ("w", "boss"))
        yield Call("boss", "job_enqueue", {"kind": "k", "from_job": job, "fence": 1})
        yield Call("boss", "batch_create", {"name": "b", "project": "p", "from_job": job, "fence": 1})
        for project in ("p", HIDDEN_PROJECTS[0]):
            yield Call("boss", "enqueue", {"kind": "k", "project": project, "after": [job], "unique_key": "u"})
            yield Call("boss", "enqueue", {"kind": "k", "project": project, "after_any": [job]})
    for option in ({"batch_id": "$hidden batch 1"}, {"after": ["$hidden batch 1"]}):
        yield Call("boss", "job_enqueue", {"kind": "k", "project": "p", **option})
    yield Call("boss", "batch_create", {"name": "b", "project": HIDDEN_PROJECTS[0]})
    yield from (Call("boss", "batch_list", filters) for filters in ({}, {"project": HIDDEN_PROJECTS[0]}))
    yield Call("w", "job_list", {"batch_id": "$hidden batch 1"})
    schedule = {"name": "s", "project": HIDDEN_PROJECTS[0]}
    yield Call("boss", "add_schedule", {**schedule, "cron": CRON, "kind": "k"})
    yield Call("boss", "remove_schedule", schedule)
    yield Call("boss", "schedules", {})
    for tool, arguments in PROBES.items():
        for name in arguments.keys() & {"job_id", "batch_id", "lane_id", "quorum_id"}:
            labels = [label for label in world.ids if label.startswith(f"hidden {name.removesuffix('_id')}")]
            for label in labels[:4]:
                yield Call("w", tool, arguments | {name: f"${label}"})
                if name != "lane_id" and label != CONDUCTOR_ONLY_QUORUM:
                    yield Call("boss", tool, arguments | {name: f"${label}"})


def use_live_claims(world: World) -> Iterator[Call]:
    """Call each claim method on a new claim, which random calls do only by luck. Observe each call before the next."""
    for method in CLAIM_METHODS:
        yield Call("boss", "job_create", {"kind": method, "project": "p"})
        yield Call("w", "job_claim", {"kind": method})
        job = f"${list(world.claims)[-1]}"
        yield Call("w", method, {"job_id": job, **_CLAIM_ARGUMENTS.get(method, {})}, None, 0)


def generate_call(world: World, rng: random.Random) -> Call:
    """Return a call whose outcome must not depend on hidden entries."""
    if rng.random() < 0.03:
        return Call(rng.choice(list(GRANTS)), *rng.choice(INVALID_CALLS))
    conductor = rng.random() < 0.35
    tool = rng.choice(_CONDUCTOR_TOOLS if conductor else _WORKER_TOOLS)
    if conductor and tool == "lane_list" and "hidden lane 1" in world.ids:  # a conductor may list every lane
        tool = "job_create"
    client_id = "boss" if conductor else "nobody" if rng.random() < 0.02 else rng.choice(WORKERS)
    request_id = f"id-{rng.randrange(40)}" if rng.random() < 0.2 else None
    arguments = _generate_arguments(world, rng, conductor)[tool]
    if "job_id" not in arguments:
        return Call(client_id, tool, arguments, request_id)
    # Act as the owner of a recent claim, so that some calls succeed.
    if world.claims and tool not in ("cancel", "job_cancel", "job_retry", "job_send") and rng.random() < 0.5:
        label = rng.choice(list(world.claims)[-3:])
        client_id, arguments["job_id"] = world.claims[label][0], f"${label}"
    fence_offsets = (0, 0, 0, -1) if tool in CLAIM_METHODS else (None, None, None, 0, -1)
    return Call(client_id, tool, arguments, request_id, rng.choice(fence_offsets))


def generate_spec(rng: random.Random) -> ClaimSpec:
    """Return a waiter's spec. Most find nothing, so that the waiter is registered."""
    kinds = rng.choice([("",), *((kind,) for kind in KINDS), KINDS, ("l", "hidden-kind"), *[("hidden-kind",)] * 4])
    projects = rng.choice((None, ("p", "hidden"), HIDDEN_PROJECTS))
    return ClaimSpec(1, kinds, (600,) * len(kinds), projects=projects)


def _generate_arguments(world: World, rng: random.Random, conductor: bool) -> dict[str, dict[str, Any]]:
    def pick(*values: Any) -> Any:
        return rng.choice(values)

    def sometimes(probability: float, **arguments: Any) -> dict[str, Any]:
        return {name: value for name, value in arguments.items() if rng.random() < probability}

    job, lane, quorum = (_pick_id(world, rng, noun, conductor) for noun in ("job", "lane", "quorum"))
    project = pick(*PROJECTS, *PROJECTS, *HIDDEN_PROJECTS)
    state = pick("open", "in_progress", "in_progress", "done", "cancelled", "none")
    return {
        "defer": {"job_id": job, **sometimes(0.5, delay_seconds=2, group="g")},
        "enqueue": {"kind": pick(*KINDS), "project": project, **random_options(rng), **sometimes(0.5, after=[job])},
        "progress": {"job_id": job, "fraction": 0.5},
        "append_log": {"job_id": job, "sequence": pick(1, 2, 3), "text": "visible"},
        "job_log": {"job_id": job, **sometimes(0.5, cursor=pick("0", "1-1"))},
        "complete": {"job_id": job, "result": [1]},
        "release": {"job_id": job, "error": AttemptError("ValueError", "visible")},
        "job": {"job_id": job},
        "cancel": {"job_id": job},
        "add_schedule": {"name": "s", "project": project, "cron": CRON, "kind": "k", **sometimes(0.5, unique_key="u")},
        "remove_schedule": {"name": "s", "project": project},
        "schedules": {},
        "fire_schedules": {},
        "job_claim": sometimes(0.5, kind=pick(*KINDS, "hidden-kind"), lease_seconds=pick(60, 600, 3_600)),
        "job_complete": {"job_id": job, "outcome": pick("completed", "failed"), **sometimes(0.5, result_ref="r")},
        "job_create": {"kind": pick(*KINDS), **sometimes(0.5, project=project), **sometimes(0.2, lane_id=lane)},
        **{tool: {"job_id": job} for tool in ("job_history", "job_explain", "job_cancel", "job_retry")},
        "job_get": {"job_id": job, **sometimes(0.5, payload=True)},
        "job_load": {"job_id": job, **sometimes(0.5, name="n")},
        **{tool: {"job_id": job, "name": pick("n", "m"), "value": pick(1, 2)} for tool in ("job_save", "job_send")},
        "job_release": {"job_id": job},
        "job_defer": {"job_id": job, **sometimes(0.5, delay_seconds=2, group="g")},
        "job_enqueue": {"kind": pick(*KINDS), "project": project, **random_options(rng), **sometimes(0.5, after=[job])},
        "job_finish": {"job_id": job, "outcome": pick("failed", "released"), "error": {"type": "E", "message": "m"}},
        "job_renew": {"job_id": job, **sometimes(0.5, progress=0.5, lease_seconds=600)},
        "job_list": sometimes(0.3, project=project, kind=pick(*KINDS), status=pick("queued", "completed"), limit=2),
        "queue_status": {},
        "quorum_open": {"project": project, **sometimes(0.5, participants=["member"])},
        "quorum_close": {"quorum_id": quorum},
        "quorum_set_participant": {"quorum_id": quorum, "principal": pick(*WORKERS), "participant": pick(True, False)},
        "lane_get": {"lane_id": lane, **sometimes(0.3, notes_after=1)},
        "lane_note": {"lane_id": lane, "text": "visible", **sometimes(0.3, key=pick("k", "task"))},
        "lane_create": {
            "quorum_id": quorum,
            **sometimes(0.5, assignee_client_id=pick("member", "w", "nobody"), task_id="t", branch="b"),
            **sometimes(0.2, depends_on=_pick_id(world, rng, "lane", conductor=False)),
        },
        "lane_list": sometimes(0.4, project=project, limit=pick(1, 5, 100), state=state, quorum_id=quorum),
        "lane_merge": {"lane_id": lane, "outcome": pick("merged", "conflicted", "skipped"), "result_commit": "c"},
        "lane_review": {"lane_id": lane, "decision": pick("submit", "submit", "approve", "request-changes")},
        "lane_set_state": {"lane_id": lane, "state": state},
    }


def _pick_id(world: World, rng: random.Random, noun: str, conductor: bool) -> str:
    if rng.random() < 0.05:
        return rng.choice(_INVALID_IDS)
    visible = [label for label in world.ids if label.startswith(noun)][-12:]
    hidden = [label for label in world.ids if label.startswith(f"hidden {noun}")]
    if conductor:  # it may see all lanes, and all quorums of its projects
        hidden = [label for label in hidden if noun != "lane" and label != CONDUCTOR_ONLY_QUORUM]
    return "$" + rng.choice(hidden if hidden and rng.random() < 0.4 else visible)
