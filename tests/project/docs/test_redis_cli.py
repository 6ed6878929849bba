"""Run the examples in docs/redis-cli.md and compare their output with the page."""

from __future__ import annotations

import os
import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from shampoo_queue import AttemptError
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Cluster, Server

PAGE = Path(__file__).parents[3] / "docs" / "redis-cli.md"


def populate(queue: Queue) -> dict[str, str]:
    """Use the queue as an application would, and return the shell variables that the page uses."""
    client = queue.principal("app", "shop", conductor=True)
    failed, waiting = (client.job_create(kind="delivery", project="shop").job_id for _ in range(2))
    error = AttemptError("TimeoutError", "no response", "Traceback (most recent call last):\n  ...")
    client.fail(client.job_claim(), error=error)
    return {"FAILED": failed, "WAITING": waiting}


def matches(expected: str, output: str) -> bool:
    """Return whether the expected lines appear in order. `…` matches any non-empty text."""
    lines = iter(output.splitlines())
    patterns = (re.escape(line).replace("…", ".+") for line in expected.splitlines())
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def test_matcher_requires_every_line_in_order() -> None:
    assert matches("a\nb…\nd", "a\nb1\nc\nd\n")
    assert not matches("b\na", "a\nb\n")
    assert not matches("…", "\n")


@pytest.mark.integration
@pytest.mark.parametrize("topology", [Server, Cluster])
def test_examples_print_the_documented_output(tmp_path: Path, topology: type[Server | Cluster]) -> None:
    examples = re.findall(r"```sh\n(.*?)```\n\n```text\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    with topology(require("redis-server"), tmp_path) as server, closing(open_queue(server.url, "default")) as queue:
        env = {**os.environ, **populate(queue)}
        nodes = server.nodes if isinstance(server, Cluster) else [server]
        entry = min(nodes, key=lambda node: node.call("DBSIZE"))  # in a cluster, one that must redirect
        setup = f'redis-cli() {{ {require("redis-cli")} -c -p {entry.port} "$@"; }}\n'
        for commands, expected in examples:
            if "EVAL" in commands:
                for node in nodes:
                    node.call("ACL", "SETUSER", "default", "-fcall", "-function")
                queue.shampoo.client("app").job_claim()
                for node in nodes:
                    node.call("SCRIPT", "FLUSH")
            output = subprocess.check_output(["bash", "-euc", setup + commands], env=env, text=True, timeout=60)
            assert matches(expected, output), f"{commands}\nprinted\n{output}"
        events = [event.event for event in queue.shampoo.history(limit=1_000) if event["actor"] == "ada"]
        assert events == ["job.requeued", "job.failed", "kind.paused"]
        assert queue.problems() == []
