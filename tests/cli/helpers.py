"""Helpers shared by the command line tests."""

import json
import uuid
from collections.abc import Iterator
from typing import Any

import click

from tests.support.cli import Cli

UNKNOWN_ID = str(uuid.UUID(int=0))
CREATE = ["call", "job_create", "--as", "c", "--kind", "k", "--project", "p"]


def add_jobs(cli: Cli, count: int = 1, **arguments: Any) -> list[str]:
    """Create jobs in project `p` through the library."""
    return cli.queue.create(cli.queue.shampoo.client("c"), count, project="p", **arguments)


def add_exhausted_job(cli: Cli, kind: str) -> None:
    """Create a job and use up its attempts."""
    add_jobs(cli, kind=kind)
    worker = cli.queue.shampoo.client("w")
    while claim := worker.job_claim(kind=kind):
        worker.job_release(job_id=claim.job_id)


def json_lines(output: bytes) -> list[Any]:
    """Parse JSON Lines."""
    return [json.loads(line) for line in output.splitlines()]


def walk(command: click.Command, *path: str) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Yield a command and all of its subcommands, each with the words that name it."""
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child
            yield from walk(child, *path, name)
