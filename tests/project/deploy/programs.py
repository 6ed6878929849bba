"""The programs that hold the files of ``deploy/`` against what they are for, as the machine has them."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import click
import pytest
from jsonschema import Draft202012Validator  # type: ignore[import-untyped]

from shampoo_queue.cli.app import shampoo
from shampoo_queue.cli.options import Invocation
from shampoo_queue.cli.work import load_worker
from tests.conftest import IN_CI
from tests.system.interop.install import FOLDER

TOP = Path(__file__).parents[3]
DEPLOY = TOP / "deploy"
_PACKAGED = FOLDER / "deploy" / "bin"


def program(name: str, package: str) -> str:
    """Give the path of a program of the system; without it, fail in CI and skip elsewhere."""
    found = shutil.which(name)
    if found is None:
        assert not IN_CI, f"{name} is always there in CI"
        pytest.skip(f"there is no {name} on PATH: apt-get install {package}")
    return found


def packaged(name: str) -> str:
    """Give the path of a program that ``make foreign`` installs; without it, fail in CI and skip elsewhere."""
    found = shutil.which(name, path=os.pathsep.join((str(_PACKAGED), str(Path(sys.executable).parent))))
    if found is None:
        assert not IN_CI, f"{name} is always there in CI"
        pytest.skip(f"there is no {name}: make foreign")
    return found


def run(*command: str | Path, folder: Path = DEPLOY, env: dict[str, str] | None = None) -> tuple[int, str]:
    """Run a program to its end and give its exit status and what it said."""
    done = subprocess.run(command, cwd=folder, capture_output=True, check=False, timeout=60, env=env)
    return done.returncode, (done.stdout + done.stderr).decode()


_READ = """
import json, sys, yaml
print(json.dumps([list(yaml.safe_load_all(open(name, encoding="utf-8"))) for name in sys.argv[1:]]))
"""


def documents(*files: Path) -> list[Any]:
    """Read YAML files; give all their documents in turn."""
    python = Path(packaged("kubernetes-validate")).with_name("python")
    done = subprocess.run([python, "-c", _READ, *files], capture_output=True, check=True, timeout=60)
    return [document for one in json.loads(done.stdout) for document in one]


def validate(schema: dict[str, Any], document: Any) -> list[str]:
    """Hold a document against a JSON schema; give what is wrong, and where."""
    return sorted(f"{error.json_path}: {error.message}" for error in Draft202012Validator(schema).iter_errors(document))


# The command line ----------------------------------------------------------------------------------------------


def check_line(words: list[str]) -> str:
    """Parse the arguments of a ``shampoo`` line without running it, and give its command.

    Raises `click.UsageError`, and `ConfigurationError` when there is no such worker.
    """
    command: click.Command = shampoo
    context = click.Context(shampoo, info_name="shampoo", obj=Invocation(), **shampoo.context_settings)
    path = []
    while isinstance(command, click.Group):
        words = command.make_parser(context).parse_args(args=list(words))[1]
        if not words:
            break
        name, command, words = command.resolve_command(context, words)  # type: ignore[assignment]
        path.append(name or "")
        context = click.Context(command, parent=context, info_name=name)
    if path[:1] == ["call"]:
        return " ".join(path)
    command.parse_args(context, list(words))
    if path == ["work"]:
        load_worker(context.params["target"])
    return " ".join(path)
