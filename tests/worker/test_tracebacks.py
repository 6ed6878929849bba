"""What a failed attempt stores and logs about its exception."""

import asyncio
import json
import re
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

from shampoo_queue.worker import Fail, Job, Release, Worker
from shampoo_queue.worker.handler_results import HandlerResult
from tests.worker.handlers import Gate
from tests.worker.helpers import Harness, WorkerClock, each_pool, make_worker

Call = Callable[[], None]


def through(package: str, names: list[str], call: Call) -> Call:
    """Put a frame for each name around a call, each in a file of its own in an installed package."""
    for name in reversed(names):
        namespace: dict[str, Any] = {"call": call}
        exec(compile(f"def {name}(): call()", f"/lib/site-packages/{package}/{name}.py", "exec"), namespace)
        call = namespace[name]
    return call


def through_library(package: str, call: Call) -> Call:
    return through(package, [f"layer_{number}" for number in range(100)], call)


def throw(error: Exception) -> None:
    raise error


def catch(error: Exception, cause: Exception | None = None) -> Exception:
    """Give an exception a long traceback."""
    with pytest.raises(type(error)):
        through_library("driver", partial(throw, error))()
    error.__cause__ = cause
    return error


def build_chain(length: int, padding: str = "") -> Exception:
    error = catch(LookupError(f"root{padding}"))
    for _ in range(length):
        error = catch(OSError(f"between{padding}"), error)
    return catch(RuntimeError(f"final{padding}"), error)


def build_group() -> Exception:
    return catch(ExceptionGroup("several", [build_chain(1) for _ in range(15)]), build_chain(20))


SHAPES: dict[str, Callable[[], Exception]] = {
    "chain": partial(build_chain, 1),
    "long chain": partial(build_chain, 60),
    "long messages": partial(build_chain, 3, "é\0" * 50_000),
    "many lines": partial(build_chain, 3, "\n  row" * 20_000),
    "group": build_group,
}


@pytest.mark.costly
@pytest.mark.parametrize("shape", SHAPES)
def test_shortened_traceback_keeps_the_jobs_frames_and_the_final_error(
    harness: Harness, caplog: pytest.LogCaptureFixture, shape: str
) -> None:
    worker = Worker()

    @worker.handles("k", attempts=1)
    def handle(job: Job) -> None:
        query = through_library("orm", partial(throw, SHAPES[shape]()))
        through_library("decorators", through("shop", ["bill", "find_order", "read_row"], query))()

    job_id = harness.create()
    harness.burst(worker)
    detail = harness.job(job_id).errors[-1].detail
    assert len(json.dumps(detail, ensure_ascii=False).encode()) <= 8_192 + len('""')
    assert "[truncated]" in detail
    for text in ("in bill", "in find_order", "in read_row", "LookupError: root", "RuntimeError: final"):
        assert text in detail
        assert text in caplog.text.partition("Traceback")[2]


@pytest.mark.parametrize("decision", [Fail, Release])
@pytest.mark.parametrize("form", ["bare", "from error", "replaced", "from None", "with reason"])
def test_bare_decision_shows_the_handled_exception(harness: Harness, decision: type[Exception], form: str) -> None:
    worker = Worker()

    @worker.middleware
    def replace(job: Job) -> Iterator[None]:
        try:
            yield
        except decision as error:
            if form == "replaced":
                raise Fail from error
            raise

    @worker.handles("k", attempts=1)
    def handle(job: Job) -> None:
        try:
            throw(ConnectionError("refused"))
        except ConnectionError as error:
            if form == "from error":
                raise decision from error
            if form == "from None":
                raise decision from None
            throw(decision("busy" if form == "with reason" else ""))

    job_id = harness.create()
    harness.burst(worker)
    own_errors = {"from None": decision.__name__, "with reason": f"{decision.__name__}: busy"}
    assert harness.job(job_id).last_error == own_errors.get(form, "ConnectionError: refused")


@pytest.mark.parametrize("form", ["plain", "while handling", "from None", "from error"])
def test_log_has_the_traceback_that_a_decision_stores(
    harness: Harness, caplog: pytest.LogCaptureFixture, form: str
) -> None:
    worker = Worker()

    @worker.handles("k", attempts=1)
    def handle(job: Job) -> None:
        try:
            throw(Release("busy") if form == "plain" else ConnectionError("refused"))
        except ConnectionError as error:
            if form == "while handling":
                throw(Release("busy"))
            raise Release("busy") from (error if form == "from error" else None)

    job_id = harness.create()
    harness.burst(worker)
    for text in (harness.job(job_id).errors[-1].detail, caplog.text):
        assert "in handle\n" in text
        assert "HandlerTraceback" not in text
        assert ("ConnectionError: refused" in text) == (form in ("while handling", "from error"))


@each_pool
@pytest.mark.parametrize(("form", "repeats"), [("fail", 1), ("release", 1), ("exception", 1), ("fail", 2_000)])
def test_log_has_the_cause_but_not_the_handlers_detail(
    harness: Harness, caplog: pytest.LogCaptureFixture, pool: str, form: str, repeats: int
) -> None:
    job_id = harness.create("reject", form, "private body " * repeats)
    harness.burst(make_worker(pool, attempts=1))
    assert "private body" in harness.job(job_id).errors[-1].detail
    assert "private body" not in caplog.text
    assert "ConnectionError: refused" in caplog.text


def list_functions(traceback_text: str) -> list[str]:
    return re.findall(r'^ *File ".*", line \d+, in (.*)', traceback_text, re.MULTILINE)


@each_pool
def test_log_starts_at_the_jobs_own_frame(harness: Harness, caplog: pytest.LogCaptureFixture, pool: str) -> None:
    job_id = harness.create("raise", "empty")
    harness.burst(make_worker(pool, attempts=1))
    logged = list_functions(caplog.text)
    assert logged[0] == ("handle_async" if pool == "async" else "handle")
    assert logged == list_functions(harness.job(job_id).errors[-1].detail)


def test_leading_frames_of_asgiref_are_dropped_too(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    namespace: dict[str, Any] = {"__name__": "asgiref.sync", "throw": throw}
    exec("def call(job): throw(KeyError())", namespace)
    worker = Worker()
    worker.handles("k", attempts=1)(namespace["call"])
    job_id = harness.create()
    harness.burst(worker)
    assert list_functions(caplog.text) == list_functions(harness.job(job_id).errors[-1].detail) == ["throw"]


def test_traceback_with_only_our_frames_is_kept(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker()
    worker.handles("k", attempts=1)(Job.progress)
    job_id = harness.create()
    harness.burst(worker)
    logged = list_functions(caplog.text)
    assert "invoke" in logged
    assert logged == list_functions(harness.job(job_id).errors[-1].detail)


def test_invalid_payload_shows_only_the_frame_that_refused_it(harness: Harness) -> None:
    worker = Worker()
    worker.handles("k")(Job.json)
    job_id = harness.conductor.job_create(kind="k", project="p", payload="{").job_id
    harness.burst(worker)
    assert list_functions(harness.job(job_id).errors[-1].detail) == ["json"]


def test_log_has_the_stack_at_a_time_limit(
    harness: Harness, caplog: pytest.LogCaptureFixture, gate: Gate, worker_clock: WorkerClock
) -> None:
    job_id = harness.create("wait", gate.path)
    with harness.run(make_worker(attempts=1, time_limit=60)):
        gate.await_arrival()
        worker_clock.advance(60)
        stack = harness.wait(job_id).errors[-1].detail
    assert "in _block\n" in stack
    assert list_functions(stack)[0] == "handle"
    assert stack in caplog.text


def test_bare_decision_ignores_an_exception_from_outside_the_job(harness: Harness) -> None:
    worker = Worker()

    @worker.handles("k")
    async def handle(job: Job) -> None:
        raise Fail

    job_id = harness.create()
    try:
        throw(ImportError("no uvloop"))
    except ImportError:
        asyncio.run(worker.arun(harness.shampoo, "w", burst=True))
    assert harness.job(job_id).last_error == "Fail"


def test_decision_with_a_message_of_its_own_is_not_bare(harness: Harness) -> None:
    worker = Worker()

    class Declined(Fail):
        def __str__(self) -> str:
            return "the card was declined"

    @worker.handles("k")
    def handle(job: Job) -> None:
        try:
            throw(ValueError("card 4242"))
        except ValueError as error:
            raise Declined from error

    job_id = harness.create()
    harness.burst(worker)
    assert harness.job(job_id).last_error == "Declined: the card was declined"


def test_exception_can_stand_in_for_an_attempt_error(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker()

    @worker.handles("k")
    def handle(job: Job) -> None:
        try:
            throw(ConnectionError("refused"))
        except ConnectionError as error:
            raise Fail(error=error) from error  # type: ignore[arg-type]

    job_id = harness.create()
    harness.burst(worker)
    assert harness.job(job_id).last_error == "ConnectionError: refused"
    assert "in handle\n" in caplog.text


@pytest.mark.parametrize("form", ["raised", "bare Fail", "as the reason", "quoted"])
@pytest.mark.parametrize(
    "message",
    ["503 from https://shop.example/?api_key=s3cret", "x" * 484 + " https://s3cret-and-more-of-it-here@host"],
    ids=["query", "cut off"],
)
def test_reason_from_an_exception_is_masked(harness: Harness, form: str, message: str) -> None:
    worker = Worker()

    @worker.handles("k", attempts=1)
    def handle(job: Job) -> None:
        error = OSError(message)
        if form == "bare Fail":
            raise Fail from error
        if form == "quoted":
            raise Fail(str(error)) from error
        if form == "as the reason":
            raise Fail(error)  # type: ignore[arg-type]
        raise error

    job_id = harness.create()
    harness.burst(worker)
    assert "***" in harness.last_reason(job_id)
    assert "s3cret" not in harness.last_reason(job_id)


def test_reason_from_the_error_of_job_finish_is_masked(harness: Harness) -> None:
    job_id = harness.create()
    harness.client.job_claim()
    error = {"type": "Error", "message": "password=s3cret"}
    harness.client.call("job_finish", {"job_id": job_id, "outcome": "failed", "error": error})
    assert harness.last_reason(job_id) == "Error: password=***"


def with_notes(*notes: str) -> Exception:
    error = ValueError("short")
    error.__notes__ = list(notes)
    return error


def chain_of(text: str) -> Exception:
    errors = [ValueError(text) for _ in range(300)]
    for cause, error in pairwise(errors):
        error.__cause__ = cause
    return errors[-1]


HUGE: dict[str, Callable[[str], Exception]] = {
    "message": ValueError,
    "note": with_notes,
    "many notes": lambda text: with_notes(*[text[:1_000]] * 50_000),
    "chain": chain_of,
    "group": lambda text: ExceptionGroup("several", [ValueError(text)] * 3),
    "source line": lambda text: SyntaxError("bad", ("a.py", 1, 1, text)),
    "reason": Fail,
}


@pytest.mark.costly
@pytest.mark.parametrize("shape", HUGE)
def test_huge_exception_is_never_copied(shape: str) -> None:
    text = "start " + "x" * 50_000_000
    error = HUGE[shape](text)
    tracemalloc.start()
    try:
        result = HandlerResult.from_error(error)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < len(text)
    assert "start xxx" in result.traceback_text
    assert len(result.traceback_text) < 1_100_000
