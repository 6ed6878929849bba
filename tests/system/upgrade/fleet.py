"""Run two source trees against one Redis, and check that every job ran once and ended once.

Each version has a server and three members: one connected to Redis, and one to each server. Every member creates jobs
for every other, and for a kind that they all compete for. Before that, each version acts on the other's schedule, lane
and paused kind; see `handover.py`.
"""

import os
import socket
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from contextlib import closing
from itertools import product
from pathlib import Path

from tests.support.servers import HOST, Server, free_port, valkey
from tests.system.upgrade import handover

MEMBER = str(Path(__file__).with_name("member.py"))
CLI = ("-m", "shampoo_queue.cli")
TIMEOUT_SECONDS = 180.0
LOG_LINES = 15


class UpgradeFailed(Exception):
    """The two versions did not work together."""


class Fleet:
    """Python processes of the versions in ``trees``, with their logs in ``folder``."""

    def __init__(self, trees: dict[str, Path], folder: Path) -> None:
        self._trees = trees
        self._folder = folder
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, version: str, url: str, *arguments: str, token: str = "") -> None:
        env = {key: value for key, value in os.environ.items() if not key.startswith("SHAMPOO_")}
        env |= {"PYTHONPATH": str(self._trees[version]), "SHAMPOO_URL": url}
        if token:
            env["SHAMPOO_TOKEN"] = token
        with (self._folder / f"{name}.log").open("wb") as log:
            self._running[name] = subprocess.Popen(
                [sys.executable, *arguments], cwd=self._folder, env=env, stdout=log, stderr=log
            )

    def finish(self, name: str) -> str:
        """Wait for a process to succeed, and return its output."""
        status = self.wait(name)
        if status:
            raise UpgradeFailed(f"{name} exited with status {status}\n{self._tail(name)}")
        return self.read_log(name)

    def wait(self, name: str) -> int:
        """Wait for a process to exit, and return its status."""
        try:
            status = self._running[name].wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise UpgradeFailed(f"{name} did not exit within {TIMEOUT_SECONDS:g} s\n{self._tail(name)}") from None
        del self._running[name]
        return status

    def send_signal(self, names: Iterable[str], signum: int) -> None:
        for name in names:
            self._running[name].send_signal(signum)

    def read_log(self, name: str) -> str:
        return (self._folder / f"{name}.log").read_text()

    def stop(self, names: list[str]) -> None:
        """Shut processes down gracefully."""
        for name in names:
            self._running[name].terminate()
        for name in names:
            self.finish(name)

    def wait_until(self, done: Callable[[], bool], what: str) -> None:
        """Poll until ``done`` returns true. Fail as soon as any process exits."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not done():
            for name, process in self._running.items():
                if process.poll() is not None:
                    raise UpgradeFailed(f"{name} exited early\n{self._tail(name)}")
            if time.monotonic() > deadline:
                logs = "\n".join(map(self._tail, self._running))
                raise UpgradeFailed(f"not within {TIMEOUT_SECONDS:g} s: {what}\n{logs}")
            time.sleep(0.1)

    def close(self) -> None:
        for process in self._running.values():
            process.kill()
            process.wait()

    def _tail(self, name: str) -> str:
        lines = self.read_log(name).splitlines()
        return "\n".join(f"{name}: {line}" for line in lines[-LOG_LINES:])


def run_together(old: Path, new: Path, folder: Path, jobs: int) -> str:
    """Run the fleet with about ``jobs`` jobs per producer and kind, and return a summary. Raises `UpgradeFailed`."""
    trees = {"old": old, "new": new}
    journal = folder / "journal"
    journal.touch()
    with Server(valkey(), folder, "--appendonly", "yes") as redis, closing(Fleet(trees, folder)) as fleet:
        hand_over(fleet, redis.url)
        fleet.start("setup", "old", redis.url, MEMBER, "setup")
        token = fleet.finish("setup").split()[-1]

        urls = {"redis": redis.url}
        ports = {version: free_port() for version in trees}
        for version, port in ports.items():
            fleet.start(f"{version}-server", version, redis.url, *CLI, "serve", f"--port={port}")
            urls[f"{version}-server"] = f"http://{HOST}:{port}"
        fleet.wait_until(lambda: all(map(is_listening, ports.values())), "the servers listen")

        members = {f"{version}-via-{route}": (version, route) for version in trees for route in urls}
        for name, (version, route) in members.items():
            arguments = (MEMBER, name, str(journal), str(jobs), *members, "shared")
            fleet.start(name, version, urls[route], *arguments, token="" if route == "redis" else token)
        fleet.wait_until(lambda: journal.read_text().count("done ") == len(members), "every job has ended")
        fleet.stop(list(members))
        fleet.stop([f"{version}-server" for version in trees])

        # Each version must accept what the other has stored.
        for version, profile in product(trees, ("default", handover.PROFILE)):
            fleet.start(f"{version}-doctor", version, redis.url, *CLI, "doctor", f"--profile={profile}")
            fleet.finish(f"{version}-doctor")
        history = redis.call("XRANGE", "shampoo:{default}:history", "-", "+")

    lines = journal.read_text().splitlines()
    problems = find_problems(lines, [(fields["entity"], fields["event"]) for _, fields in history])
    if problems:
        raise UpgradeFailed("\n".join([f"{len(problems)} problems, such as:", *problems[:LOG_LINES]]))
    runs = Counter(line.split()[2] for line in lines if line.startswith("ran "))
    shares = ", ".join(f"{name} {count}" for name, count in sorted(runs.items()))
    handed_over = f"each version used the other's {', '.join(handover.SUBJECTS)}"
    return f"{handed_over}\n{runs.total()} jobs ran once and ended once: {shares}"


def hand_over(fleet: Fleet, url: str) -> None:
    """Have each version write each sort of record, and the other one use it."""
    for writer, reader in (("old", "new"), ("new", "old")):
        for subject in handover.SUBJECTS:
            for version, action in ((writer, "write"), (reader, "use")):
                name = f"{version}-{action}s-{subject}"
                fleet.start(name, version, url, handover.__file__, action, subject, f"{subject}-of-{writer}")
                fleet.finish(name)


def find_problems(journal: Iterable[str], events: Iterable[tuple[str, str]]) -> list[str]:
    """Compare the members' journal with the history, which is given as pairs of an entity ID and an event."""
    endings = {}
    runs = Counter[str]()
    for line in journal:
        match line.split():
            case ["expect", job_id, ending]:
                endings[job_id] = ending
            case ["ran", job_id, _member]:
                runs[job_id] += 1
    histories = defaultdict(list)
    for entity_id, event in events:
        if event.startswith("job."):
            histories[entity_id].append(event)

    problems = [f"job {job_id} was created by no producer" for job_id in histories.keys() - endings.keys()]
    for job_id, ending in endings.items():
        if runs[job_id] != 1:
            problems.append(f"job {job_id} ran {runs[job_id]} times")
        # A worker may hand back a job that it has not started.
        steps = [event for event in histories[job_id] if event not in ("job.claimed", "job.deferred")]
        if steps != ["job.created", ending]:
            problems.append(f"job {job_id} has the history {histories[job_id]}")
    return problems


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
