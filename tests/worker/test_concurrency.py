"""How a worker's ``concurrency`` relates to the limits of its kinds."""

import logging
from typing import Any

import pytest

from shampoo_queue import App
from shampoo_queue.worker import Worker
from tests.worker.handlers import Gate, handle, handle_async
from tests.worker.helpers import Harness


@pytest.fixture(autouse=True)
def _log_information(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "shampoo_queue.worker.lifecycle")


def build_worker(*kinds: dict[str, Any], **options: Any) -> Worker:
    """Return a worker with the kinds k0, k1 and so on, which have these options."""
    worker = Worker(**options)
    for number, kind in enumerate(kinds):
        worker.handles(f"k{number}", **kind)(handle_async if kind.get("runs_in") == "async" else handle)
    return worker


def list_notices(caplog: pytest.LogCaptureFixture) -> list[tuple[str, str]]:
    return [(each.levelname, each.message) for each in caplog.records if each.message.startswith("concurrency")]


@pytest.mark.parametrize(
    ("worker", "running"),
    [
        pytest.param(build_worker({}), 24, id="lone thread kind"),
        pytest.param(build_worker({"runs_in": "async"}), 24, id="lone async kind"),
        pytest.param(build_worker({}, {}).only(["k0"]), 24, id="selected kind"),
        pytest.param(build_worker({"concurrency": 8}), 8, id="own limit"),
        pytest.param(build_worker({}, {}), 8, id="two kinds"),
    ],
)
def test_run_raises_only_the_default_of_a_lone_kind(harness: Harness, gate: Gate, worker: Worker, running: int) -> None:
    harness.create_many(30, "wait", gate.path, kind="k0")
    with harness.run(worker, concurrency=24, burst=True) as run:
        gate.await_arrival(running)
        assert len(harness.queue.shampoo.ops.jobs(status="claimed").entries) == running
        gate.open()
        assert run.join().completed == 30


def test_raised_limit_lasts_for_one_run(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    worker = build_worker({})
    assert worker.run(harness.shampoo, "w", burst=True, concurrency=50_000).slots == {"k0": 10_000}
    assert worker.run(harness.shampoo, "w", burst=True).slots == {"k0": 8}
    assert not list_notices(caplog)


@pytest.mark.parametrize(
    ("worker", "concurrency"), [(build_worker({"runs_in": "process"}), 24), (build_worker({}, concurrency=24), None)]
)
def test_lone_kind_that_keeps_its_default_is_named(
    harness: Harness, caplog: pytest.LogCaptureFixture, worker: Worker, concurrency: int | None
) -> None:
    assert worker.run(harness.shampoo, "w", burst=True, concurrency=concurrency).slots == {"k0": 8}
    problem = "concurrency is 24, but a kind that sets no limit runs at most 8 jobs at once: k0"
    assert list_notices(caplog) == [("WARNING", f"{problem}. To run more, use @worker.handles(KIND, concurrency=N)")]


@pytest.mark.parametrize(
    ("kinds", "concurrency", "levels", "names"),
    [
        ([{}, {"concurrency": 2}, {}], 19, ["WARNING"], "k0, k2"),
        ([{}, {"concurrency": 2}, {}], 18, ["INFO"], "k0, k2"),
        ([{}] * 50, 9, ["INFO"], "k0, k1, k2, k3, k4 and 45 more"),
        ([{}, {}], 8, [], ""),
        ([{"concurrency": 8}, {"concurrency": 2}], 16, [], ""),
    ],
)
def test_several_kinds_are_named_unless_their_limits_were_chosen(
    harness: Harness, caplog: pytest.LogCaptureFixture, kinds: Any, concurrency: int, levels: list[str], names: str
) -> None:
    build_worker(*kinds).run(harness.shampoo, "w", burst=True, concurrency=concurrency)
    notices = list_notices(caplog)
    assert [level for level, _ in notices] == levels
    for _, message in notices:
        assert f"at once: {names}. " in message
        assert message.endswith("--kind KIND --concurrency N")


@pytest.mark.parametrize(("defaults", "notices"), [({}, 1), ({"concurrency": 8}, 0)])
def test_app_gets_its_own_remedy(
    harness: Harness, caplog: pytest.LogCaptureFixture, defaults: Any, notices: int
) -> None:
    app = App(defaults=defaults)
    for kind in "ab":
        app.job(kind=kind)(lambda: None)
    app.worker.run(harness.shampoo, "w", burst=True, concurrency=24)
    assert caplog.text.count("use @app.job(concurrency=N), or App(defaults={'concurrency': N})") == notices
    assert "handles" not in caplog.text
