"""The version ranges in pyproject.toml."""

import tomllib
from importlib.metadata import version

from scripts.generate import ROOT


def test_no_release_of_uvicorn_is_allowed_beyond_the_tested_one() -> None:
    """The server uses uvicorn's internals. `make test-lowest` runs its tests at the other end of the range."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    (requirement,) = (line for line in extras["serve"] if line.startswith("uvicorn"))
    major, minor, *_ = version("uvicorn").split(".")
    assert requirement.endswith(f",<{major}.{int(minor) + 1}"), "install the newest uvicorn that the range allows"
