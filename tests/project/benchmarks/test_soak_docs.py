"""The page on verification says what the recorded runs say."""

from __future__ import annotations

import json

from benchmarks.soak_docs import PAGE, RUNS, documented, recorded, runs_of


def test_the_page_agrees_with_the_recorded_runs() -> None:
    assert PAGE.read_text("utf-8") == recorded(), "python -m benchmarks.soak_docs"


def test_a_recorded_run_was_sound_and_says_how_to_repeat_it() -> None:
    found = runs_of(RUNS)
    assert found
    for run in found.values():
        assert run["verdict"] == "sound" and run["violations"] == []
        assert run["repeat"].startswith("shampoo soak --minutes ")


def test_violations_and_mutants_are_told() -> None:
    name, run = next(iter(runs_of(RUNS).items()))
    broken = json.loads(json.dumps(run)) | {"verdict": "violation", "violations": [{"says": ["something"]}]}
    mutants = {"scripts": "0123", "killed": ["a", "b"], "survived": ["c"]}
    page = documented(PAGE.read_text("utf-8"), {name: broken}, mutants, {})
    assert "**Violations: 1.**" in page
    assert "**2 of 3 [mutants]" in page
