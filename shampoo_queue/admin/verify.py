"""Hold what is stored against what history tells: walk the feed, page by page, in constant memory.

Each event is held against the one before it in the feed, and against what history told of its entity by then. At an
entity's last event, what all its events lead to is compared with its hash. Both are looked at in one run of a script,
so that a queue at work is not misjudged: whatever has moved on is met further on, or by the next walk.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, TypeVar

from shampoo_queue.admin.reckoning import (
    AT_ONCE,
    CODES,
    Difference,
    Key,
    Page,
    Walk,
    has_ended,
    parse_checkpoint,
)
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.arguments import creation_digest
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.replay import (
    FAMILIES,
    LANE_LINKS,
    MAX_RUN_EVENTS,
    Fields,
    bound_error,
    head_at,
    read_entry,
    replayed_fields,
)
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_int, decode_text
from shampoo_queue.storage.commands import Command, Operation, RedisRequest, ScriptCall

__all__ = ["CODES", "Difference", "Verified", "VerifyOperations"]

_LOOKS = 125  # entities looked at in one run of a script
_TRIES = 5  # at reading two counts that agree, while others write
_PAYLOADS = 16  # payloads read together, at most 1 MiB each

_BESIDE = {"job": ("kind", "lane_id"), "lane": LANE_LINKS}
# What a look asks for; nothing asks for the whole hash, where the number of fields varies.
_ASKED = {
    family: () if family in ("principal", "quorum") else (*replayed_fields(family), *_BESIDE.get(family, ()))
    for family in FAMILIES
}

_OWN = ("profile", "history", "carried", "checkpoint")  # the keys that a walk reads beside the entities' hashes

T = TypeVar("T")
Named = tuple[str, str]  # an entity's id, and the number of an event


@dataclass(frozen=True, slots=True)
class Verified:
    """One page of a walk: what was found in it, and how far the walk has come.

    ``cursor`` goes on from here, and is None at the end; it is a plain dict that may be kept as JSON. ``done`` and
    ``total`` count events. So far, ``entities`` were compared, ``found`` differences found, and ``unlinked`` events
    met that have no link, as versions before 0.4.0 wrote them. ``number`` and ``link`` are the last event walked and
    the head of the chain there.
    """

    differences: tuple[Difference, ...]
    cursor: dict[str, Any] | None
    done: int
    total: int
    entities: int
    found: int
    unlinked: int
    number: int
    link: str
    _known: dict[Key, Fields] = field(repr=False, compare=False)


class VerifyOperations:
    """Hold the stored states against the history."""

    def __init__(self, operator: Operator, profile: str) -> None:
        self._operator = operator
        self._profile = profile

    def history_head(self) -> Operation[tuple[int, str]]:
        """Give the newest event's number and the head there, to be kept outside, and expected by `verify_page` one day.

        The head is the event's link, or the digest of the run that it ends. It is empty when there is no event, or when
        a version before 0.4.0 wrote it. Raises `Unavailable`.
        """
        newest = yield Command(("XREVRANGE", self._key("history"), "+", "-", "COUNT", str(MAX_RUN_EVENTS)))
        if not newest:
            return 0, ""
        return int(read_entry(newest[0])["number"]), head_at(newest) or ""

    def verify_page(
        self,
        after: Verified | dict[str, Any] | None = None,
        *,
        events: int = 20_000,
        payloads: bool = False,
        expect: tuple[int, str] | None = None,
    ) -> Operation[Verified]:
        """Walk about so many ``events``, a run to its end: the first ones, or those behind another page.

        Go on with the page before, or with its ``cursor``, until a page has none. ``payloads`` also holds each job's
        kind, lane and payload against the digest of its creation; that reads every payload. ``expect`` is the number
        of an event and the head that was kept of it. Both count when a walk begins. Raises `InvalidArgument` or
        `Unavailable`.
        """
        cursor, known = (after.cursor, after._known) if isinstance(after, Verified) else (after, {})
        if isinstance(events, bool) or not isinstance(events, int):
            raise InvalidArgument("events must be a whole number")
        if cursor is not None:
            page = Page(_restored(cursor), known)
        else:
            page = yield from self._first(payloads, *_expected(expect))
        walk = page.walk
        if walk.phase == "feed":
            yield from self._feed(page, walk.after + max(1, events))
        elif walk.phase == "carried":
            yield from self._carried(page, max(1, events))
        page.close()
        done, total = walk.after - walk.start, walk.until - walk.start
        so_far = (done, total, walk.entities, walk.found, walk.unlinked, walk.after, walk.link or "")
        return Verified(tuple(page.found), None if walk.phase == "done" else asdict(walk), *so_far, page.known)

    # The feed ----------------------------------------------------------------------------------------------------

    def _key(self, name: str, *parts: str) -> str:
        return keys.build_key(self._profile, name, *parts)

    def _first(self, payloads: bool, expect_number: int, expect_link: str) -> Operation[Page]:
        """Begin a walk; where one of the keys that it needs is of another type, it ends with that."""
        walk = Walk(0, 0, "0-0", "", 0, None, "", payloads, expect_number, expect_link)
        page = Page(walk, {})
        types: list[RedisRequest] = [Command(("TYPE", self._key(name))) for name in _OWN]
        for name, type_ in zip(_OWN, _checked((yield types)), strict=True):
            if decode_text(type_) not in ("none", keys.BY_NAME[name].type):
                page.tell(name, 0, "key", f"the key {name} is a {decode_text(type_)}")
                walk.phase = "done"
        if walk.phase == "feed":
            yield from self._begun(page)
            page.begun()
        return page

    def _begun(self, page: Page) -> Operation[None]:
        walk = page.walk
        newest = yield Command(("XREVRANGE", self._key("history"), "+", "-", "COUNT", "1"))
        asked = ("seq", "head", "checkpoint_link", "schema")
        *found, pruned, checkpoint = yield Command(("HMGET", self._key("profile"), *asked, "pruned", "checkpoint"))
        seq, head, link, walk.schema = (decode_text(value or b"") for value in found)
        last = decode_int(decode_text(newest[0][0]).partition("-")[0]) if newest else 0
        # The counter was read after the feed: on a sound queue it has the same number, or a later one.
        if decode_int(seq) >= last:
            walk.until, walk.head = decode_int(seq), head
        else:
            walk.until = last
        if not newest and not seq:
            yield from self._lost(page)
        if why := bound_error("pruned", pruned, walk.until):
            walk.believes = False
            page.tell("profile", walk.until, "bound", why)
        yield from self._trimmed(page, checkpoint, link)

    def _trimmed(self, page: Page, checkpoint: Any, link: str | None) -> Operation[None]:
        """Begin behind what was trimmed; where that is told wrongly, with the first event that stands."""
        walk, upto = page.walk, decode_int(decode_text(checkpoint or b""))
        # Read after the checkpoint: what was trimmed meanwhile stands no more, and an event that stands was not.
        stands = yield Command(("XRANGE", self._key("history"), "-", "+", "COUNT", "1"))
        oldest = decode_int(decode_text(stands[0][0]).partition("-")[0]) if stands else 0
        if why := bound_error("checkpoint", checkpoint, walk.until):
            page.tell("profile", walk.until, "bound", why)
        elif 0 < oldest <= upto:
            told = f"event {oldest} stands, and the profile says that events up to {upto} are trimmed"
            page.tell("history", oldest, "checkpoint", told)
        if why or 0 < oldest <= upto:
            upto, link = max(0, oldest - 1), None
        if upto:
            walk.start = upto
            page.jump(upto, link)
            walk.linked = yield from self._was_migrated()

    def _lost(self, page: Page) -> Operation[None]:
        """Look whether anything stands of a profile that has neither events nor a counter of them."""
        told = ("backlog", "carried", "checkpoint", "projects", "exhausted")
        if (yield Command(("EXISTS", *map(self._key, told)))):
            page.tell("history", 0, "missing_events", "all events are missing, and what they told of stands")

    def _was_migrated(self) -> Operation[bool]:
        """Tell whether among the trimmed events was the one from which on all have a link."""
        kept = yield Command(("HGET", self._key("checkpoint"), f"profile:{self._profile}"))
        return "schema" in (parse_checkpoint(kept) or {})

    def _feed(self, page: Page, last: int) -> Operation[None]:
        """Walk the feed as far as an event; behind the newest one, judge what only the whole tells."""
        walk, entries = page.walk, None
        while walk.after < walk.until:
            if entries is None:
                entries = yield self._ahead(page, last)
            if walk.after >= last and not (entries := page.rest_of_run(entries)):
                break
            entries = yield from self._stretch(page, entries, last)
        if walk.after >= walk.until:
            page.walked()
            yield from self._gone(page)
            walk.phase = "carried"

    def _ahead(self, page: Page, last: int) -> Command:
        """Ask for the next stretch of the feed, as far as this page goes; at its end for what may be left of a run."""
        left = last - page.walk.after
        page.asked = min(AT_ONCE, left) if left > 0 else MAX_RUN_EVENTS
        return self._range(page.walk.entry, page.walk.until, page.asked)

    def _range(self, entry: str, until: int, most: int) -> Command:
        return Command(("XRANGE", self._key("history"), f"({entry}", str(until), "COUNT", str(most)))

    def _stretch(self, page: Page, entries: list[Any], last: int) -> Operation[list[Any]]:
        """Walk one stretch of the feed; give the one behind it, which is read in the same round trip."""
        if not _in_row(entries, page):
            yield from self._pass_trimmed(page)
        events = page.read(entries)
        asked = page.unknown(events)
        looks = _looks_for(events)
        chains = list(_parts(list(asked.values()), _LOOKS))
        sent: list[RedisRequest] = [
            self._ahead(page, last),
            *map(self._chains, chains),
            *(self._looks(family, part) for family, part in looks),
        ]
        following, *replies = _checked((yield sent))
        yield from self._learn(page, list(asked.values()), [row for reply in replies[: len(chains)] for row in reply])
        newest = page.fold(events)
        for (family, part), reply in zip(looks, replies[len(chains) :], strict=True):
            ended = {at for entity_id, at in part if has_ended(newest[family, entity_id])}
            yield from self._compare(page, family, part, ended, reply)
        for key, missing in page.broken():
            yield from self._broken_off(page, key, missing, newest[key]["number"])
        page.forget()
        behind: list[Any] = following
        return behind

    def _broken_off(self, page: Page, key: Key, missing: str, at: str) -> Operation[None]:
        """Name an entity whose history is broken off, unless what was kept of it went with a job that was pruned."""
        _, trimmed, ((stands, *_),) = yield self._looks(key[0], [(key[1], at)])
        if (
            key[0] == "job"
            and decode_text(stands) == "missing"
            and 0 < decode_int(missing) <= decode_int(decode_text(trimmed))
        ):
            return
        page.tell(key, int(at), "broken_chain", f"event {missing}, which stood before one of its events, is not there")

    def _pass_trimmed(self, page: Page) -> Operation[None]:
        """Go past what was trimmed while the walk went on."""
        walk = page.walk
        found = yield Command(("HMGET", self._key("profile"), "checkpoint", "checkpoint_link"))
        checkpoint, link = (decode_text(value or b"") for value in found)
        if decode_int(checkpoint) > walk.after:
            page.jump(decode_int(checkpoint), link)
            walk.linked = walk.linked or (yield from self._was_migrated())
            page.known.clear()  # what is known is older than what was passed

    def _chains(self, part: Sequence[tuple[Key, str]]) -> ScriptCall:
        return self._read("verify_chain", *(word for key, prev in part for word in (*key, prev)))

    def _looks(self, family: str, part: Sequence[Named]) -> ScriptCall:
        return self._read("verify_look", family, " ".join(_ASKED[family]), *(word for pair in part for word in pair))

    def _read(self, script: str, *arguments: str) -> ScriptCall:
        return ScriptCall(script, (self._operator.operator, "", "", "", "", "", *arguments))

    def _learn(self, page: Page, asked: list[tuple[Key, str]], rows: list[Any]) -> Operation[None]:
        """Learn what history told of entities before; a chain is walked back as far as it goes."""
        todo: list[tuple[Key, list[Any]]] = [(key, []) for key, _ in asked]
        while todo:
            further: list[tuple[Key, list[Any]]] = []
            ahead: list[tuple[Key, str]] = []
            for (key, chain), (events, following, gone, kept) in zip(todo, rows, strict=True):
                chain += events
                if decode_text(following) and not decode_text(gone):
                    further.append((key, chain))
                    ahead.append((key, decode_text(following)))
                else:
                    page.learn(key, chain, decode_text(following), kept)
            todo, rows = further, []
            for part in _parts(ahead, _LOOKS):
                rows += yield self._chains(part)

    # The hashes --------------------------------------------------------------------------------------------------

    def _compare(self, page: Page, family: str, part: Sequence[Named], ended: set[str], reply: Any) -> Operation[None]:
        """Compare hashes of one family with what history told by the events named."""
        pruned, _, rows = reply
        pruned_to = self._pruned(page.walk, pruned)
        jobs: list[tuple[str, int, tuple[str, str], str]] = []
        for (entity_id, at), row in zip(part, rows, strict=True):
            word = decode_text(row[0])
            if word == "here":
                stored = _hash(family, row[1])
                facts = page.compare((family, entity_id), int(at), stored)
                if page.walk.believes and family == "job" and at in ended and int(at) <= pruned_to:
                    told = f"it ended with event {at}, and the profile says that such jobs are gone up to {pruned_to}"
                    page.tell((family, entity_id), int(at), "below_pruned", told)
                if facts and page.walk.payloads and family == "job":
                    what = (stored.get("kind", ""), stored.get("lane_id", ""))
                    jobs.append((entity_id, int(at), what, facts.get("digest", "")))
            elif word != "later":
                said = decode_text(row[1]) if len(row) > 1 else ""
                page.amiss((family, entity_id), int(at), word, said, at in ended, pruned_to)
        for few in _parts(jobs, _PAYLOADS):
            yield from self._payloads(page, few)

    def _pruned(self, walk: Walk, stored: Any) -> int:
        """Give the number up to which jobs that ended may be gone: any, when that cannot be believed."""
        return decode_int(decode_text(stored)) if walk.believes else walk.until

    def _payloads(self, page: Page, jobs: Sequence[tuple[str, int, tuple[str, str], str]]) -> Operation[None]:
        # MGET gives nothing where a key is of another type, and goes on.
        found = yield Command(("MGET", *(self._key("payload", job_id) for job_id, *_ in jobs)))
        for (job_id, at, (kind, lane_id), digest), payload in zip(jobs, found, strict=True):
            if creation_digest(job_id, kind, lane_id, decode_text(payload or b"")) == digest:
                continue
            if (yield Command(("EXISTS", self._key("job", job_id)))):  # it was not pruned meanwhile
                type_ = decode_text((yield Command(("TYPE", self._key("payload", job_id)))))
                sound = type_ in ("none", keys.BY_NAME["payload"].type)
                told = "its kind, lane or payload is not that of its creation"
                page.tell(("job", job_id), at, "digest", told if sound else f"its payload is a {type_}, and no text")

    def _gone(self, page: Page) -> Operation[None]:
        """Name the entities that have no hash, though no event after the last one met says why."""
        for few in _parts(page.gone(), _LOOKS):
            ranges: list[RedisRequest] = [self._range(f"{at - 1}-0", at, 1) for at in few]
            events = [read_entry(entries[0]) for entries in _checked((yield ranges)) if entries]
            for family, part in _looks_for(events):
                pruned, _, rows = yield self._looks(family, part)
                ended = {event["number"] for event in events if has_ended(event)}
                for (entity_id, at), row in zip(part, rows, strict=True):
                    pruned_to = self._pruned(page.walk, pruned)
                    # What went on and was pruned, both after the walk began, is none of this walk's.
                    excused = pruned_to > page.walk.until or (at in ended and int(at) <= pruned_to)
                    if decode_text(row[0]) == "missing" and not excused:
                        page.tell((family, entity_id), int(at), "missing", "it is gone, and history does not say why")
        page.judged()

    # What stands before the checkpoint -----------------------------------------------------------------------------

    def _carried(self, page: Page, most: int) -> Operation[None]:
        """Compare the entities whose last event was trimmed before it was walked with what is kept of them."""
        walk = page.walk
        for _ in range(0, most, _LOOKS):
            window = (f"({walk.carried}", "+inf", "BYSCORE", "LIMIT", "0", str(_LOOKS), "WITHSCORES")
            found = _scored((yield Command(("ZRANGE", self._key("carried"), *window))))
            if not found:
                yield from self._count_kept(page)
                walk.phase = "done"
                return
            walk.carried = found[-1][1]
            # The last event of the others was walked when it was still in the feed.
            members = [(member, at) for member, at in found if any(first <= at <= to for first, to in walk.jumps)]
            if members:
                yield from self._kept(page, members)

    def _kept(self, page: Page, members: list[tuple[str, int]]) -> Operation[None]:
        told = yield Command(("HMGET", self._key("checkpoint"), *(member for member, _ in members)))
        looks: dict[str, list[Named]] = {}
        ended: set[str] = set()
        for (member, at), kept in zip(members, told, strict=True):
            family, _, entity_id = member.partition(":")
            facts = parse_checkpoint(kept)
            if facts and facts["last_event"] == str(at) and family in FAMILIES:
                page.known[family, entity_id] = facts
                looks.setdefault(family, []).append((entity_id, str(at)))
                ended |= {str(at)} if facts.get("state") in ("completed", "failed") else set()
            elif (yield from self._is_carried(member, at)):
                page.tell(member.replace(":", " ", 1), at, "checkpoint", "what is kept of its events cannot be read")
        for family, part in looks.items():
            reply = yield self._looks(family, part)
            yield from self._compare(page, family, part, ended, reply)
        gone = set(page.gone())
        for member, at in members:
            if at in gone and (yield from self._is_carried(member, at)):
                page.tell(member.replace(":", " ", 1), at, "missing", "it is gone, and history does not say why")
        page.judged()
        page.forget()

    def _count_kept(self, page: Page) -> Operation[None]:
        """Hold the number of entities with trimmed events against the number of those of which something is kept."""
        for _ in range(_TRIES):
            counts: list[RedisRequest] = [
                Command(("ZCARD", self._key("carried"))),
                Command(("HLEN", self._key("checkpoint"))),
            ]
            carried, kept = _checked((yield counts))
            if carried == kept:
                return
        sentence = f"{kept} entities have something kept of trimmed events, and {carried} stand in their order"
        page.tell("history", page.walk.start, "checkpoint", sentence)

    def _is_carried(self, member: str, at: int) -> Operation[bool]:
        """Tell whether an entity was neither pruned nor carried on since it was read."""
        score = yield Command(("ZSCORE", self._key("carried"), member))
        return score is not None and int(float(score)) == at


def _expected(expect: Any) -> tuple[int, str]:
    if expect is None:
        return 0, ""
    if isinstance(expect, tuple) and len(expect) == 2 and isinstance(expect[0], int) and isinstance(expect[1], str):
        at, link = expect
        if at > 0 and link:
            return at, link
    raise InvalidArgument("expect must be the number of an event and its link")


def _restored(cursor: Any) -> Walk:
    try:
        walk = Walk(**cursor)
    except TypeError:
        raise InvalidArgument("this is no cursor of a walk") from None
    if not isinstance(walk.after, int) or not isinstance(walk.until, int) or walk.phase not in ("feed", "carried"):
        raise InvalidArgument("this is no cursor of a walk")
    return walk


def _in_row(entries: list[Any], page: Page) -> bool:
    """Tell whether entries are the events behind those walked, one by one."""
    after, until = page.walk.after, page.walk.until
    if not entries:
        return after >= until
    first, last = (decode_int(decode_text(entry[0]).partition("-")[0]) for entry in (entries[0], entries[-1]))
    ends = len(entries) == page.asked or last == until
    return ends and first == after + 1 and last - after == len(entries)


def _looks_for(events: Iterable[Mapping[str, str]]) -> list[tuple[str, Sequence[Named]]]:
    """Give the entities of some events by family, each with the last of its events among them."""
    named: dict[str, dict[str, str]] = {}
    for event in events:
        named.setdefault(event["event"].partition(".")[0], {})[event["entity_id"]] = event["number"]
    return [(family, part) for family, found in named.items() for part in _parts(list(found.items()), _LOOKS)]


def _parts(values: Sequence[T], most: int) -> Iterator[Sequence[T]]:
    return (values[n : n + most] for n in range(0, len(values), most))


def _checked(replies: list[Any]) -> list[Any]:
    """Raise the first refusal among the replies of moves that travelled together."""
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return replies


def _hash(family: str, values: Any) -> dict[str, str]:
    names: Iterable[str] = _ASKED[family]
    if not names:
        names, values = map(decode_text, values[::2]), values[1::2]
    return {name: decode_text(value) for name, value in zip(names, values, strict=True) if value is not None}


def _scored(reply: list[Any]) -> list[tuple[str, int]]:
    """Read members and their scores: a flat list, or pairs where the connection speaks RESP3."""
    flat = reply if not reply or not isinstance(reply[0], list | tuple) else [part for pair in reply for part in pair]
    return [(decode_text(member), int(float(score))) for member, score in zip(flat[::2], flat[1::2], strict=True)]
