"""Run tests in a copy of the tree, and write down how each of them ended.

python -m tests.system.mutants.judge REPORT [ARGUMENT OF PYTEST …]
"""

from __future__ import annotations

import json
import sys
import traceback
from pathlib import Path
from typing import Any

import pytest

import shampoo_queue
from shampoo_queue.contract.errors import CallError, Internal, Unavailable
from shampoo_queue.transport import scripts


def kills(error: BaseException) -> bool:
    """Tell whether an error is a test's verdict: an assertion, a refusal that did not come, or one that should not, or
    what the test's own lines met in an answer. What merely breaks, or takes too long, is none.
    """
    if isinstance(error, BaseExceptionGroup):
        return any(map(kills, error.exceptions))
    if isinstance(error, pytest.fail.Exception):
        return not str(error).startswith("Timeout")
    if isinstance(error, Internal | Unavailable | ImportError | SyntaxError | TimeoutError):
        return False
    return isinstance(error, AssertionError | CallError) or _is_of_a_test(error)


def _is_of_a_test(error: BaseException) -> bool:
    """Tell whether an error was raised by a line of a test."""
    frames = traceback.extract_tb(error.__traceback__)
    return bool(frames) and Path(frames[-1].filename).name.startswith("test_")


def on_one_engine(items: list[pytest.Item]) -> list[pytest.Item]:
    """Keep one run of each test that runs on many engines, on the embedded one if it can: they all do the same."""
    engines: dict[str, Any] = {}
    for item in items:
        if _engine_of(item) == "embedded" or _name(item) not in engines:
            engines[_name(item)] = _engine_of(item)
    return [item for item in items if _engine_of(item) == engines[_name(item)]]


def _name(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def _engine_of(item: pytest.Item) -> Any:
    call = getattr(item, "callspec", None)
    return call and call.params.get("engine")


class Witness:
    """Note how each test ended: `passed`, `killed`, or with the error that says neither."""

    def __init__(self) -> None:
        self.ended: dict[str, str] = {}
        self._searching = False

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        """Search, unless a test was named."""
        self._searching = not any("::" in argument for argument in config.args)
        if self._searching:
            items[:] = on_one_engine(items)

    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[Any]) -> None:
        if call.excinfo is None:
            ended = "passed"
        elif isinstance(call.excinfo.value, pytest.skip.Exception):
            ended = "skipped"
        elif kills(call.excinfo.value):
            ended = "killed"
            item.session.shouldstop = self._searching and "the fault was found"
        else:
            ended = f"{call.excinfo.typename}: {call.excinfo.value}"[:300]
        if self.ended.get(item.nodeid, "passed") == "passed":
            self.ended[item.nodeid] = ended


def main(report: str, *arguments: str) -> int:
    """Run pytest; the report also says where the code came from."""
    witness = Witness()
    code = pytest.main(["-p", "no:cacheprovider", *arguments], plugins=[witness])
    where = [shampoo_queue.__file__, str(scripts.folder())]
    Path(report).write_text(json.dumps({"where": where, "ended": witness.ended}))
    return int(code)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
