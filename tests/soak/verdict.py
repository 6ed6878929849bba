"""Judge one round, its journals against its history, in a process of its own, whose memory goes with it."""

from __future__ import annotations

import gc
import json
import marshal
import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from shampoo_queue.client import Shampoo
from shampoo_queue.storage.commands import Command, Operation
from shampoo_queue.storage.keys import build_key
from tests.soak.invariants import Claimable, broken, untold
from tests.soak.journal import Made, read
from tests.soak.judge import ACCEPTED, UNKNOWN, Call, Unexplained, job, lane, unexplained
from tests.soak.parts import Event
from tests.soak.reading import History, Roles, events_of, history_of

PAGE = 5_000
MOST_TOLD = 20


@dataclass(slots=True)
class Judged:
    """What became of a round. Each of a batch counts by itself among `calls`."""

    calls: int = 0
    singles: int = 0  # of these, those that were made by themselves
    events: int = 0
    histories: int = 0
    lanes: int = 0  # of these
    searched: int = 0  # histories in which calls overlap
    overlapping: int = 0
    refusals: int = 0
    unknown: int = 0  # calls without an answer; where no event tells of one, it did not take place
    found_nothing: int = 0
    found: int = 0
    violations: list[dict[str, Any]] = field(default_factory=list)


def judge(history: History) -> Judged:
    """Judge every job and lane, and the claims that found nothing."""
    judged = Judged(calls=history.not_taken, singles=history.singles, unknown=history.not_taken)
    judged.found_nothing = len(history.found_nothing)
    found: list[tuple[int, dict[str, Any]]] = []
    for family in ("job", "lane"):
        of_family, told_of = history.calls[family], history.events[family]
        for entity_id in of_family.keys() | told_of.keys():
            calls, events = of_family.get(entity_id, []), told_of.get(entity_id, [])
            _count(judged, calls, events)
            if violation := _violation(family, events, calls):
                found.append((len(calls), {family: entity_id, **violation}))
    judged.lanes = len(history.calls["lane"])
    claimable = Claimable(history)
    for began, ended, kind in history.found_nothing:
        if claimable.throughout(began, ended, kind):
            says = f"a claim of {kind or 'any kind'} found nothing, and a job was claimable all the while"
            found.append((1, {"says": [says], "began": began, "ended": ended}))
    found.sort(key=lambda one: one[0])
    judged.violations, judged.found = [violation for _, violation in found[:MOST_TOLD]], len(found)
    return judged


def _count(judged: Judged, calls: list[Call], events: list[Event]) -> None:
    overlaps = overlapping(calls)
    judged.histories += 1
    judged.calls += len(calls)
    judged.events += len(events)
    judged.overlapping += overlaps
    judged.searched += overlaps > 0
    judged.unknown += sum(call.said is UNKNOWN for call in calls)
    judged.refusals += sum(isinstance(call.said, str) and call.said != ACCEPTED for call in calls)


def overlapping(calls: list[Call]) -> int:
    """Count the calls that were on their way at the same time as another one of the same job or lane."""
    ordered = sorted(calls, key=lambda call: call.began)
    latest, count = 0.0, 0
    for call, following in zip(ordered, [*ordered[1:], None], strict=False):
        count += call.began < latest or (following is not None and following.began < call.ended)
        latest = max(latest, call.ended)
    return count


def _violation(family: str, events: list[Event], calls: list[Call]) -> dict[str, Any]:
    """Say what is wrong with the history of one job or lane, and give it; nothing when it is sound."""
    says = list(untold(events, calls))
    if family == "job":
        says += broken(events, calls)
        if events and events[-1].name not in ("job.completed", "job.failed"):
            says.append("it was left without an outcome")
        stuck = unexplained(calls, job)
    else:
        stuck = unexplained(calls, lane)
    if stuck:
        says.append("no order of the calls explains the answers")
    return {"says": says, **(_told(stuck) if stuck else {})} if says else {}


def _told(stuck: Unexplained) -> dict[str, Any]:
    """Tell a history without an order: its moves as far as they can be put into one, and what stops there."""
    return {
        "ordered": [call._asdict() for call in stuck.ordered],
        "stands": stuck.stands and stuck.stands._asdict(),
        "stuck": [{**call._asdict(), "why": why} for call, why in stuck.stuck],
    }


# A round --------------------------------------------------------------------------------------------------------


def recorded(folder: Path, url: str, profile: str, after: int) -> tuple[list[Made], list[Any]]:
    """Read the journals in a folder, and the feed of a profile since an event."""
    with Shampoo.connect(url, profile=profile) as shampoo:
        feed = shampoo.execute(_feed(profile, after))
    return [one for path in sorted(folder.glob("*.journal")) for one in read(path)], feed


def _feed(profile: str, after: int) -> Operation[list[Any]]:
    """Read the feed as it is stored."""
    found: list[Any] = []
    while True:
        last = found[-1][0].decode() if found else f"{after}-0"
        page = yield Command(("XRANGE", build_key(profile, "history"), f"({last}", "+", "COUNT", str(PAGE)))
        found += page
        if len(page) < PAGE:
            return found


def main() -> None:
    """Judge the round that the argument describes, and print what was found."""
    order = json.loads(sys.argv[1])
    roles = Roles(frozenset(order["conductors"]), frozenset(order["strangers"]), "operator")
    made, feed = recorded(Path(order["folder"]), order["url"], order["profile"], order["after"])
    print("read", flush=True)
    judged = judge(history_of(made, events_of(feed), roles))
    if judged.found:
        with open(Path(order["folder"]) / "feed", "wb") as file:  # it will be pruned, and may be wanted
            marshal.dump(feed, file)
    json.dump(asdict(judged), sys.stdout, default=str)


if __name__ == "__main__":
    gc.disable()  # nothing here is ever let go of
    main()
