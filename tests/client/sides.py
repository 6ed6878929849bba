"""Two profiles that are told the same actions, one job by job and the other in batches, and such actions at random."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from shampoo_queue import Client, ToolError
from shampoo_queue.contract import JobClaimResult
from shampoo_queue.contract.errors import ShampooError, Unauthenticated
from shampoo_queue.operations.batches import MAX_JOBS_PER_SCRIPT, JobOutcome
from shampoo_queue.storage.keys import prefix
from tests.server.auth.cast import client as with_token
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
# The families of keys that a job's moves write, but for what is remembered of calls and who waits.
WRITTEN = {"job", "payload", "jobs_of", "ready", "kinds", "projects", "projects_of", "turns", "running", "exhausted"}
WRITTEN |= {"damaged", "backlog", "profile"}

Action = tuple[str, Any]

_DRAWN = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\b[0-9A-Za-z]{12}\b")


class Side:
    """One profile, and how it is told the actions."""

    def __init__(self, queue: Queue) -> None:
        self.queue, self.clock = queue, queue.stop_clock()
        self.jobs: dict[str, int] = {}  # job_id to its number
        self.claims: list[JobClaimResult] = []
        for name, (conductor, grants) in PRINCIPALS.items():
            queue.shampoo.registry.add_principal(name, conductor=conductor, grants=grants)
        queue.shampoo.registry.add_principal("idle")
        token = queue.shampoo.registry.issue_token("with a token")
        self.clients = {name: queue.shampoo.client(name, holder="h") for name in PRINCIPALS}
        self.clients["with a token"] = with_token(queue, token)
        quorum_id = queue.shampoo.registry.open_quorum("p")
        self.lane = self.clients["boss"].lane_create(quorum_id=quorum_id).lane_id
        self.drawn = {token.token_id: "token", quorum_id: "quorum", self.lane: "lane"}

    # How a side is told what may go in a batch

    def create(self, client: Client, jobs: list[dict[str, Any]]) -> list[Any]:
        raise NotImplementedError

    def turn(self, client: Client, endings: list[JobOutcome], count: int, **wanted: Any) -> list[Any]:
        """Let go of claims, then claim up to ``count`` jobs; give the answers to the first, and the claims."""
        raise NotImplementedError

    # The actions

    def act(self, action: Action) -> Any:
        """Make one action; give what was answered, without drawn ids."""
        name, facts = action
        said = getattr(self, f"_{name}")(**facts)
        return [self.shown(each) for each in said] if isinstance(said, list) else said

    def _create(self, who: str, jobs: list[dict[str, Any]]) -> list[Any]:
        given = [{**job, "lane_id": self.lane} if job.get("lane_id") == "of p" else job for job in jobs]
        answers = self.create(self.clients[who], given)
        for each in answers:
            if not isinstance(each, ToolError):
                self.drawn[each.job_id] = f"job {len(self.jobs)}"
                self.jobs[each.job_id] = len(self.jobs)
        return answers

    def _turn(self, who: str, ends: list[dict[str, Any]], count: int, **wanted: Any) -> list[Any]:
        endings = [
            JobOutcome(self.claims[-1 - end["n"] % len(self.claims)], **end["how"]) for end in ends if self.claims
        ]
        answers = self.turn(self.clients[who], endings, count, **wanted)
        self.claims += [each for each in answers if isinstance(each, JobClaimResult)]
        return answers

    def _advance(self, by: int) -> None:
        self.clock.set(self.clock.now + by)

    def _operator(self, of: str, move: str, given: tuple[Any, ...]) -> Any:
        return self._shown_of(getattr(getattr(self.queue.shampoo, of), move), *given)

    def _job(self, move: str, n: int) -> Any:
        job_id = list(self.jobs)[-1 - n % len(self.jobs)] if self.jobs else "none"
        act = getattr(self.queue.shampoo.ops, move)
        return self._shown_of(act, job_id, *(("why",) if move == "cancel" else ()))

    @staticmethod
    def _shown_of(act: Callable[..., Any], *given: Any) -> Any:
        try:
            return act(*given)
        except ShampooError as error:
            return type(error).__name__

    def _expire(self) -> Any:
        found = self.queue.shampoo.ops.expire()
        return found.expired, found.exhausted, found.reindexed

    def enlist(self) -> None:
        """Let idle callers wait, those for whom nothing is there."""
        for waiter, who, kinds in WAITERS:
            with suppress(Unauthenticated):
                self.queue.run_script("job_wait", who, "h", "", "", "", "", waiter, "60000", *kinds)

    def woken(self) -> dict[str, int]:
        """Give how often each was woken, and let them go."""
        signs = {waiter: int(self.queue.command("LLEN", self.queue.key("wake", waiter))) for waiter, _, _ in WAITERS}
        for waiter, _, _ in WAITERS:
            self.queue.run_script("job_wait", "idle", "h", "", "", "", "", waiter, "0")
            self.queue.command("DEL", self.queue.key("wake", waiter))
        return signs

    def shown(self, answer: Any) -> Any:
        if isinstance(answer, ToolError):
            return answer.code
        facts = answer.model_dump() | {"fence": answer.meta.fence, "damaged": len(answer.meta.damaged)}
        return facts | {"job_id": self.jobs.get(answer.job_id, "none")}

    def stored(self) -> dict[str, Any]:
        """Give what the moves have written, without what is drawn at random."""
        found: dict[str, Any] = {}
        start = prefix(self.queue.profile)
        for key, (kind, content) in self.queue.contents().items():
            family, _, rest = key.removeprefix(start).partition(":")
            if family == "history":
                found |= {f"event {number}": self._event(fields) for number, fields in content}
            elif family in WRITTEN:
                plain = json.loads(self._named(json.dumps([rest, content])))
                found[f"{family}:{plain[0]}"] = sorted(plain[1]) if kind == "zset" else plain[1]
        for name in ("head", "history_bytes"):
            del found["profile:"][name]
        return found

    def _event(self, fields: list[str]) -> dict[str, str]:
        event = dict(zip(fields[::2], map(self._named, fields[1::2]), strict=True))
        event["entity_id"] = event["entity_id"].replace(self.queue.profile, "profile")
        return {name: told for name, told in event.items() if name not in ("request_id", "digest", "link")}

    def _named(self, text: str) -> str:
        return _DRAWN.sub(lambda found: self.drawn.get(found[0], found[0]), text)


class Singles(Side):
    """One move after another."""

    def create(self, client: Client, jobs: list[dict[str, Any]]) -> list[Any]:
        return [self._try(client.job_create, **job) for job in jobs]

    def turn(self, client: Client, endings: list[JobOutcome], count: int, **wanted: Any) -> list[Any]:
        answers = [self._end(client, ending) for ending in endings]
        for _ in range(count):
            claim = self._try(client.job_claim, **wanted)
            if isinstance(claim, ToolError) and answers:
                break
            if not claim:
                break
            answers.append(claim)
            if isinstance(claim, ToolError):
                break
        return answers

    def _end(self, client: Client, ending: JobOutcome) -> Any:
        claim, outcome = ending.claim, ending.outcome
        if outcome == "released":
            return self._try(client.release, claim, delay_seconds=ending.delay_seconds, reason=ending.reason)
        if outcome == "failed":
            return self._try(client.fail, claim, reason=ending.reason, result_ref=ending.result_ref)
        return self._try(client.complete, claim, result_ref=ending.result_ref)

    @staticmethod
    def _try(act: Callable[..., Any], *given: Any, **named: Any) -> Any:
        try:
            return act(*given, **named)
        except ToolError as error:
            return error


class Batches(Side):
    """Many moves in one script; a turn that leaves work behind is followed by a batch of claims."""

    def create(self, client: Client, jobs: list[dict[str, Any]]) -> list[Any]:
        return list(client.create_many(jobs))

    def turn(self, client: Client, endings: list[JobOutcome], count: int, **wanted: Any) -> list[Any]:
        answers: list[Any] = []
        try:
            if count > MAX_JOBS_PER_SCRIPT:
                answers += client.finish_many(endings)
                return [*answers, *client.claim_many(count, **wanted)]
            answers, claims = client.finish_and_claim(endings, count, **wanted)
            if claims and claims[-1].meta.more:
                claims += client.claim_many(count - len(claims), **wanted)
        except ToolError as error:
            return answers or [error]
        return [*answers, *claims]


class Script:
    """Actions drawn at random, the same for the same number."""

    def __init__(self, number: int) -> None:
        self.dice = random.Random(number)

    def action(self) -> Action:
        """Draw one action: mostly what may go in a batch."""
        dice = self.dice
        draw = dice.choices(("create", "turn", "advance", "other"), (3, 5, 2, 2))[0]
        if draw == "create":
            return draw, {"who": self._who("boss", "boss", "with a token"), "jobs": self._jobs()}
        if draw == "turn":
            return draw, self._turn()
        if draw == "advance":
            return draw, {"by": dice.choice((1, 1, 7, 400, 1000, 5000, 61_000))}
        return self._other()

    def _who(self, *often: str) -> str:
        return self.dice.choice((*often, *often, *PRINCIPALS))

    def _jobs(self) -> list[dict[str, Any]]:
        """Draw jobs of few projects, or of many of which two have the most."""
        dice = self.dice
        projects = dice.sample(PROJECTS, dice.choice((1, 2, 9, 18)))
        weights = [dice.choice((1, 1, 1, 1, 40)) for _ in projects]
        kinds = dice.choice((KINDS[:2], KINDS))
        count = dice.choice((0, 1, 3, 20, 140))
        return [self._job(n, project, kinds) for n, project in enumerate(dice.choices(projects, weights, k=count))]

    def _job(self, n: int, project: str, kinds: tuple[str, ...]) -> dict[str, Any]:
        dice = self.dice
        job: dict[str, Any] = {"kind": dice.choice(kinds), "project": project}
        odd = dice.random()
        if odd < 0.04:
            job |= dice.choice(({"project": "gone"}, {"kind": ""}, {"lane_id": "none"}, {"lane_id": "of p"}))
        elif odd < 0.1:
            job |= {"project": "p", "lane_id": "of p"}
        if dice.random() < 0.5:
            job |= {"payload": f"{n} é\x00" * dice.randrange(9)}
        if dice.random() < 0.2:
            job |= {"delay_seconds": dice.choice((0, 0.001, 1, 60, 3600))}
        return job

    def _turn(self) -> dict[str, Any]:
        dice, who = self.dice, self._who("all", "star", "with a token", "boss")
        many = dice.choice((0, 0, 1, 7, 40, 60))
        count = dice.choice((0, 1, 3, 10, 50, 120))
        lease, kind = dice.choice((1, 1, 2, 60, 3600)), dice.choice((None, None, None, *KINDS[:3]))
        return {"who": who, "ends": self._ends(many), "count": count, "kind": kind, "lease_seconds": lease}

    def _ends(self, many: int) -> list[dict[str, Any]]:
        dice, ends = self.dice, []
        for n in range(many):
            how: dict[str, Any] = {"outcome": dice.choice(("completed", "failed", "released", "released"))}
            if how["outcome"] == "released":
                how |= {"delay_seconds": dice.choice((0, 0, 0.001, 1, 100))}
            elif dice.random() < 0.5:
                how |= {"result_ref": f"r{n}"}
            if how["outcome"] != "completed":
                how |= {"reason": dice.choice(("", "why"))}
            ends.append({"n": dice.choice((n, n, n, dice.randrange(60))), "how": how})
        return ends

    def _other(self) -> Action:
        dice = self.dice
        draw = dice.choice(("limit", "drain", "resume", "requeue", "cancel", "expire", "quota", "grants", "state"))
        if draw == "limit":
            return "operator", {
                "of": "ops",
                "move": "limit_kind",
                "given": (dice.choice(KINDS[:5]), dice.choice((0, 1, 5, 20, None, None))),
            }
        if draw in ("drain", "resume"):
            what = dice.choice((("project", dice.choice(PROJECTS)), ("principal", "few"), ("project", "p")))
            return "operator", {"of": "ops", "move": draw, "given": what}
        if draw == "quota":
            given = (dice.choice(("max_jobs", "payload_max", "max_bytes")), dice.choice((30, 300, None, None)))
            return "operator", {"of": "ops", "move": "change_setting", "given": given}
        if draw == "grants":
            who, move = dice.choice(tuple(PRINCIPALS)), dice.choice(("grant", "grant", "revoke"))
            return "operator", {"of": "registry", "move": move, "given": (who, dice.choice(("p", "q")))}
        if draw == "state":
            move = "disable_principal" if dice.random() < 0.4 else "enable_principal"
            return "operator", {"of": "registry", "move": move, "given": (dice.choice(("few", "boss", "star")),)}
        return ("expire", {}) if draw == "expire" else ("job", {"move": draw, "n": dice.randrange(90)})
