"""An argument or result arrives as it was sent, or is refused."""

import builtins
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from functools import cached_property
from math import inf, nan
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
from freezegun import freeze_time
from pydantic import (
    AfterValidator,
    AliasChoices,
    BaseModel,
    ConfigDict,
    Field,
    PrivateAttr,
    RootModel,
    SecretBytes,
    SecretStr,
    TypeAdapter,
    computed_field,
)
from pydantic.alias_generators import to_camel

from shampoo_queue import App, JobFailed
from shampoo_queue.contract.errors import InvalidArgument, ResultNotStored
from shampoo_queue.serialization.formats import Format
from tests.app.helpers import describe, echo_of

pytestmark = pytest.mark.usefixtures("inline")

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")
NOT_GIVEN: Any = object()


class Color(Enum):
    RED = "red"


class Level(IntEnum):
    LOW = 1


class Charge(BaseModel):
    cents: int


class Refund(BaseModel):
    cents: int


class Tip(Charge):
    note: str | None = None


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Update(BaseModel):
    name: str | None = None
    email: str | None = None
    tags: list[str] = Field(default_factory=list)
    retries: int = 3


class Event(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    at: datetime = Field(default_factory=datetime.now)
    update: Update = Field(default_factory=Update)


class LooseDefaults(BaseModel):
    model_config = ConfigDict(use_enum_values=True)
    id: UUID = Field(default_factory=uuid4)
    count: int = None  # type: ignore[assignment]
    weight: Decimal = 0  # type: ignore[assignment]
    color: Color = Color.RED
    key: SecretStr = SecretStr("default")


class Sentinel(BaseModel):
    name: str | None = NOT_GIVEN
    age: int | None = NOT_GIVEN


class Aliased(BaseModel):
    both: Event = Field(alias="Both")
    read: Event = Field(validation_alias="Read")
    written: int = Field(serialization_alias="Written")
    choice: int = Field(validation_alias=AliasChoices("a", "b"))


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel)
    first_event: Event
    page_size: int = 10


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")


class Derived(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True)
    day: date
    size: int = 2
    _cache: int = PrivateAttr(0)

    @computed_field  # type: ignore[prop-decorator]
    @cached_property
    def year(self) -> int:
        return self.day.year


class Hidden(BaseModel):
    token: str = Field(default="", exclude=True)


class HiddenDay(BaseModel):
    day: date = Field(default_factory=date.today, exclude=True)


class Box[T](BaseModel):
    item: T


class Tree(BaseModel):
    label: str = "leaf"
    children: list[Tree] = []


@dataclass
class Document:
    path: Path
    suffix: str = field(init=False, default="")
    parts: Any = field(init=False)

    def __post_init__(self) -> None:
        self.suffix = self.path.suffix
        self.parts = self.path.parts


@dataclass(frozen=True, slots=True)
class Ticket:
    event: Event
    id: UUID = field(init=False, default_factory=uuid4)


@pydantic.dataclasses.dataclass
class Envelope:
    first_event: Event = Field(alias="firstEvent")


@pydantic.dataclasses.dataclass(config=ConfigDict(alias_generator=to_camel))
class Parcel:
    last_event: Event
    inner: Parcel | None = None


@pydantic.dataclasses.dataclass
class Label:
    event: Event = Field(validation_alias=AliasChoices("a", "b"), serialization_alias="c")


class Point(NamedTuple):
    x: int
    event: Event | None = None


class Row(TypedDict):
    first: Event
    second: NotRequired[Update]


def changed[T](value: T, change: Any) -> T:
    change(value)
    return value


ARRIVING: list[tuple[Any, Any]] = [
    (dict, {"pages": [1, 2.0, True, None]}),
    (dict[str, list[str]], {"__unset__": ["a"]}),
    (dict[int, Event], {7: Event(), 1: Event(id=uuid4())}),
    (tuple[bytes, ...], (b"\xff",)),
    (set[Color], {Color.RED}),
    (list[float], [nan, -inf]),
    (int, 2**200),
    (int | bool, True),
    (Decimal, Decimal("1.10")),
    (datetime, datetime(2026, 7, 1, tzinfo=BERLIN)),
    (timedelta, timedelta(days=-1, microseconds=1)),
    (Level, Level.LOW),
    (Update, Update(name="Ada", email=None)),
    (Update, changed(Update(), lambda update: update.tags.append("new"))),
    (list[Event], [Event(), Event(update=Update(retries=3))]),
    (Event, changed(Event(), lambda event: setattr(event.update, "name", "Ada"))),
    (LooseDefaults, LooseDefaults()),
    (Sentinel, Sentinel(name=None)),
    (Cat | Dog, Dog()),
    (Annotated[Cat | Dog, Field(discriminator="kind")], Dog()),
    (Charge | Tip, Tip(cents=1)),
    (Aliased, Aliased.model_validate({"Both": {}, "Read": {}, "written": 1, "b": 2})),
    (Camel, Camel.model_validate({"firstEvent": {}})),
    (Open, Open.model_validate({"more": [1]})),
    (Derived, changed(Derived(day=date(2026, 1, 1)), lambda derived: derived.year)),
    (Hidden, Hidden()),
    (Box[Event], Box[Event](item=Event())),
    (RootModel[list[Event]], RootModel[list[Event]]([Event()])),
    (Tree, Tree(children=[Tree(), Tree(label="leaf")])),
    (Document, Document(Path("scans/invoice.pdf"))),
    (Document, changed(Document(Path("a.pdf")), lambda document: setattr(document, "suffix", ".txt"))),
    (Ticket, Ticket(Event())),
    (Envelope, Envelope(firstEvent=Event())),
    (Parcel, TypeAdapter(Parcel).validate_python({"lastEvent": {}, "inner": {"lastEvent": {}}})),
    (Label, TypeAdapter(Label).validate_python({"b": {}})),
    (Point, Point(1, Event())),
    (Row, {"second": Update(), "first": Event()}),
]

REFUSED: list[tuple[Any, Any, str]] = [
    (dict, {"file": b"%PDF"}, "bytes would arrive as str: pass str"),
    (dict, {7: "invoice"}, "int would arrive as str"),
    (dict, {1: "a", "1": "a"}, "lost"),
    (str | bytes, b"hello", "bytes would arrive as str"),
    (Charge | Refund, Refund(cents=500), "Refund would arrive as Charge: .*Literal"),
    (Charge, Tip(cents=1), "Tip would arrive as Charge"),
    (Charge, {"cents": 1}, "dict would arrive as Charge"),
    (None, (1, 2), "tuple would arrive as list"),
    (Any, [{1}], r"\[0\]: set would arrive as list"),
    (Any, Charge(cents=1), "Charge would arrive as dict"),
    (Box[int], Box(item=1), r"Box would arrive as Box\[int\]: create it as Box\[int\]"),
    (Iterable[int], [1], "list would arrive as an iterator: annotate it as a list"),
    (Any, object(), "cannot be sent as JSON"),
    (int, True, "bool would arrive as int"),
    (list[int], ["1"], "str would arrive as int"),
    (list[int], (1,), "tuple would arrive as list"),
    (Sequence[Any], [(1,)], "tuple would arrive as list"),
    (float, 2**53 + 1, "int would arrive as float"),
    (str, "\ud800", "cannot be sent as JSON"),
    (Annotated[str, AfterValidator(str.strip)], " a", "validators"),
    (datetime, datetime(2026, 10, 25, 2, 30, fold=1), "UTC"),
    (str | datetime, datetime(2026, 1, 1, tzinfo=UTC), "datetime would arrive as str"),
    (SecretStr, SecretStr("key"), "masked"),
    (Box[float | None], Box[float | None](item=inf), "ser_json_inf_nan"),
    (Open, Open.model_validate({"more": (1,)}), "tuple would arrive as list"),
    (Hidden, Hidden(token="a"), "token: .*exclude"),
    (HiddenDay, HiddenDay(), "cannot be sent"),
    (Derived, changed(Derived(day=date.min), lambda derived: setattr(derived, "_cache", 1)), "make it a field"),
]


@pytest.mark.parametrize(("annotation", "value"), ARRIVING, ids=range(len(ARRIVING)))
def test_value_arrives(app: App, annotation: Any, value: Any) -> None:
    received: list[Any] = []
    result = app.job(echo_of(annotation, received)).enqueue(value).result()
    assert describe(received[0]) == describe(result) == describe(value)


@pytest.mark.parametrize(("annotation", "value", "message"), REFUSED, ids=range(len(REFUSED)))
def test_value_is_refused(app: App, annotation: Any, value: Any, message: str) -> None:
    with pytest.raises(InvalidArgument, match=f"value.*{message}"):
        app.job(echo_of(annotation)).enqueue(value)
    assert not app.client.job_claim()

    def produce() -> Any:
        return value

    produce.__annotations__ = {"return": annotation or Any}
    handle = app.job(produce).enqueue()
    with pytest.raises(JobFailed, match=f"return value.*{message}"):
        handle.result()
    assert handle.info().attempts == 1


def test_int_may_arrive_as_a_declared_float(app: App) -> None:
    assert repr(app.job(echo_of(list[float])).enqueue([1]).result()) == "[1.0]"


class Markup(str):
    __slots__ = ()


class Mean(float):
    """Like numpy's float64."""


class Tagged(BaseModel):
    tags: Sequence[str]


@dataclass
class Listed:
    tags: Sequence[str]


@pytest.mark.parametrize(
    ("annotation", "value", "received"),
    [
        (str, Markup("<p>"), "<p>"),
        (None, {Markup("a"): [Markup("b"), Level.LOW]}, {"a": ["b", 1]}),
        (int, Level.LOW, 1),
        (float, Mean(1.5), 1.5),
        (dict[str, float], {"a": Mean(1.5)}, {"a": 1.5}),
        (Sequence[int], (1, 2), [1, 2]),
        (Annotated[Sequence[Sequence[int]], Field(max_length=9)] | None, ((1,), [2]), [[1], [2]]),
        (dict[str, Sequence[int]], {"a": (1,)}, {"a": [1]}),
        (Tagged, Tagged(tags=("a",)), Tagged(tags=["a"])),
        (Listed, Listed(("a",)), Listed(["a"])),
    ],
)
def test_value_may_arrive_as_the_plain_type_that_its_annotation_allows(
    app: App, annotation: Any, value: Any, received: Any
) -> None:
    assert describe(app.job(echo_of(annotation)).enqueue(value).result()) == describe(received)


@pytest.mark.skipif(not hasattr(builtins, "frozendict"), reason="needs Python 3.15")
def test_frozendict_may_arrive_as_a_dict_only_for_a_mapping(app: App) -> None:
    frozendict = vars(builtins)["frozendict"]
    echo = app.job(echo_of(Mapping[int, Mapping[str, Tagged]] | None))
    assert echo.enqueue(frozendict({1: frozendict(a=Tagged(tags=["b"]))})).result() == {1: {"a": Tagged(tags=["b"])}}
    with pytest.raises(InvalidArgument):
        app.job(kind="strict")(echo_of(dict[str, int])).enqueue(frozendict(a=1))


@pytest.mark.parametrize("text", ["1.5", "nan", "inf"])
def test_result_may_be_a_subclass_of_float(app: App, text: str) -> None:
    @app.job
    def average() -> float:
        return Mean(text)

    assert repr(average.enqueue().result()) == text


class Reading(BaseModel):
    key: SecretStr | None = None
    hidden: SecretStr | None = Field(default=None, exclude=True)
    value: float = 0.0


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ({"key": SecretStr("key")}, "masked"),
        ([Reading(key=SecretStr("key"))], "masked"),
        ({SecretStr("key"): 1}, "masked|SecretStr"),
        ([SecretBytes(b"key")], "masked|SecretBytes"),
        (Reading(value=nan), "NaN"),
        ({"mean": (1.0, -inf)}, "infinity"),
        ({"file": b"abc"}, "bytes"),
        ([{1: "a", "1": "b"}], "two keys"),
    ],
)
def test_unannotated_result_is_not_stored_if_json_would_change_it(app: App, value: object, problem: str) -> None:
    handle = app.job(kind="loose")(lambda: value).enqueue()
    with pytest.raises(ResultNotStored, match=problem):
        handle.result()
    assert (handle.info().status, handle.info().attempts) == ("completed", 1)


def test_unannotated_result_may_look_masked_or_exclude_a_secret(app: App) -> None:
    value = ["**********", Reading(hidden=SecretStr("key"))]
    result: object = app.handle(app.job(kind="loose")(lambda: value).enqueue().job_id).result()
    assert result == ["**********", {"key": None, "value": 0.0}]


def test_refused_call_creates_none_of_a_large_batch(app: App) -> None:
    with pytest.raises(InvalidArgument, match=r"argument: calls\[2000\]: echo\(\): value: bool"):
        app.job(echo_of(int)).enqueue_many([(1,)] * 2000 + [(True,)])
    assert not app.client.job_claim()


def test_error_names_only_the_argument_without_json(app: App) -> None:
    with pytest.raises(InvalidArgument, match=r"\(\): second: cannot"):
        app.job(kind="k")(lambda first, second: None).enqueue(1, object())


def test_unset_field_keeps_the_senders_default(app: App) -> None:
    class Newer(BaseModel):
        name: str
        retries: int = 5

    job = app.job(echo_of(Update))
    payload = job.build_job((Update(name="Ada"),), {})["payload"]
    assert json.loads(payload) == {"value": {"name": "Ada", "retries": 3, "__unset__": ["retries"]}}
    newer = app.job(kind="newer")(echo_of(Newer))
    received = newer.handle(app.client.job_create(kind="newer", payload=payload).job_id).result()
    assert (received.retries, received.model_fields_set) == (3, {"name"})


@pytest.mark.parametrize("note", [{"path": "/etc"}, ["path"], 7])
def test_notes_cannot_assign_other_attributes(app: App, note: object) -> None:
    job = app.job(echo_of(Document))
    payload = json.dumps({"value": {"path": "a.pdf", "__computed__": note, "__unset__": note}})
    assert job.handle(app.client.job_create(kind="echo", payload=payload).job_id).result() == Document(Path("a.pdf"))


@pytest.mark.parametrize("key", ["__unset__", "__computed__"])
def test_reserved_key_is_refused_if_the_signature_has_a_model(app: App, key: str) -> None:
    @app.job
    def count(totals: dict[str, int], update: Update | None = None) -> dict[str, int]:
        return totals

    with pytest.raises(InvalidArgument, match=f"totals.*{key} is reserved"):
        count.enqueue({key: 1})
    assert count.enqueue({f'"{key}': 1}).result() == {f'"{key}': 1}


def test_simple_signature_is_not_read_back(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    @app.job
    def simple(a: int, b: str | None, c: list[float], d: dict[str, bool]) -> None:
        pass

    monkeypatch.delattr(Format, "decode")
    assert simple.enqueue(1, None, [0.5], {"k": True}).job_id


class Reminder(BaseModel):
    at: datetime = Field(default_factory=lambda: datetime.now(UTC))


@pytest.mark.costly
def test_dates_of_freezegun_are_accepted(app: App) -> None:
    echo = app.job(echo_of(tuple[datetime, dict[date, datetime], Reminder]))
    rebuild = AfterValidator(lambda day: date(day.year, day.month, day.day))
    echo_rebuilt = app.job(kind="rebuilt")(echo_of(Annotated[date, rebuild]))
    real_day = date(2020, 1, 1)

    @app.job
    def today() -> date:
        return date.today()

    with freeze_time("2024-01-15"):
        value = (datetime.now(UTC), {date.today(): datetime.now()}, Reminder())
        assert echo.enqueue(value).result() == value
        assert today.enqueue().result() == date(2024, 1, 15)
        assert echo_rebuilt.enqueue(real_day).result() == real_day


@pytest.mark.costly
def test_freezegun_excuses_no_other_conversion(app: App) -> None:
    class Day(date): ...

    echo_day = app.job(kind="day")(echo_of(date))
    echo_time = app.job(kind="time")(echo_of(datetime))
    with freeze_time("2024-01-15"):
        for echo, value in [(echo_day, Day(2024, 1, 15)), (echo_day, datetime.now()), (echo_time, date.today())]:
            with pytest.raises(InvalidArgument, match="would arrive as date"):
                echo.enqueue(value)
