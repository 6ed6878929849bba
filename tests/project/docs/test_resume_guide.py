"""The guide's examples for the error of a step."""

from typing import Any

import pytest

from shampoo_queue import App, StepFailed, current_job
from tests.project.docs.pages import find_blocks


@pytest.mark.parametrize(
    "failing,calls,status",
    [
        ("ask_first_model", "ask_first_model ask_second_model book_room charge_card", "completed"),
        ("charge_card", "ask_first_model book_room charge_card cancel_room", "failed"),
    ],
)
def test_fallback_and_undo_call_each_function_once(failing: str, calls: str, status: str) -> None:
    _, source = find_blocks("docs/how-to/resume.md", "python", heading="Handle a step's error")
    app, called = App(), list[str]()

    def build(name: str) -> Any:
        def function(_argument: str) -> str:
            called.append(name)
            if name == failing:
                raise ConnectionError
            return name

        return function

    functions = {name: build(name) for name in {*calls.split(), "ask_second_model", "cancel_room"}}

    @app.job
    def work() -> None:
        exec(source, {"job": current_job(), "topic": "tea", "StepFailed": StepFailed, **functions})

    with app.testing(interrupt=True) as worker:
        work.enqueue()
        assert [(job.status, job.attempts) for job in worker.drain()] == [(status, 1)]
    assert called == calls.split()
