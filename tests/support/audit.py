"""Hold the raw keys of a profile against its history: every key must be what the events tell, and nothing else may be.

`problems` takes a snapshot (every key with its type, content and time to live) and gives sentences; none means
sound. It shares no code with the scripts: it folds the events into the hashes that must stand, checking each event on
the way, and computes every index from the hashes.
"""

from __future__ import annotations

import hashlib
import json
import re
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any

from shampoo_queue.contract import EVENT_FIELDS, FIELDS_BY_EVENT, LANE_STATES
from shampoo_queue.contract.tokens import SCOPES
from shampoo_queue.operations.arguments import creation_digest
from shampoo_queue.storage.keys import KEYS, SCHEMA, prefix

# Key to (type, content, milliseconds to live or -1). Content: dict, list of (member, score) or of (id, fields), text.
Snapshot = dict[str, tuple[str, Any, int]]
Facts = dict[str, str]

FAMILIES = {key.name: key for key in KEYS}
MAX_ATTEMPTS = 5
MOST_TOGETHER = 200  # events of one run
# What idle callers leave for a while: it expires by itself, as what is remembered of calls does.
WAITING = ("waiting", "waiter", "wake", "watched")
TEMPORARY_FAMILIES = ("replay", "maintenance", *WAITING)
QUOTAS = ("payload_max", "max_jobs", "max_bytes")
LANE_LINKS = ("quorum_id", "assignee", "task_id", "depends_on", "repo", "branch", "base_ref", "worktree")
# What no event tells; a job's and a lane's digest of creation tells the first of each, and indexes tell lease_until.
UNTOLD = {
    "job": {"kind", "lane_id", "result_ref", "lease_until", "due_at", "bytes"},
    "lane": {*LANE_LINKS, "result_commit"},
    "token": {"scope", "digest", "expires_at"},
}


UNFOLDED = ("actor", "holder", "at", "request_id", "link")


class Profile:
    """A snapshot sorted into its families."""

    def __init__(self, profile: str, snapshot: Snapshot) -> None:
        self.families: dict[str, dict[str, Any]] = defaultdict(dict)
        self.strangers: list[str] = []
        self.now = time.time() * 1000
        self.name = profile
        start = prefix(profile)
        for key, (type_, content, ttl) in snapshot.items():
            name, colon, rest = key.removeprefix(start).partition(":")
            if key == f"{start}test-clock":
                self.now = int(content)
                continue
            family = FAMILIES.get(name)
            if not key.startswith(start) or not family or family.type != type_ or bool(colon) != bool(family.parts):
                self.strangers.append(f"{key!r} is a {type_} outside the table of keys")
                continue
            if (ttl >= 0) != (name in TEMPORARY_FAMILIES):
                self.strangers.append(f"{key!r} has time to live {ttl}")
            self.families[name][rest] = content

    def __getitem__(self, family: str) -> dict[str, Any]:
        return self.families[family]

    def only(self, family: str, empty: Any) -> Any:
        return self.families[family].get("", empty)


def _sha1(text: str) -> str:
    return hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


def problems(profile: str, snapshot: Snapshot) -> list[str]:
    """Say everything that is wrong with a profile's keys."""
    found = Profile(profile, snapshot)
    told = Told(found)
    return [
        *found.strangers,
        *told.problems,
        *_profile(found, told),
        *_backlog(found),
        *_drained(told, found),
        *_hashes(found, told),
        *_digests(found, told),
        *_jobs(found),
        *_indexes_above(found),
        *_running(found),
        *_limits(found, told),
        *_other_indexes(found, told),
        *_newest(found),
        *_tokens(found),
        *_replays(found),
        *_idle_callers(found),
    ]


# What the history tells ------------------------------------------------------------------------------------------


class Told:
    """The hashes that the events lead to; and what is wrong with the events themselves."""

    def __init__(self, found: Profile) -> None:
        self.problems: list[str] = []
        stored = found.only("profile", {})
        self.name = found.name
        self.checkpoint = int(stored.get("checkpoint", 0))
        self.head, self.bytes = stored.get("checkpoint_link", ""), 0
        self.run: list[str] = []  # the newest link, then what stands behind it in the same run
        self.has_quotas = False
        self.entities: dict[str, dict[str, Facts]] = defaultdict(dict)
        self.digests: dict[tuple[str, str], str] = {}
        self.turns: Facts = {}
        self.first: dict[tuple[str, str], str] = {}
        self.numbers: list[int] = []
        self.gone: dict[str, tuple[str, str]] = {}
        self._carry(found)
        for entry_id, fields in found.only("history", []):
            self._take(entry_id, fields)
        if self.checkpoint and not self.numbers:
            self.problems.append("the history was trimmed to nothing")

    def _is_of_a_pruned(self, event: Facts) -> bool:
        """Tell whether earlier events of a job were trimmed and nothing was carried: then it is pruned, or lost."""
        if event["entity_id"] in self.gone:
            return True
        trimmed = event["prev"].isdigit() and int(event["prev"]) <= self.checkpoint
        return trimmed and event["entity_id"] not in self.entities["job"]

    def _carry(self, found: Profile) -> None:
        """Begin with what the trimmed part of the history had told."""
        facts_of, numbers = found.only("checkpoint", {}), dict(found.only("carried", []))
        if facts_of.keys() != numbers.keys():
            self.problems.append(f"carried and checkpoint differ in {facts_of.keys() ^ numbers.keys()}")
        for member, text in facts_of.items():
            family, _, name = member.partition(":")
            try:
                facts = json.loads(text)
                last = int(facts["last_event"])
            except (ValueError, KeyError, TypeError):
                self.problems.append(f"the checkpoint of {member} cannot be read: {text}")
                continue
            if last != numbers.get(member) or last > self.checkpoint:
                self.problems.append(f"the checkpoint of {member} is {text}, carried by {numbers.get(member)}")
            self.first[family, name] = facts.pop("first")
            if digest := facts.pop("digest", ""):
                self.digests[family, name] = digest
            self.entities[family][name] = facts
            if family == "profile":
                self.has_quotas = bool(facts.keys() & set(QUOTAS))

    def _take(self, entry_id: str, fields: list[str]) -> None:
        number, _, rest = entry_id.partition("-")
        self.numbers.append(int(number))
        event = dict(zip(fields[::2], fields[1::2], strict=True))
        values = "".join(f"{len(event.get(name, '').encode())}:{event.get(name, '')}," for name in EVENT_FIELDS[:-1])
        self.bytes += len(values.encode())
        self._chain(entry_id, event, f"{number}\n{values}")
        family, _, what = event.get("event", "").partition(".")
        if tuple(event) != EVENT_FIELDS or rest != "0" or event["event"] not in FIELDS_BY_EVENT:
            self.problems.append(f"event {entry_id} is {event}")
            return
        known = self.entities[family]
        if family == "job" and self._is_of_a_pruned(event):
            self.gone[event["entity_id"]] = number, what
            if what == "claimed":
                self.turns[event["project"]] = number
            return
        entity = known.get(event["entity_id"], {})
        wanted: Facts = getattr(self, f"_{family}")(what, event, entity)
        told = {name: event[name] for name in EVENT_FIELDS[2:] if name not in UNFOLDED}
        wanted = {**dict.fromkeys(told, ""), **wanted, "prev": entity.get("last_event", "")}
        if told != wanted:
            differing = {name: (told[name], wanted[name]) for name in told if told[name] != wanted[name]}
            self.problems.append(f"event {entry_id} {event['event']} of {event['entity_id']} tells {differing}")
        if not event["actor"] or not event["at"].isdigit():
            self.problems.append(f"event {entry_id} has actor {event['actor']!r} at {event['at']!r}")
        entity["last_event"] = number
        known[event["entity_id"]] = entity
        self.first.setdefault((family, event["entity_id"]), number)
        if event["digest"]:
            self.digests[family, event["entity_id"]] = event["digest"]

    def _chain(self, entry_id: str, event: Facts, told: str) -> None:
        """Hold an event's link against all that stands before it; go on to the head behind the event."""
        if event.get("link") == "":
            self.run.append(told)
            if len(self.run) == 1 or len(self.run) > MOST_TOGETHER:
                self.problems.append(f"event {entry_id} has an empty link, with {len(self.run) - 1} before it")
            self.head = _sha1("".join(f"{part}\n" for part in self.run))
            return
        link = _sha1(f"{self.head}\n{told}")
        if event.get("link") != link:
            self.problems.append(f"event {entry_id} has the link {event.get('link')}, not {link}")
        self.run, self.head = [link], link

    def _job(self, what: str, event: Facts, job: Facts) -> Facts:
        """Change the job as the event says; give the facts that the event must then tell."""
        wanted = {"project": job.get("project", event["project"])}
        if what == "created":
            job |= {"project": event["project"], "state": "queued", "attempts": "0", "created_at": event["at"]}
            job["changed_at"] = event["at"]
            return wanted | {"to": "queued", "digest": event["digest"]}
        if what == "reclaimed":
            return wanted | {"reason": job.get("owner", "")}
        wanted |= {"from": job.get("state", ""), "fence": job.get("fence", ""), "reason": event["reason"]}
        state = {"released": "queued", "requeued": "queued"}.get(what, what)
        if what == "claimed":
            last = job.get("fence", "")
            risen = event["fence"].isdigit() and int(event["fence"]) > (int(last) if last.isdigit() else 0)
            wanted |= {"fence": event["fence"] if risen else "a higher one", "reason": ""}
            job |= {"owner": event["actor"], "holder": event["holder"], "fence": event["fence"]}
            job["attempts"] = str(int(job.get("attempts") or 0) + 1)
            self.turns[event["project"]] = str(self.numbers[-1])
        elif state == "queued":
            job |= {"owner": "", "holder": "", "reason": ""}
            job["attempts"] = "0" if what == "requeued" else job.get("attempts", "")
        elif what == "failed":
            job["reason"] = event["reason"]
        job |= {"state": state, "changed_at": event["at"]}
        return wanted | {"to": state, "attempts": job.get("attempts", "")}

    def _kind(self, what: str, event: Facts, kind: Facts) -> Facts:
        if what != "limited":
            return self._hold(what == "paused", "paused", kind)
        wanted = {"from": kind.get("limit", ""), "to": event["to"]}
        kind["limit"] = event["to"]
        return wanted

    def _hold(self, holds: bool, field: str, entity: Facts) -> Facts:
        if holds == (field in entity):
            self.problems.append(f"an event changes nothing: {field} of {entity}")
        if holds:
            entity[field] = "1"
        else:
            entity.pop(field, None)
        return {}

    def _project(self, what: str, event: Facts, project: Facts) -> Facts:
        if what != "limited":
            return self._hold(what == "drained", "drained", project) | {"project": event["entity_id"]}
        self.has_quotas = True
        return self._set(event, project) | {"project": event["entity_id"]}

    def _holder(self, what: str, event: Facts, holder: Facts) -> Facts:
        return self._hold(what == "drained", "drained", holder)

    def _set(self, event: Facts, entity: Facts) -> Facts:
        wanted = {"from": entity.get(event["reason"], ""), "to": event["to"], "reason": event["reason"]}
        entity.pop(event["reason"], None)
        if event["to"]:
            entity[event["reason"]] = event["to"]
        return wanted

    def _profile(self, what: str, event: Facts, profile: Facts) -> Facts:
        if event["entity_id"] != self.name:
            self.problems.append(f"{event['event']} is of {event['entity_id']}")
        if what in ("paused", "resumed"):
            self._hold(what == "paused", "paused", profile)
            if what == "paused":
                profile["paused"] = event["reason"] or "1"
            return {"reason": event["reason"]}
        if what == "set":
            self.has_quotas = self.has_quotas or event["reason"] in QUOTAS
            return self._set(event, profile)
        return {"from": event["from"], "to": event["to"], "reason": event["reason"]}

    def _lane(self, what: str, event: Facts, lane: Facts) -> Facts:
        wanted = {"project": lane.get("project", event["project"])}
        lane["changed_at"] = event["at"]
        if what == "created":
            lane |= {"project": event["project"], "state": "open", "created_at": event["at"]}
            return wanted | {"to": "open", "digest": event["digest"]}
        axis = {"reviewed": "review_state", "merged": "merge_state"}.get(what, "state")
        wanted |= {"from": lane.get(axis, ""), "to": event["to"]}
        lane[axis] = event["to"]
        return wanted

    def _principal(self, what: str, event: Facts, principal: Facts) -> Facts:
        if what == "added":
            conductor = "1" if event["to"] == "conductor" else "0"
            principal |= {"state": "live", "conductor": conductor, "created_at": event["at"]}
            return {"to": "conductor" if conductor == "1" else "live"}
        if what in ("granted", "revoked"):
            principal.pop(f"grant:{event['project']}", "")
            if what == "granted":
                principal[f"grant:{event['project']}"] = "1"
            return {"project": event["project"]}
        if what in ("drained", "resumed"):
            return self._hold(what == "drained", "drained", principal)
        axis = "conductor" if what == "conductor_set" else "state"
        wanted = {"from": principal.get(axis, ""), "to": event["to"]}
        principal[axis] = event["to"]
        return wanted

    def _quorum(self, what: str, event: Facts, quorum: Facts) -> Facts:
        wanted = {"project": quorum.get("project", event["project"])}
        if what == "opened":
            quorum |= {"project": event["project"], "state": "open", "created_at": event["at"]}
            return wanted | {"to": "open", "digest": creation_digest(event["entity_id"], event["project"])}
        if what == "closed":
            quorum["state"] = "closed"
            return wanted | {"from": "open", "to": "closed"}
        quorum.pop(f"participant:{event['reason']}", "")
        if what == "participant_added":
            quorum[f"participant:{event['reason']}"] = "1"
        return wanted | {"reason": event["reason"]}

    def _task(self, what: str, event: Facts, task: Facts) -> Facts:
        if what == "added":
            task |= {"state": "live", "created_at": event["at"]}
            return {"to": "live"}
        task["state"] = "closed"
        return {"from": "live", "to": "closed"}

    def _token(self, what: str, event: Facts, token: Facts) -> Facts:
        if what == "issued":
            token |= {"state": "live", "client_id": event["reason"], "created_at": event["at"]}
            return {"to": "live", "reason": event["reason"]}
        token["state"] = "revoked" if what == "revoked" else "live"
        return {"from": "live", "to": token["state"], "reason": token.get("client_id", "")}


def _profile(found: Profile, told: Told) -> Iterator[str]:
    """The profile's own hash: its counter and chain, what is counted, what operators set."""
    stored = found.only("profile", {})
    ended = [job_id for job_id, job in found["job"].items() if job.get("state") in ("completed", "failed")]
    newest = told.numbers[-1] if told.numbers else told.checkpoint
    wanted = dict(told.entities["profile"].get(found.name, {})) if newest else {}
    if newest:
        wanted |= {"seq": str(newest), "head": told.head, "history_bytes": str(told.bytes), "schema": str(SCHEMA)}
        wanted |= {
            "ended": str(len(ended)),
            "ended_bytes": str(sum(len(found["payload"].get(job_id, "").encode()) for job_id in ended)),
        }
    if told.has_quotas or (told.checkpoint and "quotas" in stored):  # a trimmed event may have told it
        wanted["quotas"] = "1"
    if drained := len(found.only("drained", {})):
        wanted["drained"] = str(drained)
    for name in (
        "pruned",
        "checkpoint",
        "checkpoint_link",
    ):  # held against the rest where they are used
        if name in stored:
            wanted[name] = stored[name]
    if stored != wanted:
        differing = {f: (stored.get(f), wanted.get(f)) for f in stored | wanted if stored.get(f) != wanted.get(f)}
        yield f"the profile's hash is not what its events tell in {differing}"
    if told.numbers != list(range(told.checkpoint + 1, told.checkpoint + len(told.numbers) + 1)):
        yield f"the history holds events {told.numbers[:3]}…{told.numbers[-3:]} after {told.checkpoint}"


def _backlog(found: Profile) -> Iterator[str]:
    """Jobs without an outcome are counted by project, and so are the bytes of their payloads."""
    wanted: dict[str, int] = defaultdict(int)
    for job_id, job in found["job"].items():
        payload = len(found["payload"].get(job_id, "").encode())
        if job.get("bytes", "0") != str(payload):
            yield f"job {job_id} says {job.get('bytes')} bytes, its payload has {payload}"
        if job.get("state") in ("queued", "claimed"):
            wanted[f"jobs:{job.get('project', '')}"] += 1
            wanted[f"bytes:{job.get('project', '')}"] += payload
    stored = {(field, value) for field, value in found.only("backlog", {}).items() if value != "0"}
    yield from _compared(
        "backlog", {"": stored}, {"": {(field, str(value)) for field, value in wanted.items() if value}}
    )


def _drained(told: Told, found: Profile) -> Iterator[str]:
    wanted = {
        (f"{family}:{name}", "1")
        for family in ("principal", "holder", "project")
        for name, facts in told.entities[family].items()
        if "drained" in facts
    }
    yield from _compared("drained", {"": set(found.only("drained", {}).items())}, {"": wanted})


def _hashes(found: Profile, told: Told) -> Iterator[str]:
    pruned = int(found.only("profile", {}).get("pruned", 0))
    for name, (number, what) in told.gone.items():
        if name in found["job"] or what not in ("completed", "failed") or int(number) > pruned:
            yield f"job {name} has events before the checkpoint that nothing was carried of"
    for family in ("holder", "job", "kind", "lane", "principal", "project", "quorum", "task", "token"):
        for name in found[family].keys() | told.entities[family].keys():
            if family == "job" and name in told.gone:
                continue
            if family == "job" and _is_pruned(told.entities[family].get(name, {}), pruned):
                if name in found[family]:
                    yield f"job {name} should have been pruned"
                continue
            stored = {field: value for field, value in found[family].get(name, {}).items() if value}
            wanted = {field: value for field, value in told.entities[family].get(name, {}).items() if value}
            if family in ("job", "lane"):
                wanted["seq"] = told.first.get((family, name), "")
            for field in UNTOLD.get(family, ()):
                stored.pop(field, None)
            if stored != wanted:
                differing = {
                    f: (stored.get(f), wanted.get(f)) for f in stored | wanted if stored.get(f) != wanted.get(f)
                }
                yield f"{family} {name} differs from its history in {differing}"


def _is_pruned(job: Mapping[str, str], pruned: int) -> bool:
    return job.get("state") in ("completed", "failed") and int(job["last_event"]) <= pruned


def _digests(found: Profile, told: Told) -> Iterator[str]:
    for job_id, job in found["job"].items():
        facts = (job_id, job.get("kind", ""), job.get("lane_id", ""), found["payload"].get(job_id, ""))
        if told.digests.get(("job", job_id)) != creation_digest(*facts):
            yield f"job {job_id} (kind, lane_id, payload) differs from the digest of its creation"
    for lane_id, lane in found["lane"].items():
        if told.digests.get(("lane", lane_id)) != creation_digest(
            lane_id, *(lane.get(name, "") for name in LANE_LINKS)
        ):
            yield f"lane {lane_id} (its links) differs from the digest of its creation"
    for job_id in found["payload"].keys() - found["job"].keys():
        yield f"payload {job_id} has no job"


# What the indexes must be ----------------------------------------------------------------------------------------


def entry(seq: str, name: str) -> str:
    return f"{int(seq):012d}:{name}"


def escaped(text: str) -> str:
    return text.replace("%", "%25").replace(":", "%3A")


def _jobs(found: Profile) -> Iterator[str]:
    """Every open job stands in exactly one place, from the instant it is, or will be, claimable."""
    ready: dict[str, set[tuple[str, float]]] = defaultdict(set)
    exhausted: set[tuple[str, float]] = set()
    for job_id in dict(found.only("damaged", [])):
        yield f"damaged: job {job_id} was set aside"
    for job_id, job in found["job"].items():
        state = job.get("state")
        if state != "claimed" and job.get("lease_until"):
            yield f"job {job_id} ({state}) has a lease until {job['lease_until']}"
        if state != "queued" and job.get("due_at"):
            yield f"job {job_id} ({state}) is due at {job['due_at']}"
        if state not in ("queued", "claimed"):
            continue
        at = job.get("lease_until") if state == "claimed" else job.get("due_at") or job.get("changed_at")
        if not at or not at.isdigit() or not job.get("seq", "").isdigit() or not job.get("attempts", "").isdigit():
            yield f"job {job_id} cannot be placed: {job}"
        elif int(job["attempts"]) >= MAX_ATTEMPTS:
            exhausted.add((job_id, float(at)))
        else:
            place = f"{escaped(job.get('project', ''))}:{job.get('kind', '')}"
            ready[place].add((entry(job["seq"], job_id), float(at)))
    yield from _compared("ready", {rest: set(zset) for rest, zset in found["ready"].items()}, ready)
    yield from _compared("exhausted", {"": set(found.only("exhausted", []))}, {"": exhausted})


def _compared(name: str, stored: dict[str, Any], wanted: dict[str, Any]) -> Iterator[str]:
    for rest in stored.keys() | wanted.keys():
        has, should = stored.get(rest, set()), wanted.get(rest, set())
        if has != should:
            yield f"{name} {rest} holds {has - should} and lacks {should - has}"


def _first(zset: list[tuple[str, float]]) -> tuple[float, str]:
    return min((score, member) for member, score in zset)


def _indexes_above(found: Profile) -> Iterator[str]:
    """The indexes above `ready` show its earliest entries."""
    kinds: dict[str, set[tuple[str, float]]] = defaultdict(set)
    projects_of: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for place, zset in found["ready"].items():
        project, _, kind = place.partition(":")
        project = project.replace("%3A", ":").replace("%25", "%")
        score, member = _first(zset)
        kinds[project].add((member[:13] + kind, score))
        projects_of[kind].add((member[:13] + project, score))
    projects = set()
    for project, heads in kinds.items():
        score, member = _first(list(heads))
        projects.add((member[:13] + project, score))
    for name, wanted in (("kinds", dict(kinds)), ("projects_of", dict(projects_of)), ("projects", {"": projects})):
        yield from _compared(name, {rest: set(zset) for rest, zset in found[name].items()}, wanted)


def _running(found: Profile) -> Iterator[str]:
    """Every claimed job counts as running, by the end of its lease."""
    running: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for job_id, job in found["job"].items():
        if job.get("state") == "claimed" and job.get("lease_until", "").isdigit():
            running[job.get("kind", "")].add((job_id, float(job["lease_until"])))
    yield from _compared("running", {rest: set(zset) for rest, zset in found["running"].items()}, running)


def _limits(found: Profile, told: Told) -> Iterator[str]:
    kinds = told.entities["kind"].items()
    wanted = {(kind, "0" if "paused" in facts else facts["limit"]) for kind, facts in kinds if _is_held(facts)}
    yield from _compared("limits", {"": set(found.only("limits", {}).items())}, {"": wanted})


def _is_held(kind: Facts) -> bool:
    return "paused" in kind or bool(kind.get("limit"))


def _other_indexes(found: Profile, told: Told) -> Iterator[str]:
    lanes: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for lane_id, lane in found["lane"].items():
        if lane.get("state") not in LANE_STATES or not lane.get("seq", "").isdigit():
            yield f"lane {lane_id} cannot be placed: {lane}"
            continue
        for scope, name in (("all", ""), ("project", lane.get("project", "")), ("quorum", lane.get("quorum_id", ""))):
            lanes[f"{lane['state']}:{scope}:{name}"].add((lane_id, float(lane["seq"])))
    yield from _compared("lanes", {rest: set(zset) for rest, zset in found["lanes"].items()}, lanes)
    for index, family in (
        ("principals", "principal"),
        ("quorums", "quorum"),
        ("tasks", "task"),
        ("tokens", "token"),
    ):
        wanted = {(name, float(told.first.get((family, name), 0))) for name in told.entities[family]}
        yield from _compared(index, {"": set(found.only(index, []))}, {"": wanted})
    jobs_of: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for job_id, job in found["job"].items():
        if job.get("lane_id"):
            jobs_of[job["lane_id"]].add((job_id, float(told.first.get(("job", job_id), 0))))
    yield from _compared("jobs_of", {rest: set(zset) for rest, zset in found["jobs_of"].items()}, jobs_of)
    joined: dict[str, set[tuple[str, str]]] = defaultdict(set)
    for quorum_id, quorum in told.entities["quorum"].items():
        for field in quorum:
            if field.startswith("participant:"):
                joined[field.removeprefix("participant:")].add((quorum_id, quorum.get("project", "")))
    yield from _compared("joined", {rest: set(facts.items()) for rest, facts in found["joined"].items()}, joined)
    turns = found.only("turns", {})
    if told.checkpoint:  # turns of trimmed claims are told by nothing
        turns = {project: n for project, n in turns.items() if not n.isdigit() or int(n) > told.checkpoint}
    yield from _compared("turns", {"": set(turns.items())}, {"": set(told.turns.items())})


def _newest(found: Profile) -> Iterator[str]:
    """The newest lane of every quorum is known, and how many lanes there are."""
    wanted: dict[str, float] = {}
    for lane in found["lane"].values():
        if (seq := lane.get("seq", "")).isdigit():
            quorum_id = lane.get("quorum_id", "")
            wanted[quorum_id] = max(wanted.get(quorum_id, 0.0), float(seq))
    if found["lane"]:
        wanted[""] = float(len(found["lane"]))
    yield from _compared("newest", {"": set(found.only("newest", []))}, {"": set(wanted.items())})


def _tokens(found: Profile) -> Iterator[str]:
    """What no event tells of a token at least reads as what it is, and the token is somebody's."""
    for token_id, token in found["token"].items():
        ends_at, created_at = token.get("expires_at", ""), token.get("created_at", "")
        if token.get("scope") not in SCOPES or not re.fullmatch("[0-9a-f]{64}", token.get("digest", "")):
            yield f"token {token_id} has the scope {token.get('scope')!r} and the digest {token.get('digest')!r}"
        if ends_at and not (ends_at.isdigit() and created_at.isdigit() and int(ends_at) >= int(created_at)):
            yield f"token {token_id} ends at {ends_at!r}, issued at {created_at!r}"
        if token.get("client_id") not in found["principal"]:
            yield f"token {token_id} is {token.get('client_id')!r}'s, who is no principal"


def _replays(found: Profile) -> Iterator[str]:
    for key, lines in found["replay"].items():
        if not re.fullmatch(r"([\x21-\x7e]+ \d+ \S+ \S*\n)+", lines):
            yield f"replay {key} holds {lines!r}"


def _idle_callers(found: Profile) -> Iterator[str]:
    """Whoever waits is a principal and stands in the index of each kind it asks for; no one else stands there."""
    waiting = {rest: dict(zset) for rest, zset in found["waiting"].items()}
    seqs = {f"{int(job['seq']):012d}" for job in found["job"].values() if job.get("seq", "").isdigit()}
    for waiter, facts in found["waiter"].items():
        kinds = {field.removeprefix("kind:") for field in facts if field.startswith("kind:")}
        marks = {value for field, value in facts.items() if field.startswith("kind:")}
        if facts.get("client_id") not in found["principal"] or "holder" not in facts:
            yield f"waiter {waiter} is {facts.get('client_id')!r}, who is no principal"
        more = facts.keys() - {"client_id", "holder", "watches"} - {f"kind:{kind}" for kind in kinds}
        watches = facts.get("watches", "").removesuffix(" second")
        if not kinds or marks != {"1"} or more or watches not in {*seqs, ""}:
            yield f"waiter {waiter} is {facts}"
        for kind in kinds:
            if waiter not in waiting.get(kind, {}):
                yield f"waiter {waiter} does not stand in waiting {kind!r}"
    for kind, members in waiting.items():
        for waiter, expires_at in members.items():
            if expires_at > found.now and f"kind:{kind}" not in found["waiter"].get(waiter, {}):
                yield f"waiting {kind!r} holds {waiter}, who does not wait for it"
    for waiter, signs in found["wake"].items():
        kinds = {sign for sign in signs if waiter.startswith("+") and sign.startswith("kind:")}
        if set(signs) - kinds - {"1"}:
            yield f"wake {waiter} holds {signs}"
    for number, _ in found.only("watched", []):
        if number.removesuffix(" second") not in seqs:
            yield f"watched holds {number}, which is the number of no job"
