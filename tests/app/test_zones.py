"""A datetime keeps its `ZoneInfo`, in JSON that has only its offset."""

import json
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from typing import Annotated, Any, NamedTuple
from zoneinfo import ZoneInfo

import pytest
from pydantic import AfterValidator, AwareDatetime, BaseModel, ConfigDict, Field, RootModel

from shampoo_queue import App
from shampoo_queue.serialization import zones
from tests.app.helpers import describe, echo_of

pytestmark = pytest.mark.usefixtures("inline")

BERLIN = datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin"))
PARIS = BERLIN.astimezone(ZoneInfo("Europe/Paris"))  # the same text as BERLIN
FIXED = BERLIN.astimezone(timezone(timedelta(hours=1)))  # the same text again
TOKYO = datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Asia/Tokyo"))


class Meeting(BaseModel):
    model_config = ConfigDict(frozen=True)
    start: AwareDatetime = Field(alias="from")
    end: datetime | None = None


@dataclass(frozen=True, slots=True)
class Shift:
    start: datetime


class Span(NamedTuple):
    start: datetime
    end: datetime


MEETING = Meeting.model_validate({"from": BERLIN})


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (datetime, BERLIN),
        (datetime, BERLIN.replace(month=10, day=31, hour=2, fold=1)),  # the repeated hour
        (datetime, BERLIN.replace(month=10, day=31, hour=2)),
        (datetime, BERLIN.replace(day=28, hour=2)),  # the skipped hour
        (datetime, BERLIN.replace(year=1800)),  # an offset with seconds
        (time, BERLIN.timetz()),
        (list[datetime | None], [FIXED, PARIS, None, BERLIN, datetime(2027, 1, 1)]),
        (tuple[int, datetime], (1, BERLIN)),
        (deque[datetime], deque([BERLIN])),
        (set[datetime], {BERLIN, TOKYO, FIXED + timedelta(days=1)}),
        (frozenset[tuple[datetime, int]], frozenset({(BERLIN, 1), (TOKYO, 2)})),
        (dict[datetime, datetime], {BERLIN: TOKYO, TOKYO: FIXED}),
        (defaultdict[str, list[datetime]], defaultdict(list, a=[BERLIN], b=[PARIS])),
        (list[Meeting], [MEETING]),
        (Shift, Shift(BERLIN)),
        (Span, Span(BERLIN, PARIS)),
        (RootModel[list[datetime]], RootModel[list[datetime]]([BERLIN])),
        (Sequence[datetime], [BERLIN, TOKYO] * 2000),
    ],
    ids=lambda value: type(value).__name__,
)
def test_argument_and_result_keep_their_zones(app: App, annotation: Any, value: Any) -> None:
    received: list[Any] = []
    before = describe(value)
    result = app.job(echo_of(annotation, received)).enqueue(value).result()
    assert describe(received[0]) == describe(result) == describe(value) == before


def test_other_readers_see_only_rfc_3339(app: App) -> None:
    handle = app.job(echo_of(datetime)).enqueue(BERLIN)
    assert app.handle(handle.job_id).result() == "2027-03-27T09:00:00+01:00"
    assert json.loads(app.client.job(handle.job_id, payload=True).payload or "") == {"value": BERLIN.isoformat()}


def test_zones_follow_the_names_of_arguments(app: App) -> None:
    def old(start: datetime, end: datetime) -> None: ...

    @app.job
    def new(added: datetime = FIXED, end: datetime = FIXED, start: datetime = FIXED) -> list[str]:
        return [str(each.tzinfo) for each in (added, end, start)]

    payload = App().job(old).build_job((BERLIN, PARIS), {})["payload"]
    job_id = app.client.enqueue(kind="new", payload=payload).job_id
    assert new.handle(job_id).result() == ["UTC+01:00", "Europe/Paris", "Europe/Berlin"]


def test_fixed_offset_adds_nothing_to_the_payload(app: App) -> None:
    assert app.job(echo_of(datetime)).build_job((FIXED,), {})["payload"] == '{"value":"2027-03-27T09:00:00+01:00"}'


@pytest.mark.parametrize("blanks", [" ", " " * 8, "\t" * 64, " \t" * 400])
def test_ordinary_white_space_is_ignored(app: App, blanks: str) -> None:
    job = app.job(echo_of(datetime))
    job_id = app.client.enqueue(kind=job.kind, payload='{"value":"2027-03-27T09:00:00+01:00"}' + blanks).job_id
    assert describe(job.handle(job_id).result()) == describe(FIXED)


def test_stored_zone_is_read(app: App) -> None:
    blanks = (
        ".TTTT...T..TTT..T.T.T.TT.T.T.TT.T...T.T.T...TTT..T.T...T..T.T.T..T..T.TTTT..TT....T.T..T.T..TT.T"
        "T...TT.T.T.T...TT...T.T..T.T.T.TT.TT..T.T...T.T..T.T.TT..TTT..T...T.TT.T..T.TT.TTT..T.T...T.TTTT"
        ".T..T...TT.T.T.T.TTT.TTT.T..T.T...T.TT.TTT..T.T.TT..T..TTT..TT...T.T..TTTT.T..T..T..T..T.T..T.TT"
        "TT..TT....T.T..T.T..TTT.T...TT.TT.T.TT.T.....T.T.............T....TTTTTT....TT.T.TTT.TT."
    ).translate(str.maketrans(".T", " \t"))
    job = app.job(echo_of(datetime))
    job_id = app.client.enqueue(kind=job.kind, payload='{"value":"2027-03-27T09:00:00+01:00"}' + blanks).job_id
    assert describe(job.handle(job_id).result()) == describe(BERLIN)


def test_zone_from_a_validator_stays(app: App) -> None:
    received: list[Any] = []
    in_utc = Annotated[datetime, AfterValidator(lambda value: value.astimezone(UTC))]
    app.job(echo_of(in_utc, received)).enqueue(BERLIN).result()
    assert received[0].tzinfo is UTC


def test_instant_counts_if_the_sender_has_other_rules_for_the_zone(app: App) -> None:
    job = app.job(echo_of(datetime))
    payload = job.build_job((BERLIN,), {})["payload"].replace("+01:00", "+03:00")
    result = job.handle(app.client.enqueue(kind=job.kind, payload=payload).job_id).result()
    assert describe(result) == describe(BERLIN.replace(hour=7))


def test_job_with_an_unknown_zone_waits_for_another_worker(
    app: App, inline: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = app.job(echo_of(datetime)).enqueue(BERLIN)
    monkeypatch.setattr(zones, "ZoneInfo", lambda name: ZoneInfo("Nowhere/Atlantis"))
    inline.drain(0)
    assert (handle.info().attempts, "update tzdata" in handle.info().errors[-1].message) == (0, True)
