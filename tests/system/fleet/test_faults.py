"""A plan of 20 tasks on a clone of this repository, while executors and the conductor are killed at random.

FLEET_SEED chooses the faults. Their timing against the work still varies. Run pytest with ``-rP`` to see the counts.
"""

import os
import re
import shlex
import sys
import time
from collections import Counter
from random import Random

import pytest

from scripts.generate import ROOT
from tests.support.queue import Queue
from tests.system.fleet import executor
from tests.system.fleet.helpers import Shell

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SEED = os.environ.get("FLEET_SEED", "1")
TASKS = [f"task{number:02}" for number in range(20)]
EXECUTOR = shlex.join([sys.executable, "-IS", executor.__file__])
WORK = (
    "shampoo work --kind code --kind check --kind review --checkout --lease-seconds 5 --idle-limit 3 "
    f"--exec {shlex.quote(EXECUTOR)}"
)
CONDUCT = "shampoo conduct ../features.toml"
EVENTS_BETWEEN_KILLS = (2, 8)  # not seconds, or a busy machine would kill processes faster than they start


def write_plan(shell: Shell, random: Random) -> dict[str, list[str]]:
    """Return the tasks that each task comes after."""
    after = {task: random.sample(TASKS[:8], number // 8) for number, task in enumerate(TASKS)}
    lines = [f'repo = "{shell.repo}"', "rounds = 10", "[tasks]"]
    lines += [f'{task} = {{ prompt = "Add {task}.", after = {after[task]} }}' for task in TASKS]
    (shell.folder / "features.toml").write_text("\n".join(lines))
    return after


def count_events(shell: Shell) -> Counter[str]:
    """Count the jobs that the executors have started, by kind, and what went wrong in them."""
    journals = (shell.folder / "journals").iterdir()
    return Counter(line for journal in journals for line in journal.read_text().splitlines())


def conduct_with_kills(shell: Shell, random: Random) -> Counter[str]:
    """Run until the conductor succeeds, and count the kills and remedies."""
    counts = Counter[str]()
    executors = [shell.start(WORK) for _ in range(3)]
    conductor = shell.start(CONDUCT)
    kill_at = random.randint(*EVENTS_BETWEEN_KILLS)
    while conductor.process.poll() != 0:
        assert [terminal.output for terminal in executors if terminal.process.poll() is not None] == []
        if conductor.process.returncode:
            remedies = set(re.findall(r"shampoo job retry [\w-]+", conductor.output))
            assert remedies, conductor.output
            shell.run("\n".join(remedies))
            counts["remedy"] += len(remedies)
            conductor = shell.start(CONDUCT)
        if count_events(shell).total() < kill_at:
            time.sleep(0.1)
            continue
        time.sleep(random.uniform(0, 1.5))
        victim = random.randrange(5)
        group = random.random() < 0.5
        if victim < len(executors):
            executors[victim].kill(group=group)
            executors[victim] = shell.start(WORK)
            counts["killed executor"] += 1
        else:
            conductor.kill(group=group)
            conductor = shell.start(CONDUCT)
            counts["killed conductor"] += 1
        kill_at += random.randint(*EVENTS_BETWEEN_KILLS)
    return counts


@pytest.mark.timeout(900)
def test_twenty_tasks_land_as_twenty_checked_commits(shell: Shell, queue: Queue) -> None:
    random = Random(SEED)
    client = queue.principal("fleet", "p", conductor=True)
    journals = shell.folder / "journals"
    journals.mkdir()
    shell.environment |= {
        "SHAMPOO_URL": queue.engine.url,
        "SHAMPOO_PROFILE": queue.profile,
        "SHAMPOO_PRINCIPAL": "fleet",
        "SHAMPOO_PROJECT": "p",
        "FLEET_SEED": SEED,
        "FLEET_JOURNAL": str(journals),
    }
    shell.run(f"git clone -q {shlex.quote(str(ROOT))} .; git checkout -qB main")
    after = write_plan(shell, random)

    started_at = time.monotonic()
    counts = conduct_with_kills(shell, random) + count_events(shell)
    print(f"seed {SEED}, {time.monotonic() - started_at:.0f} s: {dict(sorted(counts.items()))}")
    assert {"conflict", "failed check", "hang", "killed executor", "killed conductor"} <= counts.keys()
    assert "leftover" not in counts

    commits = shell.run("git rev-list --reverse main..features").split()
    landed: list[str] = []
    for commit in commits:
        shell.run(f"git checkout -q --detach {commit}; {EXECUTOR} check")
        changed = shell.run("git diff --name-only HEAD^ HEAD").split()
        assert all(path.startswith("features/") for path in changed)
        (task,) = re.findall(r"features/(\w+)\.py", " ".join(changed))
        assert set(after[task]) <= set(landed)
        landed.append(task)
    assert sorted(landed) == TASKS
    merged = [lane.result_commit for lane in client.lane_list(limit=100).lanes if lane.merge_state == "merged"]
    assert Counter(merged) == Counter(commits)
    assert shell.run("git for-each-ref refs/heads/lanes") == ""
