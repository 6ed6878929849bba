"""Fixtures for the command line tests."""

import pytest

from tests.cli.helpers import add_exhausted_job, add_jobs
from tests.support.cli import Cli
from tests.support.queue import Queue


@pytest.fixture
def cli(queue: Queue) -> Cli:
    """A profile with conductor `c` and worker `w`, both granted project `p`."""
    queue.principal("c", "p", conductor=True)
    queue.principal("w", "p")
    return Cli(queue)


@pytest.fixture
def populated(cli: Cli) -> Cli:
    """Twelve queued jobs of kind `k`, plus one claimed and one exhausted job of kind `l`."""
    add_exhausted_job(cli, "l")
    add_jobs(cli, kind="l")
    assert cli.queue.shampoo.client("w", holder="host/1").job_claim(kind="l")
    add_jobs(cli, 12, payload="x")
    return cli
