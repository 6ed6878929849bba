"""Run the guides' ACL rule and retention limits on a Redis that finished jobs could fill."""

import re
from pathlib import Path

import pytest

from shampoo_queue import JobOutcome
from tests.project.docs.pages import find_commands, find_section
from tests.support.cli import Cli
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.servers import HOST, Server

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/deploy.md"


@pytest.mark.parametrize("denies_info", [False, True])
def test_finished_jobs_do_not_fill_a_small_redis(tmp_path: Path, denies_info: bool) -> None:
    (rule,) = re.findall(r"`(\+@all -@admin [^`]*)`", find_section(PAGE, "Use a managed Redis"))
    options = f"--maxmemory 30mb --appendonly no --user app on >secret {rule}".split()
    settings = []
    if denies_info:
        options.append("-info")
        settings = find_commands("docs/how-to/retention-and-quotas.md", "shampoo", heading="A small or shared Redis")
    with Server(require("redis-server"), tmp_path, *options) as server:
        queue = open_queue(f"redis://app:secret@{HOST}:{server.port}")
        with queue.shampoo:
            client = queue.principal("c", "p", conductor=True)
            for command in settings:
                Cli(queue).done(*command)
            for _ in range(80):  # 40 MB in all
                client.create_many([{"kind": "mail", "project": "p", "payload": "x" * 5000}] * 100)
                claims = client.claim_many(100)
                assert len(claims) == 100
                client.finish_many([JobOutcome(claim, "completed") for claim in claims])
