"""Two profiles that differ only in what their callers may not see, and what a caller learns of the same call in both.

One world is full of what is hidden: other projects' jobs in every state, lanes, quorums, principals, tokens, idle
callers, limits. In the other these ids name nothing, and as many events went by, so that every number that is drawn
is the same in both. What is hidden has a name that begins so; an id stands under the name that it got in this world.
"""

from __future__ import annotations

import json
import random
import re
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import httpx2

from shampoo_queue import Client
from shampoo_queue.contract.errors import QuotaExceeded
from shampoo_queue.operations.caller import Caller
from tests.support.audit import TEMPORARY_FAMILIES
from tests.support.queue import Clock
from tests.system.parity.doors import Beside, Door, Heard, Http

HIDDEN = "hidden"
PROJECTS, KINDS = ("", "p", "q"), ("k", "l", "k:l")
HIDDEN_PROJECTS = ("hidden", "hidden:p", "hidden-q")
HIDDEN_FROM_OTHERS = "hidden quorum 3"  # of a project that the callers cover; none of them takes part
# The callers and their grants. `boss` is a conductor; `many` has so many grants that a claim looks the other way round.
CALLERS = {"boss": PROJECTS, "w": ("p",), "v": ("", "q"), "part": ("p",), "many": ("p", *(f"g{n}" for n in range(9)))}
ODD_IDS = ("", "*", "\n", "urn:uuid:", "x" * 500, "00000000-0000-4000-8000-000000000000")
# What counts, or tells of, all that there is, hidden entries too; and tokens, whose ids are drawn.
OF_ALL = re.compile(r'":profile", \["(?!seq|schema)|":newest", \[""|":tokens?[:"]|"token\.issued"')

_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_DIGEST = re.compile(r"(?<![0-9a-f])[0-9a-f]{32}(?![0-9a-f])")
_DRAWN = re.compile(r"~[\w-]{12}\.\d+\.\d+")
_LATELY = re.compile(r"(?<![\w.])1[0-9]{12}(?:\.0)?(?![\w.])|20[0-9]{2}-[0-9]{2}-[0-9]{2}T[0-9:.]{12}Z")


@dataclass(frozen=True)
class Call:
    """One call. An argument that begins with ``$`` is the name of an entry; ``fence`` says which one of the job."""

    client_id: str
    tool: str
    arguments: dict[str, Any]
    request_id: str | None = None
    fence: str = ""


@dataclass
class World:
    """One profile behind one door."""

    door: Door
    full: bool
    clock: Clock | None
    ids: dict[str, str] = field(default_factory=dict)
    names: dict[str, str] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)
    claims: dict[str, tuple[str, int]] = field(default_factory=dict)  # of a job, by its name: who claimed it, the fence
    heads: list[Any] = field(default_factory=list)  # the statuses and headers of the last call's answers

    def __post_init__(self) -> None:
        self.queue = self.door.queue
        if isinstance(self.door, Http):
            self.door.http.event_hooks = {"response": [self._note]}

    def _note(self, reply: httpx2.Response) -> None:
        told = {name: "" if name in ("date", "x-request-id") else value for name, value in reply.headers.items()}
        self.heads.append((reply.status_code, told))

    # Names ----------------------------------------------------------------------------------------------------

    def name(self, what: str, entry_id: str) -> str:
        """Give an entry the next name of its sort."""
        self.counts[what] = self.counts.get(what, 0) + 1
        name = f"{what} {self.counts[what]}"
        self.ids[name], self.names[entry_id] = entry_id, name
        return name

    def plain(self, value: Any) -> str:
        """Write a value as text in which ids stand under their names."""
        text = _DRAWN.sub("drawn", _DIGEST.sub("digest", json.dumps(value, sort_keys=True)))
        text = _UUID.sub(lambda found: self.names.get(found[0], HIDDEN), text)
        return text if self.clock else _LATELY.sub("instant", text)

    # Calls ----------------------------------------------------------------------------------------------------

    def play(self, call: Call) -> str:
        """Make a call, and tell all that its caller learns."""
        arguments = {name: self._meant(value) for name, value in call.arguments.items()}
        _, last = self.claims.get(str(call.arguments.get("job_id"))[1:], ("", 7))
        beside = Beside(call.request_id, {"": None, "current": last, "older": last - 1}[call.fence])
        if not self.clock:
            time.sleep(0.001)  # what happens in one millisecond has another order than what happens in two
        self.heads.clear()
        heard = self.door.call(call.client_id, call.tool, json.dumps(arguments), beside)
        self._learn(call.client_id, heard)
        return self.plain([vars(heard), self.heads])

    def _meant(self, value: Any) -> Any:
        return self.ids[value[1:]] if isinstance(value, str) and value[:1] == "$" else value

    def _learn(self, client_id: str, heard: Heard) -> None:
        for what in ("job", "lane"):
            entry_id = (heard.result or {}).get(f"{what}_id")
            if entry_id and entry_id not in self.names:
                self.name(what, entry_id)
        if heard.fence is not None:
            self.claims[self.names[heard.result["job_id"]]] = client_id, heard.fence

    # Idle callers ---------------------------------------------------------------------------------------------

    def wait(self, client_id: str, kind: str) -> str:
        """Let a caller wait for work; give what it is told."""
        waiting = Caller(client_id, "h").run_script("job_wait", f"waiter-{client_id}", "60000", kind)
        return repr(self.queue.shampoo.execute(waiting))

    def go_on(self, seconds: float) -> None:
        """Move the clock, and forget who waits as the server's own clock would have."""
        assert self.clock
        self.clock.advance(seconds)
        if seconds > 60:
            self.queue.command("DEL", *(self.queue.key("waiter", f"waiter-{name}") for name in CALLERS))

    def asleep(self) -> int:
        """Count the callers that wait and were not woken."""
        return int(self.queue.command("EXISTS", *(self.queue.key("waiter", f"waiter-{name}") for name in CALLERS)))

    # Redis ----------------------------------------------------------------------------------------------------

    def seq(self) -> int:
        return int(self.queue.command("HGET", self.queue.key("profile"), "seq"))

    def written(self) -> list[str]:
        """Give what stands in Redis apart from what is hidden, a fact a line."""
        return sorted(line for line in self._facts() if HIDDEN not in line and not OF_ALL.search(line))

    def concealed(self) -> list[str]:
        """Give what of the hidden entries stands in Redis."""
        return sorted(line for line in self._facts() if HIDDEN in line)

    def _facts(self) -> Iterator[str]:
        for key, (kind, content, _) in self.queue.snapshot().items():
            family = key.split(":")[2]
            if family in TEMPORARY_FAMILIES:
                continue
            facts = content if isinstance(content, list) else content.items() if kind == "hash" else [content]
            if kind == "stream":
                facts = [(number, fields[:-1]) for number, fields in content]  # but for its link, which depends on all
            yield from (self.plain([key.partition("}")[2], fact]) for fact in facts)


# What stands in a world -------------------------------------------------------------------------------------------


def furnish(world: World) -> None:
    """Make what the callers see."""
    queue, registry = world.queue, world.queue.shampoo.registry
    for name, grants in CALLERS.items():
        queue.principal(name, *grants, conductor=name == "boss")
    if world.door.credential:  # where nobody comes without a token, nobody's is no good
        queue.principal("nobody")
        world.door.token("nobody")
        registry.disable_principal("nobody")
    for project, participants in (("p", ["part"]), ("q", ["v"]), ("p", [])):
        world.name("quorum", registry.open_quorum(project, participants))
    registry.add_task("t")
    for n in range(6):
        world.play(Call("boss", "job_create", {"kind": KINDS[n % 3], "project": PROJECTS[n % 3], "payload": "visible"}))
    for quorum in ("$quorum 1", "$quorum 1", "$quorum 2", "$quorum 3"):
        world.play(Call("boss", "lane_create", {"quorum_id": quorum, "assignee_client_id": "part"}))


def conceal(world: World, *, lanes: bool, settings: bool) -> None:
    """Make what the callers may not see; in the empty world, give the same names to ids of nothing."""
    if not world.full:
        for what, count in (("job", 24), ("quorum", 3), ("lane", 6 * lanes)):
            for _ in range(count):
                world.name(f"{HIDDEN} {what}", str(uuid.uuid4()))
        return
    queue, registry = world.queue, world.queue.shampoo.registry
    boss = queue.principal("hidden-boss", *HIDDEN_PROJECTS, conductor=True)
    worker = queue.principal("hidden-worker", *HIDDEN_PROJECTS)
    queue.principal("hidden-gone", "p", *HIDDEN_PROJECTS)
    registry.disable_principal("hidden-gone")
    registry.issue_token("hidden-worker")
    for project, kind in ((project, kind) for project in HIDDEN_PROJECTS for kind in ("k", "hidden-kind")):
        _one_of_each_state(world, boss, worker, project, kind)
    for project in (*HIDDEN_PROJECTS[:2], "p"):
        quorum_id = registry.open_quorum(project, ["hidden-worker"])
        world.name("hidden quorum", quorum_id)
        registry.grant("hidden-boss", project)
        for state in ("in_progress", "cancelled") if lanes else ():
            lane_id = boss.lane_create(quorum_id=quorum_id, repo=HIDDEN).lane_id
            world.name("hidden lane", lane_id)
            boss.lane_set_state(lane_id=lane_id, state=state)
        registry.revoke("hidden-boss", "p")
    registry.close_quorum(world.ids["hidden quorum 1"])
    if settings:
        queue.shampoo.ops.limit_kind("hidden-kind", 1)
        queue.shampoo.ops.change_project_setting(HIDDEN, "max_jobs", 30)
        queue.shampoo.ops.drain("project", "hidden-q")
        for kind in ("", "k"):
            queue.shampoo.execute(Caller("hidden-worker", "h").run_script("job_wait", f"hidden-{kind}", "60000", kind))


def _one_of_each_state(world: World, boss: Client, worker: Client, project: str, kind: str) -> None:
    """Leave a job that ended, one that is claimed, one that was given back, and one that waits."""
    for state in ("ended", "claimed", "released", "queued"):
        job_id = boss.job_create(kind=kind, project=project, payload=HIDDEN).job_id
        world.name("hidden job", job_id)
        if state != "queued":
            claim = worker.job_claim(kind=kind, lease_seconds=3_600)
            if state == "ended":
                worker.complete(claim, result_ref=HIDDEN)
            if state == "released":
                worker.release(claim, reason=HIDDEN)


def stir(world: World, chance: random.Random) -> None:
    """Let hidden callers do something."""
    what, kind = chance.choice(("create", "claim", "end")), chance.choice((*KINDS, *["hidden-kind"] * 3))
    project = chance.choice(HIDDEN_PROJECTS)
    if not world.full:
        return
    worker = world.queue.shampoo.client("hidden-worker", holder="h")
    if what == "create":
        with suppress(QuotaExceeded):
            world.queue.shampoo.client("hidden-boss", holder="h").job_create(kind=kind, project=project)
    elif claim := worker.job_claim(kind=kind):
        worker.complete(claim) if what == "end" else worker.release(claim)


def even(*worlds: World) -> None:
    """Let as many events go by in each world as in the other: hidden tasks, which nobody names."""
    seqs = [world.seq() for world in worlds]
    for world, seq in zip(worlds, seqs, strict=True):
        for n in range(seq, max(seqs)):
            world.queue.shampoo.registry.add_task(f"hidden-{n}")
