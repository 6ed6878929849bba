"""The mutant table stays in sync with the code, and the runner counts only real kills."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.system.mutants.run import ROOT, Mutant, check_mutant, copy_repository, load_mutants

MUTANTS = {mutant.name: mutant for mutant in load_mutants()}


@pytest.mark.parametrize("mutant", MUTANTS.values(), ids=list(MUTANTS))
def test_mutant_applies_and_names_an_existing_test(mutant: Mutant) -> None:
    assert mutant.mutate(ROOT) != (ROOT / mutant.file).read_text("utf-8")
    file, function = mutant.test.partition("[")[0].split("::")
    assert f"def {function}(" in (ROOT / file).read_text("utf-8")


@pytest.mark.slow
@pytest.mark.parametrize(("line", "outcome"), [("-- a comment", "survived"), ("undefined()", "crashed")])
def test_harmless_or_crashing_change_is_not_a_kill(tmp_path: Path, line: str, outcome: str) -> None:
    copy_repository(tmp_path / "pristine")
    mutant = MUTANTS["finished-job-stays-indexed"]
    assert check_mutant(tmp_path / "pristine", replace(mutant, new=f"{line}\n{mutant.old}")).startswith(outcome)
