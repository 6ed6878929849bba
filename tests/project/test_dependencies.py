"""The version ranges in pyproject.toml, and the ceilings in constraints.txt."""

import re
import tomllib

from scripts.constraints import CONSTRAINTS, format_ceilings
from scripts.generate import ROOT


def test_no_release_of_uvicorn_is_allowed_beyond_the_tested_one() -> None:
    """The server uses uvicorn's internals. `make test-lowest` runs its tests at the other end of the range."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    (requirement,) = (line for line in extras["serve"] if line.startswith("uvicorn"))
    major, minor = re.findall(r"^uvicorn<=(\d+)\.(\d+)", CONSTRAINTS.read_text("utf-8"), re.MULTILINE)[-1]
    assert requirement.endswith(f",<{major}.{int(minor) + 1}"), "run `make constraints`, and then the tests"


def test_lowest_python_gets_its_own_ceiling_where_it_differs() -> None:
    assert format_ceilings({"a": "1", "b": "5.2", "c": "3"}, {"a": "1", "b": "6.1", "d": "4"}).splitlines() == [
        "a<=1",
        'b<=5.2; python_version == "3.11"',
        'b<=6.1; python_version > "3.11"',
        "c<=3",
        "d<=4",
    ]
