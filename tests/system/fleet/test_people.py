"""A plan runs while a person commits to its target, resets, deletes or checks it out, and adds a task.

The agents amend their commits. After each run of the conductor, promises 1 and 2 are checked from Git alone: the check
and the review each record what they saw in a ref. FLEET_SEEDS sets the number of seeds.
"""

import os
import time
from collections import Counter
from random import Random

import pytest

from tests.system.fleet.helpers import Shell, Terminal, write_program

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SEEDS = range(int(os.environ.get("FLEET_SEEDS", "3")))
CONDUCT = "shampoo conduct ../plan.toml --code code --check check --review review"
ACTIONS = ("commit", "commit", "reset", "reset", "delete", "check out", "add a task")
MAX_RUNS = 30
EXIT_SECONDS = 3  # at most, from the conductor's last look at the target until its process has ended

# The first round leaves a file that the review rejects. The second takes it out by rewriting the branch's history.
# Every task also adds a line to one file, so they conflict.
CODE = r"""#!/bin/sh -e
task=${SHAMPOO_LANE_BRANCH##*/}
echo >> "$SCENE/jobs"
if grep -q 'Remove the debug file'; then
  git reset -q --soft "$(git rev-list --first-parent --max-count=2 HEAD | tail -1)"
  rm -f "$task.debug"
elif [ "$task" = a ]; then
  touch "$task.debug"
fi
echo "$SHAMPOO_LANE_ID" > "$task.txt"
lines=$( (cat CHANGES; echo "- $task") | grep '^- ' | sort -u)
echo "$lines" > CHANGES
git add -A
git commit -q --allow-empty -m work
"""
CHECK = r"""#!/bin/sh -e
echo >> "$SCENE/jobs"
if grep -q '^[<=>]' CHANGES; then exit 1; fi
git push -q --force "$SCENE/repo" "HEAD:refs/checked/$(git rev-parse 'HEAD^{tree}')"
"""
REVIEW = r"""#!/bin/sh -e
echo >> "$SCENE/jobs"
set -- $(sed -n 's/.*Its changes are: git diff //p')
if git diff --name-only "$1" "$2" | grep -q debug; then echo 'Remove the debug file.'; exit; fi
git push -q --force "$SCENE/repo" "$1:refs/approved/$SHAMPOO_LANE_ID/base" "$2:refs/approved/$SHAMPOO_LANE_ID/tip"
echo APPROVED
"""


class Person:
    """Acts on the repository between the plan's jobs. A deleted target needs `--restart`."""

    def __init__(self, shell: Shell, random: Random) -> None:
        self.tasks = ["a", "b", "c"]
        self.removed: list[str] = []  # commits that were taken off the target
        self.counts = Counter[str]()
        self.acted_at = 0.0
        self._shell = shell
        self._random = random
        self._actions = random.sample(ACTIONS, 4)
        self._act_at = random.randint(2, 4)
        self._write_plan()

    def _write_plan(self) -> None:
        lines = ['repo = "repo"', "[tasks]", *(f'{task} = {{ prompt = "Add {task}." }}' for task in self.tasks)]
        (self._shell.folder / "plan.toml").write_text("\n".join(lines))

    def watch(self, conductor: Terminal) -> None:
        """Act until the conductor has ended."""
        while conductor.process.poll() is None:
            time.sleep(0.05)
            jobs = len((self._shell.folder / "jobs").read_text())
            if self._actions and jobs >= self._act_at and find_target(self._shell):
                time.sleep(self._random.uniform(0, 1))
                self._act(self._actions.pop(), conductor)
                self.acted_at = time.monotonic()
                self._act_at = jobs + self._random.randint(1, 4)

    def _act(self, action: str, conductor: Terminal) -> None:
        run = self._shell.run
        tip = find_target(self._shell)
        self.counts[action] += 1
        # An update names the old value, so it fails instead of dropping a commit that has just landed.
        if action == "commit":
            name = f"mine{self.counts[action]}"
            run(f"git checkout -q --detach {tip}; touch {name}; git add {name}; git commit -qm {name}")
            run(f"git update-ref refs/heads/plan HEAD {tip} || true")
        elif action == "reset" and tip != run("git rev-parse main"):
            self.removed += run(f"git update-ref refs/heads/plan {tip}~ {tip} && echo {tip} || true").split()
        elif action == "delete":
            run("git update-ref -d refs/heads/plan")
        elif action == "check out":
            run("git checkout -q plan; sleep 3; git checkout -qf --detach")
        elif action == "add a task":
            conductor.process.terminate()
            conductor.process.wait()
            self.tasks.append("d")
            self._write_plan()


def find_target(shell: Shell) -> str:
    return shell.run("git rev-parse --quiet --verify refs/heads/plan || true")


def check_promises(shell: Shell, person: Person, status: int) -> None:
    def list_changes(first: str, second: str) -> list[str]:
        lines = shell.run(f"git diff --unified=0 {first} {second}").splitlines()
        return [line for line in lines if not line.startswith(("index ", "@@ "))]

    commits = shell.run("git rev-list main..refs/heads/plan").split() if find_target(shell) else []
    assert not set(commits) & set(person.removed)
    landed = set()
    for commit in commits:
        lane_id = shell.run(f"git log -1 --format='%(trailers:key=Shampoo-Lane,valueonly)' {commit}")
        if not lane_id:
            continue
        task = shell.run(f"git log -1 --format=%s {commit}").partition(":")[0]
        landed.add(task)
        tree = shell.run(f"git rev-parse '{commit}^{{tree}}'")
        assert shell.run(f"git for-each-ref refs/checked/{tree}"), f"{commit} was not checked"
        shown = list_changes(f"refs/approved/{lane_id}/base", f"refs/approved/{lane_id}/tip")
        assert set(list_changes(f"{commit}~", commit)) <= set(shown), f"{commit} has more than its review showed"
        assert set(shell.run(f"git diff --name-only {commit}~ {commit}").split()) <= {"CHANGES", f"{task}.txt"}
    if status == 0:
        assert landed == set(person.tasks)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", SEEDS)
def test_promises_hold_whatever_a_person_does(shell: Shell, seed: int) -> None:
    for name, source in {"code": CODE, "check": CHECK, "review": REVIEW}.items():
        write_program(shell.bin / name, source)
    (shell.folder / "jobs").touch()
    shell.environment["SCENE"] = str(shell.folder)
    shell.run("git init -q; echo '- start' > CHANGES; git add CHANGES; git commit -qm Start")
    person = Person(shell, Random(seed))

    options = ""
    for _ in range(MAX_RUNS):
        conductor = shell.start(CONDUCT + options)
        person.watch(conductor)
        status = conductor.process.returncode
        if status == 0 and time.monotonic() < person.acted_at + EXIT_SECONDS:
            continue  # the conductor may have ended just before that, and the next run must notice
        check_promises(shell, person, status)
        if status == 0:
            for step in conductor.steps[1:]:
                if step["step"] == "merged":
                    shell.run(f"git merge-base --is-ancestor {step['detail'].removeprefix('as ')} refs/heads/plan")
            print(f"seed {seed}: {dict(person.counts)}")
            return
        is_interrupted = status in (130, -15)
        assert is_interrupted or "--restart" in conductor.output, conductor.output
        options = "" if is_interrupted else " --restart"
    pytest.fail("the plan did not end")
