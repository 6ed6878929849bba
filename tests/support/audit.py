"""The audit that runs after each test: every key of a profile must follow from its history.

It replays the events and recomputes every index itself, so that it is independent of the scripts and of `admin`.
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

# Maps each key to (type, content, TTL in milliseconds or -1).
Snapshot = dict[str, tuple[str, Any, int]]
Fields = dict[str, str]

FAMILIES = {key.name: key for key in KEYS}
MAX_ATTEMPTS = 5
MAX_RUN_EVENTS = 200
# Key families that must have a TTL.
TEMPORARY_FAMILIES = ("replay", "maintenance", "waiting", "waiter", "wake", "watched")
QUOTAS = ("payload_max", "max_jobs", "max_bytes")
LANE_LINKS = ("quorum_id", "assignee", "task_id", "depends_on", "repo", "branch", "base_ref", "worktree")
# Record fields that cannot be derived from events. Digests and indexes cover most of them.
NOT_IN_HISTORY = {
    "job": {"kind", "lane_id", "result_ref", "lease_until", "due_at", "bytes"},
    "lane": {*LANE_LINKS, "result_commit"},
    "token": {"scope", "digest", "expires_at"},
}


UNPREDICTABLE_EVENT_FIELDS = ("actor", "holder", "at", "request_id", "link")


class ProfileKeys:
    """A snapshot grouped by key family."""

    def __init__(self, profile: str, snapshot: Snapshot) -> None:
        self.families: dict[str, dict[str, Any]] = defaultdict(dict)
        self.problems: list[str] = []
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
                self.problems.append(f"{key!r} is a {type_} that is not in the storage layout")
                continue
            if (ttl >= 0) != (name in TEMPORARY_FAMILIES):
                self.problems.append(f"{key!r} has time to live {ttl}")
            self.families[name][rest] = content

    def __getitem__(self, family: str) -> dict[str, Any]:
        return self.families[family]

    def single(self, family: str, empty: Any) -> Any:
        return self.families[family].get("", empty)


def _sha1(text: str) -> str:
    return hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


def problems(profile: str, snapshot: Snapshot) -> list[str]:
    """Return one message per inconsistency in a snapshot."""
    keys = ProfileKeys(profile, snapshot)
    history = History(keys)
    return [
        *keys.problems,
        *history.problems,
        *_check_profile(keys, history),
        *_check_backlog(keys),
        *_check_drained(history, keys),
        *_check_hashes(keys, history),
        *_check_digests(keys, history),
        *_check_jobs(keys),
        *_check_parent_indexes(keys),
        *_check_running(keys),
        *_check_limits(keys, history),
        *_check_other_indexes(keys, history),
        *_check_newest(keys),
        *_check_tokens(keys),
        *_check_replays(keys),
        *_check_waiters(keys),
    ]


# Records


class History:
    """Replays the history into expected records, collecting problems with the events themselves."""

    def __init__(self, keys: ProfileKeys) -> None:
        self.problems: list[str] = []
        stored = keys.single("profile", {})
        self.name = keys.name
        self.checkpoint = int(stored.get("checkpoint", 0))
        self.head, self.bytes = stored.get("checkpoint_link", ""), 0
        self.run: list[str] = []  # the latest link, followed by the other events of its run
        self.has_quotas = False
        self.entities: dict[str, dict[str, Fields]] = defaultdict(dict)
        self.digests: dict[tuple[str, str], str] = {}
        self.turns: Fields = {}
        self.first: dict[tuple[str, str], str] = {}
        self.numbers: list[int] = []
        self.without_checkpoint: dict[str, tuple[str, str]] = {}
        self._load_checkpoint(keys)
        for entry_id, fields in keys.single("history", []):
            self._replay(entry_id, fields)
        if self.checkpoint and not self.numbers:
            self.problems.append("the history was trimmed to nothing")

    def _lacks_checkpoint(self, event: Fields) -> bool:
        """Return whether a job's earlier events were trimmed and it has no checkpoint entry."""
        if event["entity_id"] in self.without_checkpoint:
            return True
        trimmed = event["prev"].isdigit() and int(event["prev"]) <= self.checkpoint
        return trimmed and event["entity_id"] not in self.entities["job"]

    def _load_checkpoint(self, keys: ProfileKeys) -> None:
        """Start from the summaries of the trimmed events."""
        summaries, numbers = keys.single("checkpoint", {}), dict(keys.single("carried", []))
        if summaries.keys() != numbers.keys():
            self.problems.append(f"carried and checkpoint differ in {summaries.keys() ^ numbers.keys()}")
        for member, text in summaries.items():
            family, _, name = member.partition(":")
            try:
                fields = json.loads(text)
                last = int(fields["last_event"])
            except (ValueError, KeyError, TypeError):
                self.problems.append(f"the checkpoint of {member} cannot be read: {text}")
                continue
            if last != numbers.get(member) or last > self.checkpoint:
                self.problems.append(f"the checkpoint of {member} is {text}, carried by {numbers.get(member)}")
            self.first[family, name] = fields.pop("first")
            if digest := fields.pop("digest", ""):
                self.digests[family, name] = digest
            self.entities[family][name] = fields
            if family == "profile":
                self.has_quotas = bool(fields.keys() & set(QUOTAS))

    def _replay(self, entry_id: str, fields: list[str]) -> None:
        number, _, rest = entry_id.partition("-")
        self.numbers.append(int(number))
        event = dict(zip(fields[::2], fields[1::2], strict=True))
        values = "".join(f"{len(event.get(name, '').encode())}:{event.get(name, '')}," for name in EVENT_FIELDS[:-1])
        self.bytes += len(values.encode())
        self._check_link(entry_id, event, f"{number}\n{values}")
        family, _, action = event.get("event", "").partition(".")
        if tuple(event) != EVENT_FIELDS or rest != "0" or event["event"] not in FIELDS_BY_EVENT:
            self.problems.append(f"event {entry_id} is {event}")
            return
        known = self.entities[family]
        if family == "job" and self._lacks_checkpoint(event):
            self.without_checkpoint[event["entity_id"]] = number, action
            if action == "claimed":
                self.turns[event["project"]] = number
            return
        entity = known.get(event["entity_id"], {})
        expected: Fields = getattr(self, f"_apply_{family}")(action, event, entity)
        actual = {name: event[name] for name in EVENT_FIELDS[2:] if name not in UNPREDICTABLE_EVENT_FIELDS}
        expected = {**dict.fromkeys(actual, ""), **expected, "prev": entity.get("last_event", "")}
        if actual != expected:
            differing = {name: (actual[name], expected[name]) for name in actual if actual[name] != expected[name]}
            self.problems.append(
                f"event {entry_id} {event['event']} of {event['entity_id']} has unexpected values {differing}"
            )
        if not event["actor"] or not event["at"].isdigit():
            self.problems.append(f"event {entry_id} has actor {event['actor']!r} at {event['at']!r}")
        entity["last_event"] = number
        known[event["entity_id"]] = entity
        self.first.setdefault((family, event["entity_id"]), number)
        if event["digest"]:
            self.digests[family, event["entity_id"]] = event["digest"]

    def _check_link(self, entry_id: str, event: Fields, actual: str) -> None:
        """Check an event's link and advance the head."""
        if event.get("link") == "":
            self.run.append(actual)
            if len(self.run) == 1 or len(self.run) > MAX_RUN_EVENTS:
                self.problems.append(f"event {entry_id} has an empty link, with {len(self.run) - 1} before it")
            self.head = _sha1("".join(f"{part}\n" for part in self.run))
            return
        link = _sha1(f"{self.head}\n{actual}")
        if event.get("link") != link:
            self.problems.append(f"event {entry_id} has the link {event.get('link')}, not {link}")
        self.run, self.head = [link], link

    def _apply_job(self, action: str, event: Fields, job: Fields) -> Fields:
        """Apply an event to the job, and return the values that the event must have."""
        expected = {"project": job.get("project", event["project"])}
        if action == "created":
            job |= {"project": event["project"], "state": "queued", "attempts": "0", "created_at": event["at"]}
            job["changed_at"] = event["at"]
            return expected | {"to": "queued", "digest": event["digest"]}
        if action == "reclaimed":
            return expected | {"reason": job.get("owner", "")}
        expected |= {"from": job.get("state", ""), "fence": job.get("fence", ""), "reason": event["reason"]}
        state = {"released": "queued", "requeued": "queued"}.get(action, action)
        if action == "claimed":
            last = job.get("fence", "")
            increased = event["fence"].isdigit() and int(event["fence"]) > (int(last) if last.isdigit() else 0)
            expected |= {"fence": event["fence"] if increased else "a higher one", "reason": ""}
            job |= {"owner": event["actor"], "holder": event["holder"], "fence": event["fence"]}
            job["attempts"] = str(int(job.get("attempts") or 0) + 1)
            self.turns[event["project"]] = str(self.numbers[-1])
        elif state == "queued":
            job |= {"owner": "", "holder": "", "reason": ""}
            job["attempts"] = "0" if action == "requeued" else job.get("attempts", "")
        elif action == "failed":
            job["reason"] = event["reason"]
        job |= {"state": state, "changed_at": event["at"]}
        return expected | {"to": state, "attempts": job.get("attempts", "")}

    def _apply_kind(self, action: str, event: Fields, kind: Fields) -> Fields:
        if action != "limited":
            return self._set_flag(action == "paused", "paused", kind)
        expected = {"from": kind.get("limit", ""), "to": event["to"]}
        kind["limit"] = event["to"]
        return expected

    def _set_flag(self, enabled: bool, field: str, entity: Fields) -> Fields:
        if enabled == (field in entity):
            self.problems.append(f"an event changes nothing: {field} of {entity}")
        if enabled:
            entity[field] = "1"
        else:
            entity.pop(field, None)
        return {}

    def _apply_project(self, action: str, event: Fields, project: Fields) -> Fields:
        if action != "limited":
            return self._set_flag(action == "drained", "drained", project) | {"project": event["entity_id"]}
        self.has_quotas = True
        return self._set(event, project) | {"project": event["entity_id"]}

    def _apply_holder(self, action: str, event: Fields, holder: Fields) -> Fields:
        return self._set_flag(action == "drained", "drained", holder)

    def _set(self, event: Fields, entity: Fields) -> Fields:
        expected = {"from": entity.get(event["reason"], ""), "to": event["to"], "reason": event["reason"]}
        entity.pop(event["reason"], None)
        if event["to"]:
            entity[event["reason"]] = event["to"]
        return expected

    def _apply_profile(self, action: str, event: Fields, profile: Fields) -> Fields:
        if event["entity_id"] != self.name:
            self.problems.append(f"{event['event']} is of {event['entity_id']}")
        if action in ("paused", "resumed"):
            self._set_flag(action == "paused", "paused", profile)
            if action == "paused":
                profile["paused"] = event["reason"] or "1"
            return {"reason": event["reason"]}
        if action == "set":
            self.has_quotas = self.has_quotas or event["reason"] in QUOTAS
            return self._set(event, profile)
        return {"from": event["from"], "to": event["to"], "reason": event["reason"]}

    def _apply_lane(self, action: str, event: Fields, lane: Fields) -> Fields:
        expected = {"project": lane.get("project", event["project"])}
        lane["changed_at"] = event["at"]
        if action == "created":
            lane |= {"project": event["project"], "state": "open", "created_at": event["at"]}
            return expected | {"to": "open", "digest": event["digest"]}
        axis = {"reviewed": "review_state", "merged": "merge_state"}.get(action, "state")
        expected |= {"from": lane.get(axis, ""), "to": event["to"]}
        lane[axis] = event["to"]
        return expected

    def _apply_principal(self, action: str, event: Fields, principal: Fields) -> Fields:
        if action == "added":
            conductor = "1" if event["to"] == "conductor" else "0"
            principal |= {"state": "live", "conductor": conductor, "created_at": event["at"]}
            return {"to": "conductor" if conductor == "1" else "live"}
        if action in ("granted", "revoked"):
            principal.pop(f"grant:{event['project']}", "")
            if action == "granted":
                principal[f"grant:{event['project']}"] = "1"
            return {"project": event["project"]}
        if action in ("drained", "resumed"):
            return self._set_flag(action == "drained", "drained", principal)
        axis = "conductor" if action == "conductor_set" else "state"
        expected = {"from": principal.get(axis, ""), "to": event["to"]}
        principal[axis] = event["to"]
        return expected

    def _apply_quorum(self, action: str, event: Fields, quorum: Fields) -> Fields:
        expected = {"project": quorum.get("project", event["project"])}
        if action == "opened":
            quorum |= {"project": event["project"], "state": "open", "created_at": event["at"]}
            return expected | {"to": "open", "digest": creation_digest(event["entity_id"], event["project"])}
        if action == "closed":
            quorum["state"] = "closed"
            return expected | {"from": "open", "to": "closed"}
        quorum.pop(f"participant:{event['reason']}", "")
        if action == "participant_added":
            quorum[f"participant:{event['reason']}"] = "1"
        return expected | {"reason": event["reason"]}

    def _apply_task(self, action: str, event: Fields, task: Fields) -> Fields:
        if action == "added":
            task |= {"state": "live", "created_at": event["at"]}
            return {"to": "live"}
        task["state"] = "closed"
        return {"from": "live", "to": "closed"}

    def _apply_token(self, action: str, event: Fields, token: Fields) -> Fields:
        if action == "issued":
            token |= {"state": "live", "client_id": event["reason"], "created_at": event["at"]}
            return {"to": "live", "reason": event["reason"]}
        token["state"] = "revoked" if action == "revoked" else "live"
        return {"from": "live", "to": token["state"], "reason": token.get("client_id", "")}


def _check_profile(keys: ProfileKeys, history: History) -> Iterator[str]:
    """The profile hash has the right counters, chain head and settings."""
    stored = keys.single("profile", {})
    ended = [job_id for job_id, job in keys["job"].items() if job.get("state") in ("completed", "failed")]
    newest = history.numbers[-1] if history.numbers else history.checkpoint
    expected = dict(history.entities["profile"].get(keys.name, {})) if newest else {}
    if newest:
        expected |= {
            "seq": str(newest),
            "head": history.head,
            "history_bytes": str(history.bytes),
            "schema": str(SCHEMA),
        }
        expected |= {
            "ended": str(len(ended)),
            "ended_bytes": str(sum(len(keys["payload"].get(job_id, "").encode()) for job_id in ended)),
        }
    if history.has_quotas or (history.checkpoint and "quotas" in stored):  # a trimmed event may have set it
        expected["quotas"] = "1"
    if drained := len(keys.single("drained", {})):
        expected["drained"] = str(drained)
    for name in (
        "pruned",
        "checkpoint",
        "checkpoint_link",
    ):  # checked where they are used
        if name in stored:
            expected[name] = stored[name]
    if stored != expected:
        differing = {f: (stored.get(f), expected.get(f)) for f in stored | expected if stored.get(f) != expected.get(f)}
        yield f"the profile's hash differs from its history in {differing}"
    if history.numbers != list(range(history.checkpoint + 1, history.checkpoint + len(history.numbers) + 1)):
        yield f"the history holds events {history.numbers[:3]}…{history.numbers[-3:]} after {history.checkpoint}"


def _check_backlog(keys: ProfileKeys) -> Iterator[str]:
    """Unfinished jobs and their payload bytes are counted per project."""
    expected: dict[str, int] = defaultdict(int)
    for job_id, job in keys["job"].items():
        payload = len(keys["payload"].get(job_id, "").encode())
        if job.get("bytes", "0") != str(payload):
            yield f"job {job_id} records {job.get('bytes')} bytes, its payload has {payload}"
        if job.get("state") in ("queued", "claimed"):
            expected[f"jobs:{job.get('project', '')}"] += 1
            expected[f"bytes:{job.get('project', '')}"] += payload
    stored = {(field, value) for field, value in keys.single("backlog", {}).items() if value != "0"}
    yield from _compare(
        "backlog", {"": stored}, {"": {(field, str(value)) for field, value in expected.items() if value}}
    )


def _check_drained(history: History, keys: ProfileKeys) -> Iterator[str]:
    expected = {
        (f"{family}:{name}", "1")
        for family in ("principal", "holder", "project")
        for name, fields in history.entities[family].items()
        if "drained" in fields
    }
    yield from _compare("drained", {"": set(keys.single("drained", {}).items())}, {"": expected})


def _check_hashes(keys: ProfileKeys, history: History) -> Iterator[str]:
    pruned = int(keys.single("profile", {}).get("pruned", 0))
    for name, (number, action) in history.without_checkpoint.items():
        if name in keys["job"] or action not in ("completed", "failed") or int(number) > pruned:
            yield f"job {name} has trimmed events but no checkpoint entry"
    for family in ("holder", "job", "kind", "lane", "principal", "project", "quorum", "task", "token"):
        for name in keys[family].keys() | history.entities[family].keys():
            if family == "job" and name in history.without_checkpoint:
                continue
            if family == "job" and _is_pruned(history.entities[family].get(name, {}), pruned):
                if name in keys[family]:
                    yield f"job {name} should have been pruned"
                continue
            stored = {field: value for field, value in keys[family].get(name, {}).items() if value}
            expected = {field: value for field, value in history.entities[family].get(name, {}).items() if value}
            if family in ("job", "lane"):
                expected["seq"] = history.first.get((family, name), "")
            for field in NOT_IN_HISTORY.get(family, ()):
                stored.pop(field, None)
            if stored != expected:
                differing = {
                    f: (stored.get(f), expected.get(f)) for f in stored | expected if stored.get(f) != expected.get(f)
                }
                yield f"{family} {name} differs from its history in {differing}"


def _is_pruned(job: Mapping[str, str], pruned: int) -> bool:
    return job.get("state") in ("completed", "failed") and int(job["last_event"]) <= pruned


def _check_digests(keys: ProfileKeys, history: History) -> Iterator[str]:
    for job_id, job in keys["job"].items():
        fields = (job_id, job.get("kind", ""), job.get("lane_id", ""), keys["payload"].get(job_id, ""))
        if history.digests.get(("job", job_id)) != creation_digest(*fields):
            yield f"job {job_id} (kind, lane_id, payload) differs from the digest of its creation"
    for lane_id, lane in keys["lane"].items():
        if history.digests.get(("lane", lane_id)) != creation_digest(
            lane_id, *(lane.get(name, "") for name in LANE_LINKS)
        ):
            yield f"lane {lane_id} (its links) differs from the digest of its creation"
    for job_id in keys["payload"].keys() - keys["job"].keys():
        yield f"payload {job_id} has no job"


# Indexes


def entry(seq: str, name: str) -> str:
    return f"{int(seq):012d}:{name}"


def escape(text: str) -> str:
    return text.replace("%", "%25").replace(":", "%3A")


def _check_jobs(keys: ProfileKeys) -> Iterator[str]:
    """Every unfinished job is in exactly one index, scored by when it becomes claimable."""
    ready: dict[str, set[tuple[str, float]]] = defaultdict(set)
    exhausted: set[tuple[str, float]] = set()
    for job_id in dict(keys.single("damaged", [])):
        yield f"damaged: job {job_id} is quarantined"
    for job_id, job in keys["job"].items():
        state = job.get("state")
        if state != "claimed" and job.get("lease_until"):
            yield f"job {job_id} ({state}) has a lease until {job['lease_until']}"
        if state != "queued" and job.get("due_at"):
            yield f"job {job_id} ({state}) is due at {job['due_at']}"
        if state not in ("queued", "claimed"):
            continue
        at = job.get("lease_until") if state == "claimed" else job.get("due_at") or job.get("changed_at")
        if not at or not at.isdigit() or not job.get("seq", "").isdigit() or not job.get("attempts", "").isdigit():
            yield f"job {job_id} cannot be indexed: {job}"
        elif int(job["attempts"]) >= MAX_ATTEMPTS:
            exhausted.add((job_id, float(at)))
        else:
            suffix = f"{escape(job.get('project', ''))}:{job.get('kind', '')}"
            ready[suffix].add((entry(job["seq"], job_id), float(at)))
    yield from _compare("ready", {rest: set(zset) for rest, zset in keys["ready"].items()}, ready)
    yield from _compare("exhausted", {"": set(keys.single("exhausted", []))}, {"": exhausted})


def _compare(name: str, stored: dict[str, Any], expected: dict[str, Any]) -> Iterator[str]:
    for rest in stored.keys() | expected.keys():
        actual, required = stored.get(rest, set()), expected.get(rest, set())
        if actual != required:
            yield f"{name} {rest} holds {actual - required} and lacks {required - actual}"


def _first(zset: list[tuple[str, float]]) -> tuple[float, str]:
    return min((score, member) for member, score in zset)


def _check_parent_indexes(keys: ProfileKeys) -> Iterator[str]:
    """The parent indexes of `ready` list its earliest entries."""
    kinds: dict[str, set[tuple[str, float]]] = defaultdict(set)
    projects_of: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for suffix, zset in keys["ready"].items():
        project, _, kind = suffix.partition(":")
        project = project.replace("%3A", ":").replace("%25", "%")
        score, member = _first(zset)
        kinds[project].add((member[:13] + kind, score))
        projects_of[kind].add((member[:13] + project, score))
    projects = set()
    for project, heads in kinds.items():
        score, member = _first(list(heads))
        projects.add((member[:13] + project, score))
    for name, expected in (("kinds", dict(kinds)), ("projects_of", dict(projects_of)), ("projects", {"": projects})):
        yield from _compare(name, {rest: set(zset) for rest, zset in keys[name].items()}, expected)


def _check_running(keys: ProfileKeys) -> Iterator[str]:
    """Every claimed job is in `running`, scored by its lease deadline."""
    running: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for job_id, job in keys["job"].items():
        if job.get("state") == "claimed" and job.get("lease_until", "").isdigit():
            running[job.get("kind", "")].add((job_id, float(job["lease_until"])))
    yield from _compare("running", {rest: set(zset) for rest, zset in keys["running"].items()}, running)


def _check_limits(keys: ProfileKeys, history: History) -> Iterator[str]:
    kinds = history.entities["kind"].items()
    expected = {(kind, "0" if "paused" in fields else fields["limit"]) for kind, fields in kinds if _is_limited(fields)}
    yield from _compare("limits", {"": set(keys.single("limits", {}).items())}, {"": expected})


def _is_limited(kind: Fields) -> bool:
    return "paused" in kind or bool(kind.get("limit"))


def _check_other_indexes(keys: ProfileKeys, history: History) -> Iterator[str]:
    lanes: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for lane_id, lane in keys["lane"].items():
        if lane.get("state") not in LANE_STATES or not lane.get("seq", "").isdigit():
            yield f"lane {lane_id} cannot be indexed: {lane}"
            continue
        for scope, name in (("all", ""), ("project", lane.get("project", "")), ("quorum", lane.get("quorum_id", ""))):
            lanes[f"{lane['state']}:{scope}:{name}"].add((lane_id, float(lane["seq"])))
    yield from _compare("lanes", {rest: set(zset) for rest, zset in keys["lanes"].items()}, lanes)
    for index, family in (
        ("principals", "principal"),
        ("quorums", "quorum"),
        ("tasks", "task"),
        ("tokens", "token"),
    ):
        expected = {(name, float(history.first.get((family, name), 0))) for name in history.entities[family]}
        yield from _compare(index, {"": set(keys.single(index, []))}, {"": expected})
    jobs_of: dict[str, set[tuple[str, float]]] = defaultdict(set)
    for job_id, job in keys["job"].items():
        if job.get("lane_id"):
            jobs_of[job["lane_id"]].add((job_id, float(history.first.get(("job", job_id), 0))))
    yield from _compare("jobs_of", {rest: set(zset) for rest, zset in keys["jobs_of"].items()}, jobs_of)
    joined: dict[str, set[tuple[str, str]]] = defaultdict(set)
    for quorum_id, quorum in history.entities["quorum"].items():
        for field in quorum:
            if field.startswith("participant:"):
                joined[field.removeprefix("participant:")].add((quorum_id, quorum.get("project", "")))
    yield from _compare("joined", {rest: set(fields.items()) for rest, fields in keys["joined"].items()}, joined)
    turns = keys.single("turns", {})
    if history.checkpoint:  # trimmed claims cannot be checked
        turns = {project: n for project, n in turns.items() if not n.isdigit() or int(n) > history.checkpoint}
    yield from _compare("turns", {"": set(turns.items())}, {"": set(history.turns.items())})


def _check_newest(keys: ProfileKeys) -> Iterator[str]:
    """`newest` has each quorum's newest lane and the total lane count."""
    expected: dict[str, float] = {}
    for lane in keys["lane"].values():
        if (seq := lane.get("seq", "")).isdigit():
            quorum_id = lane.get("quorum_id", "")
            expected[quorum_id] = max(expected.get(quorum_id, 0.0), float(seq))
    if keys["lane"]:
        expected[""] = float(len(keys["lane"]))
    yield from _compare("newest", {"": set(keys.single("newest", []))}, {"": set(expected.items())})


def _check_tokens(keys: ProfileKeys) -> Iterator[str]:
    """Every token is well formed and belongs to a principal."""
    for token_id, token in keys["token"].items():
        ends_at, created_at = token.get("expires_at", ""), token.get("created_at", "")
        if token.get("scope") not in SCOPES or not re.fullmatch("[0-9a-f]{64}", token.get("digest", "")):
            yield f"token {token_id} has the scope {token.get('scope')!r} and the digest {token.get('digest')!r}"
        if ends_at and not (ends_at.isdigit() and created_at.isdigit() and int(ends_at) >= int(created_at)):
            yield f"token {token_id} ends at {ends_at!r}, issued at {created_at!r}"
        if token.get("client_id") not in keys["principal"]:
            yield f"token {token_id} belongs to the unknown principal {token.get('client_id')!r}"


def _check_replays(keys: ProfileKeys) -> Iterator[str]:
    for key, lines in keys["replay"].items():
        if not re.fullmatch(r"([\x21-\x7e]+ \d+ \S+ \S*\n)+", lines):
            yield f"replay {key} holds {lines!r}"


def _check_waiters(keys: ProfileKeys) -> Iterator[str]:
    """Every waiter is a principal, and is indexed under exactly the kinds that it waits for."""
    waiting = {rest: dict(zset) for rest, zset in keys["waiting"].items()}
    seqs = {f"{int(job['seq']):012d}" for job in keys["job"].values() if job.get("seq", "").isdigit()}
    for waiter, fields in keys["waiter"].items():
        kinds = {field.removeprefix("kind:") for field in fields if field.startswith("kind:")}
        marks = {value for field, value in fields.items() if field.startswith("kind:")}
        if fields.get("client_id") not in keys["principal"] or "holder" not in fields:
            yield f"waiter {waiter} belongs to the unknown principal {fields.get('client_id')!r}"
        more = fields.keys() - {"client_id", "holder", "watches"} - {f"kind:{kind}" for kind in kinds}
        watches = fields.get("watches", "").removesuffix(" second")
        if not kinds or marks != {"1"} or more or watches not in {*seqs, ""}:
            yield f"waiter {waiter} is {fields}"
        for kind in kinds:
            if waiter not in waiting.get(kind, {}):
                yield f"waiter {waiter} is missing from waiting {kind!r}"
    for kind, members in waiting.items():
        for waiter, expires_at in members.items():
            if expires_at > keys.now and f"kind:{kind}" not in keys["waiter"].get(waiter, {}):
                yield f"waiting {kind!r} holds {waiter}, who does not wait for it"
    for waiter, notifications in keys["wake"].items():
        kinds = {message for message in notifications if waiter.startswith("+") and message.startswith("kind:")}
        if set(notifications) - kinds - {"1"}:
            yield f"wake {waiter} holds {notifications}"
    for number, _ in keys.single("watched", []):
        if number.removesuffix(" second") not in seqs:
            yield f"watched holds {number}, which is not a job's sequence number"
