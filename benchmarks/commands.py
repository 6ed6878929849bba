"""What shell commands cost as jobs: `--exec` against `xargs`, the start of its slots, and a plan's Git commands."""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks.harness import BenchmarkError, Options, Process, Row, Table, median_row, run_server
from shampoo_queue import Shampoo

SLOTS = 8
SHAMPOO = [sys.executable, "-m", "shampoo_queue.cli"]
WORK = [*SHAMPOO, "work", "--as=bench", "--kind=command", f"--concurrency={SLOTS}", "--exec"]
XARGS = ["xargs", f"-P{SLOTS}", "-n1", "sh", "-c", "true"]
# The tasks of each plan, with those that each comes after.
PLANS: dict[str, dict[str, list[str]]] = {
    "4 tasks side by side": {"a": [], "b": [], "c": [], "d": []},
    "4 tasks in a chain": {"a": [], "b": ["a"], "c": ["b"], "d": ["c"]},
}
# The check leaves an ignored file, as most do.
STEPS = ('--code=echo done > "$SHAMPOO_JOB_ID.txt"', "--check=touch check.out", "--review=echo APPROVED")


def measure_commands(options: Options) -> Table:
    """Time `--exec true` and `xargs` in turn, time a worker's start, and count the Git commands of two plans."""
    rounds = range(options.rounds)
    table = {
        f"true, {SLOTS} at a time": median_row([_compare_with_xargs(options) for _ in rounds]),
        f"start of {SLOTS} slots": median_row([_time_start(options) for _ in rounds]),
    }
    for name, tasks in PLANS.items():
        with run_server(options.server) as server, tempfile.TemporaryDirectory(prefix="benchmark-") as folder:
            environment = _prepare_queue(server.url, jobs=0)
            commands = count_git_commands(Path(folder), tasks, environment | {"SHAMPOO_PRINCIPAL": "bench"})
        table[f"plan of {name}"] = {"Git commands a task": commands / len(tasks)}
    return table


def _prepare_queue(url: str, jobs: int) -> dict[str, str]:
    """Create the jobs, and return the environment of a worker for them."""
    with Shampoo.connect(url) as queue:
        queue.registry.add_principal("bench", conductor=True, grants=["bench"])
        queue.client("bench").create_many([{"kind": "command", "project": "bench", "payload": "x"}] * jobs)
    return os.environ | {"SHAMPOO_URL": url}


def _compare_with_xargs(options: Options) -> Row:
    """Return the times from start to exit, so the worker's includes its start."""
    jobs = options.scaled(10_000)
    with run_server(options.server) as server:
        environment = _prepare_queue(server.url, jobs)
        started_at = time.perf_counter()
        with Process([*WORK, "true", "--burst"], environment) as worker:
            worker.wait()
        seconds = time.perf_counter() - started_at
    started_at = time.perf_counter()
    subprocess.run(XARGS, input=b"x\n" * jobs, check=True)
    xargs_seconds = time.perf_counter() - started_at
    return {"seconds": seconds, "xargs seconds": xargs_seconds, "ratio": seconds / xargs_seconds}


def _time_start(options: Options) -> Row:
    """Return the time from a worker's first claim until a command runs in each slot."""
    with run_server(options.server) as server, tempfile.TemporaryDirectory(prefix="benchmark-") as folder:
        environment = _prepare_queue(server.url, SLOTS)
        command = ': > "$SHAMPOO_JOB_FENCE-$SHAMPOO_JOB_ID"; sleep 60'
        with Process([*WORK, command], environment, Path(folder)) as worker:
            worker.wait_for(lambda: len(os.listdir(folder)) == SLOTS)
        files = list(Path(folder).iterdir())
        claimed_at = min(int(file.name.partition("-")[0]) for file in files) / 1000  # a fence is the claim's time
        return {"seconds": max(file.stat().st_mtime for file in files) - claimed_at}


def count_git_commands(
    folder: Path, tasks: Mapping[str, Sequence[str]], environment: Mapping[str, str], steps: Sequence[str] = STEPS
) -> int:
    """Conduct a plan in a new repository, and return how many Git commands the conductor and its workers run."""
    git = shutil.which("git", path=environment["PATH"])
    if not git:
        raise BenchmarkError("git is not on PATH")
    log, wrapper, repo = folder / "log", folder / "bin" / "git", folder / "repo"
    wrapper.parent.mkdir()
    wrapper.write_text(f'#!/bin/sh\necho >> {shlex.quote(str(log))}\nexec {shlex.quote(git)} "$@"\n')
    wrapper.chmod(0o700)
    environment = {**environment, "GIT_CONFIG_GLOBAL": os.devnull, "XDG_DATA_HOME": str(folder / "data")}
    repo.mkdir()
    (repo / ".gitignore").write_text("*.out\n")
    identity = ("-c", "user.name=Benchmark", "-c", "user.email=benchmark@localhost")
    for arguments in (("init", "-qb", "main"), ("add", "."), (*identity, "commit", "-qm", "Start")):
        subprocess.run([git, *arguments], cwd=repo, env=environment, check=True)
    lines = [f'{name} = {{ prompt = "Add a file.", after = {list(after)} }}' for name, after in tasks.items()]
    (folder / "plan.toml").write_text("\n".join(['repo = "repo"', "[tasks]", *lines]))
    environment["PATH"] = f"{wrapper.parent}{os.pathsep}{environment['PATH']}"
    with Process([*SHAMPOO, "conduct", "plan.toml", *steps], environment, folder) as conductor:
        conductor.wait()
    return len(log.read_text())
