"""A user's repository, and checkouts of it without a queue."""

import os
import subprocess
from contextlib import AbstractContextManager
from pathlib import Path

from shampoo_queue.contract.results import LaneRecord
from shampoo_queue.shell.checkouts import Checkouts
from shampoo_queue.shell.clone import Clone
from shampoo_queue.worker import Job
from tests.support.programs import require


class Project:
    """`tree` is the user's working tree, which scripts know as `$TREE`. `repo` is what a lane names."""

    def __init__(self, folder: Path) -> None:
        require("git")
        self.folder = folder
        self.tree = folder / "my shop"
        self.repo = str(self.tree)
        self.tree.mkdir()
        self.run("git init -qb main")

    def run(self, script: str, clone: Clone | None = None) -> str:
        """Return the output of a script in the user's tree, or in a clone."""
        environment = (clone.environment if clone else dict(os.environ)) | {"TREE": str(self.tree)}
        directory = clone.directory if clone else self.tree
        return subprocess.check_output(["/bin/sh", "-ec", script], cwd=directory, env=environment, text=True).strip()

    def open(self, label: str, **variables: str) -> AbstractContextManager[Clone]:
        fields = dict.fromkeys(LaneRecord.model_fields, "") | {"lane_id": "l", "repo": self.repo, "branch": "main"}
        checkouts = Checkouts.configure(str(self.folder / "checkouts"), [self.repo])
        job = Job(job_id="j", kind=label, project="p")
        return checkouts.open(job, LaneRecord.model_construct(None, **fields), os.environ | variables, label=label)
