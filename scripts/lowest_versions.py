"""Print the pip requirements of one environment of `make test-lowest`, pinned to the lower bounds in pyproject.toml."""

import argparse
import re
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple

PYPROJECT = Path(__file__).parent.parent / "pyproject.toml"
# This runs in an empty environment, where the `packaging` library is not available.
LOWER_BOUND = re.compile(r"(?P<name>[\w.-]+)(\[.*\])?>=(?P<version>[\w.]+)")
# Applications that move from another queue have both installed for a while.
OTHER_QUEUES = ["celery[redis]==5.5.*", "rq"]


class Environment(NamedTuple):
    """What one environment contains, besides the core and the test tools."""

    extras: list[str]
    neighbors: list[str]  # other packages that must install beside ours
    unpinned: list[str]  # our requirements for which another package needs more than the lower bound


ENVIRONMENTS = {
    "core": Environment([], OTHER_QUEUES, ["tzdata"]),
    "extras": Environment(
        ["memory", "serve", "http", "metrics", "fast", "jwt", "pump", "reload"],
        # The test client of this FastAPI needs httpx, and uses a name that later releases of anyio deprecate.
        [*OTHER_QUEUES, "fastapi==0.115.0", "httpx", "anyio==4.10.*", "flask==3.0.0"],
        ["click", "tzdata", "typing-extensions"],
    ),
    "mcp": Environment(["mcp", "serve", "jwt"], [], ["pydantic", "starlette", "typing-extensions"]),
}


def list_requirements(environment: Environment) -> list[str]:
    """Return the lines of a requirements file, or exit if a requirement has no lower bound."""
    project = tomllib.loads(PYPROJECT.read_text())["project"]
    optional = project["optional-dependencies"]
    declared = list(project["dependencies"])
    for extra in environment.extras:
        declared += optional[extra]
    # FastAPI would bring Starlette into the core's environment, and Flask would bring Jinja and a later click.
    declared += [tool for tool in optional["test"] if not tool.startswith((project["name"], "fastapi", "flask"))]

    lines = list(environment.neighbors)
    for requirement in dict.fromkeys(declared):
        bound = LOWER_BOUND.match(requirement)
        if not bound:
            sys.exit(f"{requirement} has no lower bound; write it as name>=version")
        lines.append(requirement)
        if bound["name"] not in environment.unpinned:
            lines.append(f"{bound['name']}=={bound['version']}")
    return lines


def main() -> None:
    """Print the requirements."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("environment", choices=ENVIRONMENTS)
    environment = ENVIRONMENTS[parser.parse_args().environment]
    print("\n".join(list_requirements(environment)))


if __name__ == "__main__":
    main()
