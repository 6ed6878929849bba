"""Drivers that apply the same actions through single calls or through batches, and a generator of random actions."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from shampoo_queue import Client, ToolError
from shampoo_queue.contract import JobClaimResult, tokens
from shampoo_queue.contract.errors import ShampooError, Unauthenticated
from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT, JobOutcome
from shampoo_queue.operations.caller import Caller
from shampoo_queue.storage.keys import prefix
from tests.support.queue import Queue

PROJECTS = ("p", "q", "", "a:b", *(f"p{n}" for n in range(14)))
KINDS = ("k", "l", "%3A", *(f"k{n}" for n in range(27)))
PRINCIPALS: dict[str, tuple[bool, tuple[str, ...]]] = {  # client_id: conductor, grants
    "boss": (True, (*PROJECTS, "*")),
    "some": (True, ("p", "q")),
    "star": (False, ("*",)),
    "all": (False, PROJECTS),
    "few": (False, ("", "a:b", "p3")),
    "with a token": (True, PROJECTS),
}
WAITERS = (("w0", "all", ("k",)), ("w1", "star", ("k", "l")), ("w2", "few", ("",)), ("w3", "all", ("l", "k0")))
COMPARED_KEYS = {
    "job",
    "payload",
    "jobs_of",
    "ready",
    "kinds",
    "projects",
    "projects_of",
    "turns",
    "running",
    "exhausted",
    "damaged",
    "backlog",
    "profile",
}

Action = tuple[str, Any]

_RANDOM_ID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\b[0-9A-Za-z]{12}\b")


class Driver:
    """Applies actions to one profile. Subclasses decide how jobs are created, finished and claimed."""

    def __init__(self, queue: Queue) -> None:
        self.queue, self.clock = queue, queue.stop_clock()
        self.jobs: dict[str, int] = {}  # job_id to its number
        self.claims: list[JobClaimResult] = []
        for name, (conductor, grants) in PRINCIPALS.items():
            queue.shampoo.registry.add_principal(name, conductor=conductor, grants=grants)
        queue.shampoo.registry.add_principal("idle")
        token = queue.shampoo.registry.issue_token("with a token")
        self.clients = {name: queue.shampoo.client(name, holder="h") for name in PRINCIPALS}
        self.clients["with a token"] = Client(Caller(tokens.read(token.token), "h"), queue.shampoo.execute)
        quorum_id = queue.shampoo.registry.open_quorum("p")
        self.lane = self.clients["boss"].lane_create(quorum_id=quorum_id).lane_id
        self.aliases = {token.token_id: "token", quorum_id: "quorum", self.lane: "lane"}

    def create(self, client: Client, jobs: list[dict[str, Any]]) -> list[Any]:
        raise NotImplementedError

    def finish_and_claim(self, client: Client, outcomes: list[JobOutcome], count: int, **options: Any) -> list[Any]:
        """Return the results of the outcomes, followed by up to `count` new claims."""
        raise NotImplementedError

    def apply(self, action: Action) -> Any:
        """Apply an action and return its results, with job IDs replaced by sequence numbers."""
        name, fields = action
        output = getattr(self, f"_{name}")(**fields)
        return [self.summarize(entry) for entry in output] if isinstance(output, list) else output

    def _create(self, client_id: str, jobs: list[dict[str, Any]]) -> list[Any]:
        args = [{**job, "lane_id": self.lane} if job.get("lane_id") == "of p" else job for job in jobs]
        results = self.create(self.clients[client_id], args)
        for entry in results:
            if not isinstance(entry, ToolError):
                self.aliases[entry.job_id] = f"job {len(self.jobs)}"
                self.jobs[entry.job_id] = len(self.jobs)
        return results

    def _finish_and_claim(
        self, client_id: str, finishes: list[dict[str, Any]], count: int, **options: Any
    ) -> list[Any]:
        outcomes = [
            JobOutcome(self.claims[-1 - spec["n"] % len(self.claims)], **spec["fields"])
            for spec in finishes
            if self.claims
        ]
        results = self.finish_and_claim(self.clients[client_id], outcomes, count, **options)
        self.claims += [entry for entry in results if isinstance(entry, JobClaimResult)]
        return results

    def _advance(self, by: int) -> None:
        self.clock.set(self.clock.now + by)

    def _operator(self, namespace: str, method: str, args: tuple[Any, ...]) -> Any:
        return self._call_operator(getattr(getattr(self.queue.shampoo, namespace), method), *args)

    def _job(self, method: str, n: int) -> Any:
        job_id = list(self.jobs)[-1 - n % len(self.jobs)] if self.jobs else "none"
        function = getattr(self.queue.shampoo.ops, method)
        return self._call_operator(function, job_id, *(("why",) if method == "cancel" else ()))

    @staticmethod
    def _call_operator(function: Callable[..., Any], *args: Any) -> Any:
        try:
            return function(*args)
        except ShampooError as error:
            return type(error).__name__

    def _expire(self) -> Any:
        data = self.queue.shampoo.ops.expire()
        return data.expired, data.exhausted, data.reindexed

    def register_waiters(self) -> None:
        """Register each waiter that has no claimable job."""
        for waiter, client_id, kinds in WAITERS:
            with suppress(Unauthenticated):
                self.queue.run_script("job_wait", client_id, "h", "", "", "", "", waiter, "60000", *kinds)

    def count_wakeups(self) -> dict[str, int]:
        """Return the number of notifications per waiter, and unregister the waiters."""
        notifications = {
            waiter: int(self.queue.command("LLEN", self.queue.key("wake", waiter))) for waiter, _, _ in WAITERS
        }
        for waiter, _, _ in WAITERS:
            self.queue.run_script("job_wait", "idle", "h", "", "", "", "", waiter, "0")
            self.queue.command("DEL", self.queue.key("wake", waiter))
        return notifications

    def summarize(self, result: Any) -> Any:
        if isinstance(result, ToolError):
            return result.code
        fields = result.model_dump() | {"fence": result.meta.fence, "damaged": len(result.meta.damaged)}
        return fields | {"job_id": self.jobs.get(result.job_id, "none")}

    def read_keys(self) -> dict[str, Any]:
        """Return the jobs, indexes and events, with random values normalized."""
        data: dict[str, Any] = {}
        start = prefix(self.queue.profile)
        for key, (kind, content) in self.queue.contents().items():
            family, _, rest = key.removeprefix(start).partition(":")
            if family == "history":
                data |= {f"event {number}": self._event(fields) for number, fields in content}
            elif family in COMPARED_KEYS:
                plain = json.loads(self._replace_ids(json.dumps([rest, content])))
                data[f"{family}:{plain[0]}"] = sorted(plain[1]) if kind == "zset" else plain[1]
        for name in ("head", "history_bytes"):
            del data["profile:"][name]
        return data

    def _event(self, fields: list[str]) -> dict[str, str]:
        event = dict(zip(fields[::2], map(self._replace_ids, fields[1::2]), strict=True))
        event["entity_id"] = event["entity_id"].replace(self.queue.profile, "profile")
        return {name: value for name, value in event.items() if name not in ("request_id", "digest", "link")}

    def _replace_ids(self, text: str) -> str:
        return _RANDOM_ID.sub(lambda match: self.aliases.get(match[0], match[0]), text)


class SingleDriver(Driver):
    """Makes one call per job."""

    def create(self, client: Client, jobs: list[dict[str, Any]]) -> list[Any]:
        return [self._try(client.job_create, **job) for job in jobs]

    def finish_and_claim(self, client: Client, outcomes: list[JobOutcome], count: int, **options: Any) -> list[Any]:
        """Return the results of the outcomes, followed by up to `count` new claims."""
        results = [self._finish(client, item) for item in outcomes]
        for _ in range(count):
            claim = self._try(client.job_claim, **options)
            if isinstance(claim, ToolError) and results:
                break
            if not claim:
                break
            results.append(claim)
            if isinstance(claim, ToolError):
                break
        return results

    def _finish(self, client: Client, item: JobOutcome) -> Any:
        claim, outcome = item.claim, item.outcome
        if outcome == "released":
            return self._try(client.release, claim, delay_seconds=item.delay_seconds, reason=item.reason)
        if outcome == "failed":
            return self._try(client.fail, claim, reason=item.reason, result_ref=item.result_ref)
        return self._try(client.complete, claim, result_ref=item.result_ref)

    @staticmethod
    def _try(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        try:
            return function(*args, **kwargs)
        except ToolError as error:
            return error


class BatchDriver(Driver):
    """Uses the batch methods."""

    def create(self, client: Client, jobs: list[dict[str, Any]]) -> list[Any]:
        return list(client.create_many(jobs))

    def finish_and_claim(self, client: Client, outcomes: list[JobOutcome], count: int, **options: Any) -> list[Any]:
        """Return the results of the outcomes, followed by up to `count` new claims."""
        results: list[Any] = []
        try:
            if count > MAX_JOBS_PER_SCRIPT:
                results += client.finish_many(outcomes)
                return [*results, *client.claim_many(count, **options)]
            results, claims = client.finish_and_claim(outcomes, count, **options)
            if claims and claims[-1].meta.more:
                claims += client.claim_many(count - len(claims), **options)
        except ToolError as error:
            return results or [error]
        return [*results, *claims]


class ActionGenerator:
    """Generates reproducible random actions."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)

    def action(self) -> Action:
        """Return the next action."""
        rng = self.rng
        choice = rng.choices(("create", "finish_and_claim", "advance", "other"), (3, 5, 2, 2))[0]
        if choice == "create":
            return choice, {"client_id": self._pick_client("boss", "boss", "with a token"), "jobs": self._jobs()}
        if choice == "finish_and_claim":
            return choice, self._finish_and_claim()
        if choice == "advance":
            return choice, {"by": rng.choice((1, 1, 7, 400, 1000, 5000, 61_000))}
        return self._other()

    def _pick_client(self, *preferred: str) -> str:
        return self.rng.choice((*preferred, *preferred, *PRINCIPALS))

    def _jobs(self) -> list[dict[str, Any]]:
        """Return jobs spread unevenly over a random set of projects."""
        rng = self.rng
        projects = rng.sample(PROJECTS, rng.choice((1, 2, 9, 18)))
        weights = [rng.choice((1, 1, 1, 1, 40)) for _ in projects]
        kinds = rng.choice((KINDS[:2], KINDS))
        count = rng.choice((0, 1, 3, 20, 140))
        return [self._job(n, project, kinds) for n, project in enumerate(rng.choices(projects, weights, k=count))]

    def _job(self, n: int, project: str, kinds: tuple[str, ...]) -> dict[str, Any]:
        rng = self.rng
        job: dict[str, Any] = {"kind": rng.choice(kinds), "project": project}
        roll = rng.random()
        if roll < 0.04:
            job |= rng.choice(({"project": "gone"}, {"kind": ""}, {"lane_id": "none"}, {"lane_id": "of p"}))
        elif roll < 0.1:
            job |= {"project": "p", "lane_id": "of p"}
        if rng.random() < 0.5:
            job |= {"payload": f"{n} é\x00" * rng.randrange(9)}
        if rng.random() < 0.2:
            job |= {"delay_seconds": rng.choice((0, 0.001, 1, 60, 3600))}
        return job

    def _finish_and_claim(self) -> dict[str, Any]:
        rng, client_id = self.rng, self._pick_client("all", "star", "with a token", "boss")
        finish_count = rng.choice((0, 0, 1, 7, 40, 60))
        count = rng.choice((0, 1, 3, 10, 50, 120))
        lease, kind = rng.choice((1, 1, 2, 60, 3600)), rng.choice((None, None, None, *KINDS[:3]))
        return {
            "client_id": client_id,
            "finishes": self._finishes(finish_count),
            "count": count,
            "kind": kind,
            "lease_seconds": lease,
        }

    def _finishes(self, count: int) -> list[dict[str, Any]]:
        rng, finishes = self.rng, []
        for n in range(count):
            fields: dict[str, Any] = {"outcome": rng.choice(("completed", "failed", "released", "released"))}
            if fields["outcome"] == "released":
                fields |= {"delay_seconds": rng.choice((0, 0, 0.001, 1, 100))}
            elif rng.random() < 0.5:
                fields |= {"result_ref": f"r{n}"}
            if fields["outcome"] != "completed":
                fields |= {"reason": rng.choice(("", "why"))}
            finishes.append({"n": rng.choice((n, n, n, rng.randrange(60))), "fields": fields})
        return finishes

    def _other(self) -> Action:
        rng = self.rng
        choice = rng.choice(("limit", "drain", "resume", "requeue", "cancel", "expire", "quota", "grants", "state"))
        if choice == "limit":
            return "operator", {
                "namespace": "ops",
                "method": "limit_kind",
                "args": (rng.choice(KINDS[:5]), rng.choice((0, 1, 5, 20, None, None))),
            }
        if choice in ("drain", "resume"):
            label = rng.choice((("project", rng.choice(PROJECTS)), ("principal", "few"), ("project", "p")))
            return "operator", {"namespace": "ops", "method": choice, "args": label}
        if choice == "quota":
            args = (rng.choice(("max_jobs", "payload_max", "max_bytes")), rng.choice((30, 300, None, None)))
            return "operator", {"namespace": "ops", "method": "change_setting", "args": args}
        if choice == "grants":
            client_id, method = rng.choice(tuple(PRINCIPALS)), rng.choice(("grant", "grant", "revoke"))
            return "operator", {"namespace": "registry", "method": method, "args": (client_id, rng.choice(("p", "q")))}
        if choice == "state":
            method = "disable_principal" if rng.random() < 0.4 else "enable_principal"
            return "operator", {
                "namespace": "registry",
                "method": method,
                "args": (rng.choice(("few", "boss", "star")),),
            }
        return ("expire", {}) if choice == "expire" else ("job", {"method": choice, "n": rng.randrange(90)})
