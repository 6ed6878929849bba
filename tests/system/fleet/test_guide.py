"""Follow the agents guide, through a rejected review, a conflict, a hung agent and a killed conductor."""

import subprocess

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.cli.subcommands.demo.fleet import IDLE_SECONDS, SCRIPTED_AGENT
from tests.project.docs.pages import find_block
from tests.support.servers import free_port, is_listening, wait_until
from tests.system.fleet.helpers import Shell, write_program

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/agent-workers.md"
PLAN = find_block("docs/how-to/agents.md", "toml", title="search.toml")
AGENT = find_block(PAGE, "sh", title="agent.sh")
COMMANDS = find_block(PAGE, "sh", heading="Run the workers separately")
HOOK = find_block(PAGE, "sh", title="hooks/update")
SERVER = find_block(PAGE, "sh", heading="Use several machines")
REMOTE_WORKER = find_block(PAGE, "sh", heading="Start a worker on each machine")
REMOTE_CONDUCTOR = find_block(PAGE, "sh", heading="Start the conductor")
WORK, CONDUCT, MERGE = COMMANDS.replace("--idle-limit 600", f"--idle-limit {IDLE_SECONDS}").splitlines()


@pytest.fixture(autouse=True)
def _create_repository(shell: Shell) -> None:
    write_program(shell.bin / "my-agent", SCRIPTED_AGENT)
    write_program(shell.repo / "agent.sh", AGENT)
    (shell.repo / "search.toml").write_text(PLAN)
    (shell.repo / "Makefile").write_text("test:\n\ttest -s schema.sql\n")
    shell.run("echo /home > routes.txt; git init -q; git add Makefile routes.txt; git commit -qm Start")
    write_program(shell.repo / ".git/hooks/update", HOOK)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("route", ["direct", "http"])
def test_plan_is_merged_through_four_faults(shell: Shell, route: str) -> None:
    work = WORK.removesuffix("&")
    conduct = CONDUCT
    principal = "default"
    if route == "http":
        port = free_port()
        shell.start(SERVER.replace("8080", str(port)))
        wait_until(lambda: is_listening(port), "the server listens", 90)
        work = f"{REMOTE_WORKER.splitlines()[0]}\n{work}".replace("8080", str(port))
        conduct = REMOTE_CONDUCTOR.replace("8080", str(port))
        principal = "conductor-1"

    shell.start(work, USER="agent")
    killed = shell.start(conduct)
    wait_until(
        lambda: any(step.get("task") == "ui" and step["step"] != "waiting" for step in killed.steps), "ui starts", 120
    )
    killed.kill()
    assert shell.start(conduct).process.wait() == 0
    shell.run(MERGE)

    assert "INDEX" in (shell.repo / "schema.sql").read_text()
    assert (shell.repo / "README.md").read_text() == "- /home\n- /saved\n- /searches\n"
    assert shell.run("git for-each-ref --format='%(refname)'").split() == ["refs/heads/main", "refs/heads/search"]
    commits = shell.run("git rev-list main").split()[:-1]
    assert len(commits) == 4
    with Shampoo.connect(f"embedded://{shell.folder}/data/shampoo_queue") as queue:
        client = queue.client(principal)
        lanes = client.lane_list().lanes
        assert {lane.result_commit for lane in lanes if lane.merge_state == "merged"} == set(commits)
        jobs = [client.job(job.job_id) for job in queue.ops.jobs(kind="code").entries]
        rounds = sorted(str(job.lane.branch).removeprefix("lanes/search/") for job in jobs if job.lane)
        assert rounds in (
            ["api", "api", "docs", "schema", "schema", "ui"],
            ["api", "docs", "schema", "schema", "ui", "ui"],
        )
        hung = client.job_log(job_id=jobs[0].job_id, cursor="0")
        assert [entry.attempt for entry in hung.entries if "Thinking..." in entry.text][:2] == [1, 2]


def test_hook_keeps_agents_off_the_branches(shell: Shell) -> None:
    with pytest.raises(subprocess.CalledProcessError):
        shell.run("git push . main:search", USER="agent")
    shell.run("git push . main:search", USER="conductor")
