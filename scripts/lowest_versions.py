"""Print pip constraints that pin everything `make test` installs to its lower bound in pyproject.toml."""

from __future__ import annotations

import argparse
import re
import sys
import tomllib
from importlib import metadata
from pathlib import Path

PYPROJECT = Path(__file__).parent.parent / "pyproject.toml"
TOOLING_EXTRAS = {"dev", "docs"}
# This runs in an empty environment, where the `packaging` library is not available.
LOWER_BOUND = re.compile(r"(?P<name>[\w.-]+)(\[.*\])?[>=]=(?P<version>[\w.]+)")


def read_lower_bounds() -> list[tuple[str, str]]:
    """Return the name and lowest version of each requirement, or exit if one has no lower bound."""
    project = tomllib.loads(PYPROJECT.read_text())["project"]
    requirements = list(project["dependencies"])
    for extra, members in project["optional-dependencies"].items():
        if extra not in TOOLING_EXTRAS:
            requirements += members

    bounds = set()
    for requirement in requirements:
        if match := LOWER_BOUND.match(requirement):
            bounds.add((match["name"], match["version"]))
        elif not requirement.startswith(project["name"]):
            sys.exit(f"{requirement} has no lower bound; write it as name>=version")
    return sorted(bounds)


def main() -> None:
    """Print the constraints, or compare them with the installed versions."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail unless exactly these versions are installed")
    check = parser.parse_args().check
    for name, version in read_lower_bounds():
        if not check:
            print(f"{name}=={version}")
        elif not re.fullmatch(rf"{re.escape(version)}(\.0)*", installed := metadata.version(name)):
            sys.exit(f"{name} {installed} is installed instead of {version}; remove {sys.prefix} and try again")


if __name__ == "__main__":
    main()
