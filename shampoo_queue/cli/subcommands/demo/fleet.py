"""`shampoo demo --fleet`: merge a plan with the real commands and a scripted agent, through four faults."""

import json
import os
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

from shampoo_queue import Shampoo
from shampoo_queue.cli import render
from shampoo_queue.cli.hosting.supervisor import Child
from shampoo_queue.cli.subcommands.services.plan_progress import STEP_STYLES
from shampoo_queue.util.git import Git, without_location

NAME = "demo"  # of the principal and the project
TASKS = ("schema", "api", "ui", "docs")
IDLE_SECONDS = 3
WORK = (
    "work --kind code --kind check --kind review --concurrency 3 --checkout "
    f"--idle-limit {IDLE_SECONDS} --exec ./agent.sh"
)
CONDUCT = "conduct search.toml"

PLAN = """\
repo = "."
[tasks]
schema = { prompt = "Add a table for saved searches." }
api    = { prompt = "Add /searches.", after = ["schema"] }
ui     = { prompt = "Add a page for saved searches.", after = ["schema"] }
docs   = { prompt = "Document both.", after = ["api", "ui"] }
"""

AGENT_SCRIPT = """\
#!/bin/sh
case $SHAMPOO_JOB_KIND in
  code)   my-agent && git add -A && git commit -q --allow-empty -m work ;;
  check)  test -s schema.sql ;;
  review) my-agent --read-only ;;
esac
"""

# A stand-in for a coding agent. Like a real one, it learns of a rejected review or a conflict only from its stdin.
SCRIPTED_AGENT = """\
#!/bin/sh
input=$(cat)
if [ "$1" = --read-only ]; then
  if grep -q INDEX schema.sql; then echo APPROVED; else echo 'The table needs an index on owner.'; fi
  exit
fi
case $SHAMPOO_LANE_BRANCH:$input in
  */schema:*'needs an index'*)
    echo 'CREATE INDEX by_owner ON searches (owner);' >> schema.sql
    echo 'Added the index.' ;;
  */schema:*)
    echo 'CREATE TABLE searches (owner text, query text);' > schema.sql
    echo 'Added the table.' ;;
  */api:*routes.txt* | */ui:*routes.txt*)
    routes=$(grep '^/' routes.txt | sort)
    echo "$routes" > routes.txt
    echo 'Kept both routes.' ;;
  */api:*)
    echo /searches >> routes.txt
    echo 'Added the endpoint.' ;;
  */ui:*)
    echo /saved >> routes.txt
    echo 'Added the page.' ;;
  */docs:*)
    echo 'Thinking...'
    if [ "$SHAMPOO_JOB_ATTEMPT" = 1 ]; then sleep 3600; fi
    sed 's/^/- /' routes.txt > README.md
    echo 'Listed the routes.' ;;
esac
"""

# Ignore the user's Git configuration, because a setting such as commit signing could make the demo fail.
GIT_VARIABLES = {
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_AUTHOR_NAME": "Demo",
    "GIT_AUTHOR_EMAIL": "demo@localhost",
    "GIT_COMMITTER_NAME": "Demo",
    "GIT_COMMITTER_EMAIL": "demo@localhost",
}


def run_fleet(queue: Shampoo, url: str, directory: Path) -> dict[str, list[str]]:
    """Merge the plan in an empty profile. Return a description of each expectation, mapped to what violates it."""
    git = _create_repository(directory / "repo")
    _write_program(directory / "bin" / "my-agent", SCRIPTED_AGENT)
    queue.registry.add_principal(NAME, conductor=True, grants=[NAME])
    variables = GIT_VARIABLES | {
        "PATH": f"{directory / 'bin'}{os.pathsep}{os.environ.get('PATH', os.defpath)}",
        "XDG_DATA_HOME": str(directory / "data"),
        "SHAMPOO_URL": url,
        "SHAMPOO_URL_FILE": "",
        "SHAMPOO_PROFILE": queue.profile,
        "SHAMPOO_PRINCIPAL": NAME,
        "SHAMPOO_PROJECT": NAME,
        "SHAMPOO_DURABILITY": "memory",
    }
    _show_command("cat search.toml", PLAN)
    _show_command("cat agent.sh", AGENT_SCRIPT)
    with chdir(git.directory), _run_worker(variables) as worker:
        _conduct(worker, variables, kill_at="ui")
        status = _conduct(worker, variables)
    if status:
        return {"the conductor merged every task": [f"its output above (exit status {status})"]}
    git.run("merge", "--ff-only", "search")
    _show_command("git merge search && git log --oneline", git.run("log", "--oneline"))
    return _check_results(queue, git)


def _write_program(path: Path, source: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(source, "utf-8")
    path.chmod(0o755)


def _create_repository(path: Path) -> Git:
    _write_program(path / "agent.sh", AGENT_SCRIPT)
    (path / "search.toml").write_text(PLAN, "utf-8")
    (path / "routes.txt").write_text("/home\n", "utf-8")
    git = Git(path, environment=os.environ | GIT_VARIABLES)
    git.run("init", "--initial-branch=main")
    git.run("add", "--all")
    git.run("commit", "--message=Initial commit")
    return git


def _show_command(command: str, output: str = "") -> None:
    render.show_line(f"$ {command}", "bold")
    for line in output.splitlines():
        render.show_line(line)


@contextmanager
def _run_worker(variables: dict[str, str]) -> Iterator[Child]:
    _show_command(f"shampoo {WORK} &")
    child = Child([*shlex.split(WORK), "--log-level=error", "--grace-seconds=0"], 0, **variables)
    try:
        yield child
    finally:
        # Wait for the worker to exit, because its folder is about to be deleted. `with child.process` would not wait
        # for that after Ctrl-C.
        child.process.terminate()
        child.process.wait()


def _conduct(worker: Child, variables: dict[str, str], kill_at: str | None = None) -> int:
    """Run the conductor, show its steps, and return its exit status. It is killed when the task ``kill_at`` starts."""
    _show_command(f"shampoo {CONDUCT}")
    command = [sys.executable, "-P", "-m", "shampoo_queue.cli", *shlex.split(CONDUCT)]
    environment = without_location(os.environ) | variables
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, encoding="utf-8") as process:
        # Kill the conductor if the worker exits. Otherwise the conductor would wait forever for its jobs to be claimed.
        def stop_with_worker() -> None:
            worker.process.wait()
            process.kill()

        threading.Thread(target=stop_with_worker, daemon=True).start()
        try:
            for line in process.stdout or ():
                step = json.loads(line)
                if "task" not in step:
                    continue
                text = f"{step['task']:<6}  {step['step']:<7}  {step['detail']}"
                render.show_line(text, STEP_STYLES.get(step["step"], ""))
                if step["task"] == kill_at and step["step"] != "waiting":
                    render.show_line(f"Killed the conductor (pid {process.pid}); the agents go on", "yellow")
                    return 0
            return process.wait()
        finally:
            process.kill()
            process.wait()


def _check_results(queue: Shampoo, git: Git) -> dict[str, list[str]]:
    client = queue.client(NAME)
    lanes = [client.lane(lane.lane_id) for lane in client.lane_list().lanes]
    merged = sorted(str(lane.result_commit) for lane in lanes if lane.merge_state == "merged")
    commits = sorted(git.run("rev-list", "search").split()[:-1])
    retried = [job.kind for job in queue.ops.jobs().entries if job.attempts > 1]

    def read(name: str) -> str:
        return git.run("show", f"search:{name}")

    def expect(holds: bool, evidence: str) -> list[str]:
        return [] if holds else [evidence]

    return {
        "each task is one commit, though the conductor was killed": expect(
            len(commits) == len(TASKS) and commits == merged, "the log above"
        ),
        "the rejected schema was reworked": expect("INDEX" in read("schema.sql"), "the steps of schema"),
        "the conflict between api and ui was resolved": expect(
            read("routes.txt").split() == ["/home", "/saved", "/searches"], "the steps of api and ui"
        ),
        "the hung agent was stopped and its job retried": expect("code" in retried, "the steps of docs"),
    }
