"""The version ranges in pyproject.toml, and the ceilings in constraints.txt."""

import re
import subprocess
import sys
import tomllib

from scripts.constraints import CONSTRAINTS
from scripts.generate import ROOT

EXTRAS = [
    *("aiohttp", "django", "fakeredis", "h11", "httpx2", "jinja2", "jwt", "mcp", "prometheus_client", "sqlalchemy"),
    *("standardwebhooks", "starlette", "uvicorn", "uvloop", "watchfiles", "yarl"),
]


def test_no_release_of_uvicorn_is_allowed_beyond_the_tested_one() -> None:
    """The server uses uvicorn's internals."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    (requirement,) = (line for line in extras["serve"] if line.startswith("uvicorn"))
    major, minor = re.findall(r"^uvicorn<=(\d+)\.(\d+)", CONSTRAINTS.read_text("utf-8"), re.MULTILINE)[-1]
    assert requirement.endswith(f",<{major}.{int(minor) + 1}"), "run `make constraints`, and then the tests"


def test_lower_bounds_are_the_tested_releases() -> None:
    bounds = re.findall(r'"([\w-]+)(?:\[.*?\])?>=([\w.]+)', (ROOT / "pyproject.toml").read_text("utf-8"))
    ceilings = dict(re.findall(r"^([\w-]+)<=(.+)", CONSTRAINTS.read_text("utf-8"), re.MULTILINE))
    assert len(bounds) > 40
    assert bounds == [(name, ceilings[name]) for name, _ in bounds]


def test_core_needs_no_extra() -> None:
    """Import the library and every command while only the core's dependencies can be imported."""
    script = f"""
import pkgutil, sys
sys.modules.update(dict.fromkeys({EXTRAS}))
from shampoo_queue import App, Shampoo, admin, cli, worker
import shampoo_queue.cli.subcommands as commands
for module in pkgutil.walk_packages(commands.__path__, commands.__name__ + "."):
    __import__(module.name)
"""
    subprocess.run([sys.executable, "-c", script], check=True)
