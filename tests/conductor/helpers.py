"""A real repository, scripted executors and a conductor, which take turns in one thread."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from shampoo_queue import Client
from shampoo_queue.conductor.agents import Commands
from shampoo_queue.conductor.conductor import Conductor, Decisions
from shampoo_queue.conductor.decisions import Write
from shampoo_queue.conductor.opening import open_conductor
from shampoo_queue.conductor.plan import load_plan
from shampoo_queue.contract.results import JobClaimResult, LaneInfo
from tests.support.programs import require

MAX_ROUNDS = 200


def git(directory: Path, *arguments: str) -> str:
    command = [require("git"), "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
    return subprocess.check_output(command, cwd=directory, text=True).strip()


class Scene:
    """By default a code job writes the file `<task>.txt`, checks pass and reviews approve."""

    def __init__(self, client: Client, worker: Client, folder: Path) -> None:
        self.client = client
        self.worker = worker
        self.folder = folder
        self.repo = folder / "repo.git"
        self.work = folder / "work"
        self.plan = folder / "plan.toml"
        self.runs: list[tuple[str, str]] = []  # task and kind
        self.payloads: list[str] = []
        self.code: Callable[[str, str], object] = lambda task, _payload: self.write(f"{task}.txt", task)
        self.check: Callable[[], bool] = lambda: True
        self.review: Callable[[str], str] = lambda _task: "Fine.\nAPPROVED"
        git(folder, "init", "-q", "--bare", "--template=", "--initial-branch=main", "repo.git")
        # A linked worktree shares the repository's refs and objects, which saves a fetch and a push per job.
        tree = git(self.repo, "hash-object", "-w", "-t", "tree", "/dev/null")
        git(self.repo, "branch", "main", git(self.repo, "commit-tree", tree, "-m", "Start"))
        git(self.repo, "worktree", "add", "-q", "--detach", str(self.work), "main")

    def set_plan(self, *tasks: str, settings: str = "") -> None:
        """Write the plan. A task is its name, followed by those that it comes after."""
        lines = ['repo = "repo.git"', settings, "[tasks]"]
        for task in tasks:
            name, *after = task.split()
            lines.append(f'{name} = {{ prompt = "Write {name}.", after = {after} }}')
        self.plan.write_text("\n".join(lines))

    @contextmanager
    def open(self, *, restart: bool = False, commands: Commands | None = None) -> Iterator[Conductor]:
        plan = load_plan(self.plan)
        data = self.folder / "data"
        with open_conductor(
            self.client, plan, data, profile="p", project="shop", restart=restart, commands=commands
        ) as conductor:
            conductor.start()
            yield conductor

    def conduct(self, *, stop_after: Callable[[Write], bool] = lambda _write: False) -> Decisions | None:
        """Start a conductor and run it until nothing moves. Return None if it was stopped after a write."""
        with self.open() as conductor:
            for _ in range(MAX_ROUNDS):
                decided = conductor.decide()
                conductor.note_statuses(decided)
                for task in conductor.plan.tasks:
                    writes = decided[task.name].writes
                    last = next((index for index, write in enumerate(writes) if stop_after(write)), None)
                    if last is not None:
                        for write in writes[: last + 1]:
                            conductor.write(task, write)
                        return None
                if not conductor.apply(decided) and not self.run_jobs():
                    return decided
        raise AssertionError(f"the conductor does not come to rest: {decided}")

    def finish(self) -> dict[str, str]:
        """Conduct until nothing moves, and return each task's step."""
        decided = self.conduct()
        assert decided
        return {name: decision.step for name, decision in decided.items()}

    def run_jobs(self) -> bool:
        """Run every claimable job, and return whether there was one."""
        count = len(self.runs)
        claim = self.worker.job_claim()
        while claim:
            self._run(claim)
            claim = self.worker.job_claim()
        return len(self.runs) > count

    def _run(self, claim: JobClaimResult) -> None:
        lane = self.worker.job(claim.job_id).lane
        assert lane
        task = lane.branch.rpartition("/")[2]
        self.runs.append((task, claim.kind))
        self.payloads.append(claim.payload)
        git(self.work, "checkout", "-q", "--detach", lane.branch)
        finish = {"job_id": claim.job_id, "outcome": "completed", "result_ref": git(self.work, "rev-parse", "HEAD")}
        if claim.kind == "code":
            self.code(task, claim.payload)
            commit = self.commit()
            git(self.repo, "update-ref", f"refs/shampoo/{lane.lane_id}/{commit}", commit)
            finish |= {"result_ref": commit, "result": f"Wrote {task}."}
        elif claim.kind == "review":
            finish["result"] = self.review(task)
        elif not self.check():
            self.worker.append_log(claim, 1, "1 test failed\n")
            finish["outcome"] = "failed"
        self.worker.call("job_finish", finish)

    def write(self, name: str, text: str) -> None:
        (self.work / name).write_text(text + "\n")

    def commit(self) -> str:
        git(self.work, "add", "-A")
        git(self.work, "commit", "-q", "--allow-empty", "-m", f"Work {len(self.runs)}")
        return git(self.work, "rev-parse", "HEAD")

    def push(self, branch: str, name: str, text: str) -> None:
        """Add a commit to a branch, as a person would."""
        git(self.work, "checkout", "-q", "--detach", branch)
        self.write(name, text)
        git(self.repo, "update-ref", f"refs/heads/{branch}", self.commit())

    def lanes(self) -> list[LaneInfo]:
        """Return the lanes, oldest first."""
        return [self.client.lane(entry.lane_id) for entry in reversed(self.client.lane_list().lanes)]

    def subjects(self) -> list[str]:
        """Return the subjects of the commits that the target has gained, oldest first."""
        return git(self.repo, "log", "--reverse", "--format=%s", "main..plan").splitlines()

    def files(self) -> list[str]:
        return git(self.repo, "ls-tree", "--name-only", "plan").split()
