"""Helpers for reading and validating the files in ``deploy/``."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
import pytest
import yaml  # type: ignore[import-untyped]

from shampoo_queue.app.loading import load_worker
from shampoo_queue.cli.invocation import Invocation
from shampoo_queue.cli.root import shampoo
from tests.support.servers import Server
from tests.system.interop.install import FOLDER

ROOT = Path(__file__).parents[3]
DEPLOY = ROOT / "deploy"
VALIDATORS = FOLDER / "deploy" / "bin"  # installed by `make interop TIER=all`
SHUTDOWN_MARGIN_SECONDS = 15  # how long a process may need after --grace-seconds
SERVERS = ["valkey", pytest.param("redis", marks=pytest.mark.slow)]


def run(*command: str | Path, cwd: Path = DEPLOY) -> str:
    """Run a program, assert that it succeeds, and return its combined output."""
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False, timeout=120)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


@contextmanager
def spawn(*command: str | Path, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program for the duration of a ``with`` block."""
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


def read_yaml(*names: str) -> list[Any]:
    """Return all documents in the given files, relative to ``deploy/``."""
    return [document for name in names for document in yaml.safe_load_all((DEPLOY / name).read_text("utf-8"))]


def read_shell_blocks() -> list[str]:
    """Return the shell examples in the deployment guide."""
    return re.findall(r"```sh\n(.*?)```", (DEPLOY / "README.md").read_text("utf-8"), re.DOTALL)


def shutdown_seconds(arguments: list[str]) -> int:
    """Return how long a service with these arguments may take to stop."""
    return int(arguments[arguments.index("--grace-seconds") + 1]) + SHUTDOWN_MARGIN_SECONDS


def parse_command(arguments: list[str]) -> str:
    """Parse ``shampoo`` arguments without running them, and return the name of the command.

    Raises:
        click.UsageError: A command, option or value is invalid.
    """
    command: click.Command = shampoo
    context = click.Context(shampoo, info_name="shampoo", obj=Invocation(), **shampoo.context_settings)
    while isinstance(command, click.Group):
        arguments = command.make_parser(context).parse_args(args=list(arguments))[1]
        if not arguments:
            break
        name, subcommand, arguments = command.resolve_command(context, arguments)
        assert subcommand is not None
        command, context = subcommand, click.Context(subcommand, parent=context, info_name=name)
    command.parse_args(context, list(arguments))
    if context.info_name == "work":
        load_worker(context.params["target"])
    return str(context.info_name)


def read_rule(role: str, profile: str) -> str:
    """Return the permissions in a role's ACL file, for one profile."""
    text = (DEPLOY / "redis" / f"{role}.acl").read_text("utf-8")
    return text.partition("#PASSWORD")[2].replace("PROFILE", profile)


def create_user(server: Server, name: str, rule: str) -> str:
    """Create or replace a Redis user whose password is its name, and return its URL."""
    server.call("ACL", "SETUSER", name, "reset", "on", f">{name}", *rule.split())
    return server.url.replace("redis://", f"redis://{name}:{name}@")


@contextmanager
def assert_no_denials(server: Server, ignore: str = "") -> Iterator[None]:
    """Fail if Redis denies anything, even if the caller ignores the error.

    Two commands are optional: CONFIG GET at startup, and the update of the `cli` key after a script had to be loaded.
    """
    server.call("ACL", "LOG", "RESET")
    yield
    with server.client(decode_responses=True) as client:
        entries: Any = client.acl_log(128)
    denied = {entry["object"] for entry in entries if not entry["object"].endswith("}:cli")}
    denied -= {"config|get", "acl|dryrun", ignore}
    assert not denied, denied
