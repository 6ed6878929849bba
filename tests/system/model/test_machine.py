"""Random sequences of operations match the model. Set SHAMPOO_SEED to try different ones."""

import os
from collections import Counter
from functools import partial
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis.stateful import run_state_machine_as_test

from shampoo_queue.contract import TOOLS
from tests.support.queue import Engine
from tests.system.model.machine import QueueMachine

pytestmark = pytest.mark.timeout(600)  # shrinking a failure takes a while


def run_machine(engine: Engine, examples: int, steps: int) -> tuple[set[tuple[str, str]], Counter[str]]:
    """Fail at any difference from the model. Return the tools' outcomes and the situations that were reached."""
    coverage: set[tuple[str, str]] = set()
    situations = Counter[str]()
    machine: Any = partial(QueueMachine, engine, coverage, situations)
    run_state_machine_as_test(
        seed(int(os.environ.get("SHAMPOO_SEED", "1")))(machine),
        settings=settings(
            max_examples=examples,
            stateful_step_count=steps,
            deadline=None,
            database=None,
            phases=(Phase.generate, Phase.shrink),
            suppress_health_check=list(HealthCheck),
        ),
    )
    return coverage, situations


def test_a_few_random_sequences_match_the_model(engine: Engine) -> None:
    run_machine(engine, examples=5, steps=45)


@pytest.mark.parametrize(
    "engine, examples, steps",
    [
        pytest.param("embedded", 30, 45, marks=pytest.mark.integration),
        ("redis7", 30, 45),
        pytest.param("memory", 30, 45, marks=pytest.mark.slow),
        pytest.param("embedded", 40, 120, marks=pytest.mark.slow),
    ],
    indirect=["engine"],
)
def test_random_operations_match_the_model(engine: Engine, examples: int, steps: int) -> None:
    coverage, situations = run_machine(engine, examples, steps)
    assert {tool for tool, _ in coverage} == {tool.name for tool in TOOLS}
    assert len(coverage) >= 25, "the rules reach too few distinct results and errors"
    assert situations["completed job deleted"] and situations["failed job deleted"]
