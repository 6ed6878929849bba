"""A scripted agent for `test_faults.py`. FLEET_SEED decides what goes wrong in the n-th job of each task and kind.

Every task adds a module and lists it in an index that it shares with other tasks, so they conflict. Some also take the
next migration number, so they pass the check alone and fail it together.
"""

import os
import subprocess
import sys
import time
from pathlib import Path
from random import Random

FOLDER = Path("features")
INDEXES = 7
HANG_RATE = 0.06
BUG_RATE = 0.2
REJECTION_RATE = 0.1


def record(event: str, task: str) -> int:
    """Add a line to the task's journal, and return how often it has had that event."""
    path = Path(os.environ["FLEET_JOURNAL"], task)
    with path.open("a") as journal:
        journal.write(f"{event}\n")
    return path.read_text().splitlines().count(event)


def code(task: str, random: Random) -> None:
    FOLDER.mkdir(exist_ok=True)
    number = int(task.removeprefix("task"))
    source = "def run(): ...\n"
    if random.random() < BUG_RATE:
        source = "def run(:\n"
    (FOLDER / f"{task}.py").write_text(source)

    index = FOLDER / f"index{number % INDEXES}.txt"
    index.touch()
    lines = index.read_text().splitlines()
    if "=======" in lines:
        record("conflict", task)
    index.write_text("".join(f"{line}\n" for line in sorted({task, *lines}) if line.startswith("task")))

    if number % 6 == 0:
        for migration in FOLDER.glob(f"*-{task}.sql"):
            migration.unlink()
        (FOLDER / f"{len(list(FOLDER.glob('*.sql')))}-{task}.sql").write_text(f"-- {task}\n")
    subprocess.run("git add -A && git commit -q --allow-empty -m work", shell=True, check=True)


def check() -> str | None:
    """Return what is wrong with the working tree."""
    modules = sorted(FOLDER.glob("*.py"))
    for module in modules:
        try:
            compile(module.read_text(), module, "exec")
        except SyntaxError:
            return f"syntax error in {module}"
    listed = sorted(line for index in FOLDER.glob("*.txt") for line in index.read_text().splitlines())
    if listed != [module.stem for module in modules]:
        return "the indexes do not match the modules"
    numbers = [migration.name.partition("-")[0] for migration in FOLDER.glob("*.sql")]
    if len(numbers) != len(set(numbers)):
        return "two migrations have the same number"
    return None


def main() -> None:
    if sys.argv[1:] == ["check"]:
        sys.exit(check())
    kind = os.environ["SHAMPOO_JOB_KIND"]
    task = os.environ["SHAMPOO_LANE_BRANCH"].rpartition("/")[2]
    random = Random(f"{os.environ['FLEET_SEED']} {task} {kind} {record(kind, task)}")
    if random.random() < HANG_RATE:
        record("hang", task)
        Path("unfinished.txt").write_text(f"{task} {kind}")
        time.sleep(3600)
    unfinished = Path("unfinished.txt")
    if unfinished.exists():  # only a code job may find what its own earlier attempt has left
        if (kind, unfinished.read_text()) != ("code", f"{task} code"):
            record("leftover", task)
        unfinished.unlink()
    time.sleep(random.uniform(0, 0.5))  # so that a kill often finds a running job
    if kind == "code":
        code(task, random)
    elif kind == "check":
        problem = check()
        if problem:
            record("failed check", task)
        sys.exit(problem)
    elif random.random() < REJECTION_RATE:
        record("rejection", task)
        print("Please try again.")
    else:
        print("APPROVED")


if __name__ == "__main__":
    main()
