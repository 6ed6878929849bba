"""Arguments by the schema and against it: taken or refused as a model of the contract says, and never a defect."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from shampoo_queue import Client, ToolError
from shampoo_queue.contract import BY_NAME
from tests.contract.helpers import MISSING, PROJECT, unchanged
from tests.support.queue import Queue
from tests.system.model.arguments import ARGUMENTS, normalize_arguments

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

NAMES = sorted(
    {name.removesuffix("!") for arguments in ARGUMENTS.values() for name in arguments} | {"fence", "", "\ud800"}
)
WORDS = (
    "completed",
    "failed",
    "merged",
    "skipped",
    "submit",
    "approve",
    "open",
    "done",
    "k",
    PROJECT,
    MISSING,
    "",
    "*",
)
TEXTS = st.text(st.characters(codec=None), max_size=8)
VALUES = st.one_of(
    st.sampled_from(WORDS),
    TEXTS,
    st.builds(lambda text, times: text * times, TEXTS, st.sampled_from((10, 100, 3_000))),
    st.none(),
    st.booleans(),
    st.integers(),
    st.integers(1, 3_600),
    st.floats(),
    st.lists(TEXTS, max_size=2),
    st.dictionaries(TEXTS, TEXTS, max_size=2),
)


@st.composite
def calls(draw: st.DrawFn) -> tuple[str, dict[str, Any]]:
    """Draw a tool with some of its own arguments, and now and then one of another's."""
    tool = draw(st.sampled_from(sorted(ARGUMENTS)))
    names = [name.removesuffix("!") for name in ARGUMENTS[tool]]
    needed = [name.removesuffix("!") for name in ARGUMENTS[tool] if name.endswith("!")]
    chosen = {*draw(st.sets(st.sampled_from(names), max_size=3)), *(needed if draw(st.integers(0, 9)) else ())}
    if not draw(st.integers(0, 9)):
        chosen.add(draw(st.sampled_from(NAMES)))
    return tool, {name: draw(VALUES) for name in sorted(chosen)}


def check(queue: Queue, clients: list[Client], tool: str, arguments: dict[str, Any]) -> None:
    """Make a call as each client: what the model accepts gets past the arguments, and a refusal writes nothing."""
    for client in clients:
        before = queue.contents()
        try:
            answer = client.call(tool, arguments)
        except ToolError as error:
            code = error.code
            assert unchanged(queue, before)
        else:
            code = "ok"
            assert set(answer) <= set(BY_NAME[tool].result_keys)
        assert (code == "invalid_argument") == (normalize_arguments(tool, arguments) is None), code
        assert code not in ("internal", "unavailable")


def fuzz(queue: Queue, examples: int, derandomize: bool) -> None:
    clients = [queue.principal("c", PROJECT, "", conductor=True), queue.principal("w", PROJECT)]

    @settings(
        max_examples=examples,
        derandomize=derandomize,
        database=None,
        deadline=None,
        suppress_health_check=list(HealthCheck),
    )
    @given(calls())
    def every(call: tuple[str, dict[str, Any]]) -> None:
        check(queue, clients, *call)

    every()


def test_a_sample_of_arguments_is_taken_or_refused_as_the_contract_says(queue: Queue) -> None:
    fuzz(queue, 300, derandomize=True)


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_many_arguments_are_taken_or_refused_as_the_contract_says(queue: Queue) -> None:
    fuzz(queue, 10_000, derandomize=False)
