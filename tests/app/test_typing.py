"""What mypy infers for typed jobs. Strict mode also reports each `type: ignore` that is not needed."""

import subprocess
import sys
from typing import assert_type

import pytest

from shampoo_queue import App, JobHandle


async def usage(app: App) -> None:
    @app.job
    def add(a: int, b: int = 1) -> int:
        return a + b

    @app.job(attempts=2, priority=1)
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


@pytest.mark.integration
def test_mypy_checks_arguments_and_infers_results() -> None:
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", __file__]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
