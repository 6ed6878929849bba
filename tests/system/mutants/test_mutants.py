"""The planted faults do not rot, and only a test's own verdict kills one."""

from __future__ import annotations

from pathlib import Path

import pytest

from shampoo_queue.contract.errors import Internal, LeaseExpired, Unavailable
from tests.system.mutants import run
from tests.system.mutants.judge import kills


def test_every_fault_can_still_be_planted_and_names_a_test_that_there_is() -> None:
    mutants = run.mutants()
    assert [mutant.name for mutant in mutants if not mutant.test] == []
    wrong = {mutant.name: run.apply(mutant.patch, run.ROOT, "--check") for mutant in mutants}
    assert not {name: why for name, why in wrong.items() if why}
    tests = {file: (run.ROOT / file).read_text("utf-8") for file in {mutant.file for mutant in mutants}}
    assert [mutant.name for mutant in mutants if f"def {mutant.function}(" not in tests[mutant.file]] == []
    assert len({mutant.fault for mutant in mutants}) == len(mutants) >= 50


def test_only_a_verdict_kills() -> None:
    with pytest.raises(pytest.fail.Exception) as missing, pytest.raises(LeaseExpired):
        pass
    verdicts = [AssertionError("1 == 2"), missing.value, LeaseExpired(), ExceptionGroup("", [AssertionError()])]
    assert all(map(kills, verdicts))
    late = pytest.fail.Exception("Timeout (>120.0s) from pytest-timeout.")
    assert not any(map(kills, [late, ImportError(), SyntaxError(), Internal(), Unavailable(), TimeoutError()]))


@pytest.mark.slow
def test_a_patch_that_breaks_the_code_or_changes_nothing_kills_nothing(tmp_path: Path) -> None:
    whole, patch = tmp_path / "whole", tmp_path / "one.patch"
    run.copy_tree(whole)
    test = "tests/contract/test_job_release.py::test_access_by_role[embedded]"
    first = '"""Measure lengths of time in this process. Instants of the queue are the server\'s alone."""'

    def found(line: str) -> str:
        change = f"--- a/shampoo_queue/clock.py\n+++ b/shampoo_queue/clock.py\n@@ -1,2 +1,2 @@\n-{first}\n+{line}\n \n"
        patch.write_text(f"Fault: none\nTest: {test}\n{change}", "utf-8")
        return run.verdict(run.Mutant.read(patch), whole, search=False)

    assert found('"""Measure."""') == "survived"
    assert found("import missing").startswith("the tests did not begin")
