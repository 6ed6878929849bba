"""Run the examples in the package's docstrings."""

import doctest
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from scripts.generate import ROOT
from shampoo_queue.contract import TOOLS
from tests.project.docs.pages import find_block


def find_examples() -> list[doctest.DocTest]:
    found = []
    for path in sorted(ROOT.glob("shampoo_queue/**/*.py")):
        if ">>> " in path.read_text("utf-8"):
            name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            found += doctest.DocTestFinder().find(import_module(name.removesuffix(".__init__")))
    return [docstring for docstring in found if docstring.examples]


EXAMPLES = find_examples()


def test_most_used_names_have_an_example() -> None:
    names = ["Connection.connect", "App", "App.job", "App.testing", "Worker.handles", "JobHandle.result"]
    names += ["JobFunction.enqueue", "JobFunction.options", *(tool.name for tool in TOOLS)]
    for name in names:
        assert any(example.name.endswith(f".{name}") for example in EXAMPLES), name


@pytest.fixture
def names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """An example gets an empty queue, and only the names that the reference's pages define for it."""
    monkeypatch.setenv("SHAMPOO_URL", f"embedded://{tmp_path}")
    names: dict[str, Any] = {"__name__": "__main__"}
    for page in ("clients", "applications"):
        exec(find_block(f"docs/reference/python/{page}.md", "python"), names)
    with names["queue"]:
        yield names
        names["app"].close()


def run_example(example: doctest.DocTest, names: dict[str, Any]) -> None:
    example.globs = names
    result = doctest.DocTestRunner(verbose=False).run(example, clear_globs=False)
    assert result.failed == 0


@pytest.mark.costly
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda example: example.name)
def test_example(example: doctest.DocTest, names: dict[str, Any]) -> None:
    run_example(example, names)


@pytest.mark.costly
@pytest.mark.parametrize("tool", ["job_claim", "job_complete", "job_release"])
def test_example_leaves_a_waiting_email_job_alone(tool: str, names: dict[str, Any]) -> None:
    """A reader may paste the example beside real work, and `email` is the kind that the guides use."""
    client = names["client"]
    job_id = client.job_create(kind="email", project="shop").job_id
    (example,) = (example for example in EXAMPLES if example.name.endswith(f".{tool}"))
    run_example(example, names)
    job = client.job(job_id)
    assert (job.state, job.attempts) == ("queued", 0)
