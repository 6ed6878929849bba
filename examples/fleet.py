"""A conductor and two executors that work on a Git repository. None of them has access to Redis.

    python -m examples.fleet SERVER_URL DIRECTORY

DIRECTORY holds conductor-1.token, worker-1.token and worker-2.token. The repository and worktrees are created there.
"""

import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from shampoo_queue import Client, Shampoo, ShampooError

PROJECT, CONDUCTOR = "examples", "conductor-1"
ASSIGNEES = {"docs": "worker-1", "tests": "worker-2"}  # each task's name is also its job kind and its branch
LEASE_SECONDS = 3  # shorter than agent.sh runs, so the executors must renew


class Fleet(ExitStack):
    """Opens connections and starts executors, each with its own token, and closes them on exit."""

    def __init__(self, url: str, directory: Path) -> None:
        super().__init__()
        self.url = url
        self.tokens = {
            name: (directory / f"{name}.token").read_text().strip() for name in (CONDUCTOR, *ASSIGNEES.values())
        }

    def connect(self, principal: str) -> Client:
        return self.enter_context(Shampoo.connect(self.url, token=self.tokens[principal])).client()

    def start_executor(self, task: str) -> subprocess.Popen[bytes]:
        command = ["shampoo", "work", "--kind", task, "--exec", "./agent.sh", "--lease-seconds", str(LEASE_SECONDS)]
        env = {"PATH": os.environ["PATH"], "SHAMPOO_URL": self.url, "SHAMPOO_TOKEN": self.tokens[ASSIGNEES[task]]}
        process = self.enter_context(subprocess.Popen(command, env=env, cwd=Path(__file__).parent))
        self.callback(process.terminate)
        return process


def git(directory: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=directory, text=True).strip()  # noqa: S607


def create_repository(repo: Path) -> None:
    repo.mkdir()
    git(repo, "init", "--initial-branch=main")
    git(repo, "config", "user.name", "Example")
    git(repo, "config", "user.email", "fleet@example.com")
    git(repo, "commit", "--allow-empty", "--message=Initial commit")


def open_lane(conductor: Client, quorum_id: str, repo: Path, task: str) -> tuple[str, str]:
    """Create a worktree, a lane and a job for a task. Return the IDs of the lane and the job."""
    worktree = str(repo.parent / task)
    git(repo, "worktree", "add", "--quiet", "-b", task, worktree)
    lane_id = conductor.lane_create(
        quorum_id=quorum_id,
        assignee_client_id=ASSIGNEES[task],
        repo=str(repo),
        branch=task,
        base_ref=git(repo, "rev-parse", "main"),
        worktree=worktree,
    ).lane_id
    conductor.lane_set_state(lane_id=lane_id, state="in_progress")
    return lane_id, conductor.enqueue(kind=task, lane_id=lane_id, payload=f"Please write the {task}.\n").job_id


def merge_lane(conductor: Client, assignee: Client, repo: Path, lane_id: str, commit: str) -> str:
    """Take a finished lane through review, merge its commit and return the merge commit."""
    conductor.lane_set_state(lane_id=lane_id, state="done")
    assignee.lane_review(lane_id=lane_id, decision="submit")
    git(repo, "diff", "--check", f"main...{commit}")  # stands in for a real review
    conductor.lane_review(lane_id=lane_id, decision="approve")
    git(repo, "merge", "--no-ff", f"--message=Merge lane {lane_id}", "--", commit)
    merged = git(repo, "rev-parse", "main")
    conductor.lane_merge(lane_id=lane_id, outcome="merged", result_commit=merged)
    return merged


def main(url: str, directory: Path) -> None:
    with Fleet(url, directory) as fleet:
        conductor, repo = fleet.connect(CONDUCTOR), directory / "repo"
        quorum_id = conductor.quorum_open(project=PROJECT, participants=list(fleet.tokens)).quorum_id
        create_repository(repo)
        lanes = {task: open_lane(conductor, quorum_id, repo, task) for task in ASSIGNEES}
        executors = {task: fleet.start_executor(task) for task in ASSIGNEES}

        # Simulate a crash. The agent dies with its executor, and the job is claimed again when its lease expires.
        while executors["tests"].poll() is None and not (directory / "tests" / "tests.txt").exists():
            time.sleep(0.05)
        executors["tests"].kill()
        print("tests: killed the executor midway; starting another")
        fleet.start_executor("tests")

        for task, (lane_id, job_id) in lanes.items():
            commit = conductor.result(job_id, timeout=60)
            merged = merge_lane(conductor, fleet.connect(ASSIGNEES[task]), repo, lane_id, commit)
            print(f"{task}: merged as {merged}")
        conductor.quorum_close(quorum_id=quorum_id)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    try:
        main(sys.argv[1], Path(sys.argv[2]).resolve())
    except (ShampooError, OSError) as error:
        sys.exit(f"error: {error}")
