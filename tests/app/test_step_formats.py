"""A step's result that a library has built, or that a deploy has changed the class of."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal, TypedDict

import pytest
from pydantic import AliasChoices, BaseModel, ConfigDict, Field, SerializerFunctionWrapHandler, model_serializer

from shampoo_queue import App, current_job
from shampoo_queue.contract import JobInfo
from tests.app.helpers import echo_of, run

pytestmark = pytest.mark.second_run


class Quote(BaseModel):
    rebate: int = 0


class Renamed(BaseModel):
    discount: int = 0


class Aliased(BaseModel):
    discount: int = Field(0, validation_alias=AliasChoices("discount", "rebate"))


class Extended(Quote):
    tax: int = 0


class Lenient(BaseModel):
    model_config = ConfigDict(extra="ignore")


class Tagged(Quote):
    @model_serializer(mode="wrap", when_used="json")
    def add_tag(self, handler: SerializerFunctionWrapHandler) -> Any:
        return {**handler(self), "type": "quote"}


@dataclass
class RenamedRecord:
    discount: int = 0


class RenamedDict(TypedDict, total=False):
    discount: int


def deploy(app: App, stored: Quote, *versions: Any) -> tuple[JobInfo, list[Any]]:
    """Store a step, and read it with the next of these classes in each later run. Return what those runs got."""
    classes, quotes = iter([type(stored), *versions]), list[Any]()

    @app.job(max_attempts=len(versions))
    def work() -> None:
        job = current_job()
        with suppress(Exception):
            quotes.extend(job.step("quote", echo_of(list[next(classes)]), [stored]))  # type: ignore[misc]
        job.receive("approval")

    with app.testing() as worker:
        handle = work.enqueue()
        worker.drain()
        handle.send("approval")
        worker.drain()
        return handle.info(), quotes[1:]


@pytest.mark.parametrize("renamed", [Renamed, RenamedRecord, RenamedDict])
def test_step_with_a_renamed_field_uses_each_attempt(app: App, renamed: type) -> None:
    job, quotes = deploy(app, Quote(rebate=30), renamed, renamed)
    assert (job.status, job.attempts, quotes) == ("failed", 2, [])
    for part in ("the step 'quote'", "rebate", "restore the old field", "alias", "--from-start repeats every step"):
        assert part in str(job.reason)


@pytest.mark.costly
@pytest.mark.parametrize("version,quote", [(Quote, Quote(rebate=30)), (Aliased, Aliased(discount=30))])
def test_retry_reads_the_step_once_the_field_is_back(app: App, version: type, quote: BaseModel) -> None:
    job, quotes = deploy(app, Quote(rebate=30), Renamed, version)
    assert (job.status, job.attempts, quotes) == ("completed", 2, [quote])


@pytest.mark.parametrize(
    "stored,quote",
    [
        (Quote(rebate=30), Extended(rebate=30)),
        (Quote(rebate=30), Lenient()),
        (Quote(), Renamed()),
        (Tagged(rebate=30), Tagged(rebate=30)),
    ],
    ids=["new field", "extra=ignore", "unset field", "own serializer"],
)
def test_step_still_fits_if_no_field_is_lost_by_accident(app: App, stored: Quote, quote: BaseModel) -> None:
    job, quotes = deploy(app, stored, type(quote))
    assert (job.status, quotes) == ("completed", [quote])


class Usage(BaseModel):
    model_config = ConfigDict(extra="allow")
    tier: Literal["default", "flex"] | None = None


class Reply(BaseModel):
    model_config = ConfigDict(extra="allow")
    usage: Usage


def ask(tier: Any) -> Reply:
    """Build a reply as the clients of model providers do."""
    return Reply.model_construct(usage=Usage.model_construct(tier=tier, cents=2), region="eu")


def test_reply_with_unknown_fields_is_stored(app: App) -> None:
    def work() -> Reply:
        return current_job().step("ask", ask, "flex")

    assert run(app, work, interrupt=True).result == '{"usage":{"tier":"flex","cents":2},"region":"eu"}'


@pytest.mark.parametrize("is_step", [True, False])
def test_reply_that_its_class_rejects_is_refused_with_the_cure(app: App, is_step: bool) -> None:
    def work() -> Reply:
        return current_job().step("ask", ask, "new") if is_step else ask("new")

    job = run(app, work, max_attempts=3)
    assert job.attempts == 1 and "usage.tier" in str(job.reason) and 'model_dump(mode="json")' in str(job.reason)
