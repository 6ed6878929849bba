"""What mypy infers for typed jobs. Strict mode also reports each `type: ignore` that is not needed."""

import subprocess
import sys
from collections.abc import Mapping
from inspect import signature
from typing import assert_type

import pytest

from shampoo_queue import App, JobHandle, current_job
from shampoo_queue.app.app import RunSettings
from shampoo_queue.worker import Worker


async def usage(app: App) -> None:
    @app.job
    def add(a: int, b: int = 1) -> int:
        return a + b

    @app.job(max_attempts=2, priority=1)
    async def fetch(url: str) -> bytes:
        return b""

    assert_type(add(1), int)
    assert_type(add.options(priority=5).enqueue(1, b=2).result(), int)
    assert_type(await fetch(""), bytes)
    assert_type(await fetch.aenqueue(""), JobHandle[bytes])
    add.enqueue("x")  # type: ignore[arg-type]
    fetch.enqueue()  # type: ignore[call-arg]
    add.options(priority="high")  # type: ignore[arg-type]
    app.job(retries=3)  # type: ignore[call-overload]
    app.run(brust=True)  # type: ignore[call-arg]
    app.worker.schedule("add", "* * * * *", prio=1)  # type: ignore[call-arg]

    @app.on_enqueue
    def save_user() -> dict[str, str]:
        return {"user": "ada"}

    assert_type(save_user(), dict[str, str])
    assert_type(current_job().context, Mapping[str, str])
    app.on_enqueue(lambda: {"user": 1})  # type: ignore[type-var]
    app.job(retry_on=(OSError, KeyError), no_retry_on=PermissionError)
    app.job(retry_on=[OSError()])  # type: ignore[list-item]
    App(defaults={"max_attempts": 3, "retry_on": [OSError, KeyError]})
    App(defaults={"unique_key": "a"})  # type: ignore[arg-type]


def test_app_run_takes_the_options_of_worker_run() -> None:
    assert RunSettings.__optional_keys__ == signature(Worker.run).parameters.keys() - {"self", "shampoo"}


@pytest.mark.integration
def test_mypy_checks_arguments_and_infers_results() -> None:
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", __file__]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
