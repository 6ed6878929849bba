"""An agent with Git and the nine tools works for `shampoo conduct`, knowing only what the payload says."""

import re
from contextlib import closing
from pathlib import Path
from typing import Any

import anyio
import pytest
from mcp.client import Client

from tests.server.helpers import issue_token
from tests.server.mcp.helpers import connect, parse
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.system.fleet.helpers import Shell

pytestmark = [pytest.mark.anyio, pytest.mark.integration]

PLAN = 'repo = "."\ncheck = false\n[tasks]\ngreet = { prompt = "Add the line `hello` to words.txt." }\n'
REJECTION = "Also add the line `goodbye`."


async def claim(client: Client, kind: str) -> Any:
    with anyio.fail_after(60):
        while True:
            job = parse(await client.call_tool("job_claim", {"kind": kind, "lease_seconds": 600}))
            if job["claimed"]:
                return job
            await anyio.sleep(0.05)


async def do_code_job(agent: Client, shell: Shell) -> None:
    """Add the line that the payload asks for last, and deliver the commit as it says."""
    job = await claim(agent, "code")
    payload = job["payload"]
    (repo,) = re.findall(r"^Repo: (.+)", payload, re.MULTILINE)
    (branch,) = re.findall(r"^Branch: (.+)", payload, re.MULTILINE)
    (ref,) = re.findall(r"refs/shampoo/[\w-]+/<commit>", payload)
    word = re.findall(r"the line `(\w+)`", payload)[-1]

    clone = shell.folder / job["job_id"]
    shell.run(f"git clone -q --branch {branch} {repo} {clone}")
    commit = shell.run(f"echo {word} >> words.txt; git add -A; git commit -qm work; git rev-parse HEAD", clone)
    shell.run(f"git push -q origin HEAD:{ref.replace('<commit>', commit)}", clone)
    result = await agent.call_tool(
        "job_complete", {"job_id": job["job_id"], "outcome": "completed", "result_ref": commit}
    )
    assert parse(result)["state"] == "completed"


async def review(reviewer: Client, shell: Shell, verdict: str) -> None:
    job = await claim(reviewer, "review")
    assert "job_finish" in job["payload"]
    (branch,) = re.findall(r"^Branch: (.+)", job["payload"], re.MULTILINE)
    commit = shell.run(f"git rev-parse {branch}")
    result = await reviewer.call_tool(
        "job_finish", {"job_id": job["job_id"], "outcome": "completed", "result": verdict, "result_ref": commit}
    )
    assert parse(result)["state"] == "completed"


async def test_agent_reads_a_rejection_and_does_the_rework(queue: Queue, tmp_path: Path) -> None:
    queue.principal("boss", "p", conductor=True)
    with (
        closing(Shell(tmp_path)) as shell,
        RunningServer(queue.engine.url) as nine_tools,
        RunningServer(queue.engine.url, extensions=True) as all_tools,
    ):
        (shell.repo / "words.toml").write_text(PLAN)
        shell.run("git init -q; git commit -q --allow-empty -m Start")
        conductor = shell.start("shampoo conduct words.toml --as boss", None, **Cli(queue).env)
        async with (
            connect(nine_tools, issue_token(queue, "agent")) as agent,
            connect(all_tools, issue_token(queue, "reviewer")) as reviewer,
        ):
            await do_code_job(agent, shell)
            await review(reviewer, shell, REJECTION)
            await do_code_job(agent, shell)
            await review(reviewer, shell, "Both lines are there.\nAPPROVED")
        assert conductor.process.wait() == 0
        assert shell.run("git show words:words.txt") == "hello\ngoodbye"
        assert shell.run("git rev-list --count main..words") == "1"
