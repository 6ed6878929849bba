"""Run rounds of work under faults on one profile, and let all of it be judged after each."""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Collection
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import EngineError
from shampoo_queue.storage.keys import build_key
from tests.soak.client import PROJECTS, STRANGER
from tests.soak.faults import Faults
from tests.soak.fleet import Fleet
from tests.soak.receiver import receiving
from tests.soak.report import COUNTS, Report
from tests.soak.server import Server, has_pump, memory_of
from tests.soak.settling import KEPT, LAST, checked, drained, pruned

ROUND_SECONDS = 30.0
PROFILE = "soak"
CONDUCTORS, WORKERS = ("boss-1", "boss-2"), ("w1", "w2", "w3", LAST)
ASSIGNEE = "w1"
Show = Callable[[str, Report], None]


class Soak:
    """One soak, in a folder of its own with a short path. `run` it once."""

    def __init__(self, folder: Path, report: Report, faults: Collection[str], program: str | None, show: Show) -> None:
        self._folder, self._wanted, self._show = folder, faults, show
        self._server = Server(folder, program)
        self._looked = 0.0
        self.report = report

    def run(self, seconds: float) -> None:
        """Soak until the time is over or something is wrong. Raises `EngineError` when the server does not start."""
        with ExitStack() as stack:
            stack.callback(self._server.kill)
            self._server.start()
            self.report.server = self._server.version()
            uri = stack.enter_context(receiving()) if has_pump() else ""
            fleet = stack.enter_context(Fleet(self._folder))
            self.report.clients = len(fleet.members)
            faults = Faults(fleet, self._server, self._wanted)
            self.report.faults, began = faults.counts, time.monotonic()
            with Shampoo.connect(self._server.url, profile=PROFILE) as shampoo:
                register(shampoo)
            while not self.report.violations and (left := seconds - (time.monotonic() - began)) > 0:
                self._round(fleet, faults, min(ROUND_SECONDS, left), uri)
                self.report.seconds = time.monotonic() - began

    def _round(self, fleet: Fleet, faults: Faults, seconds: float, uri: str) -> None:
        report = self.report
        report.rounds += 1
        folder, seed = self._folder / "journals", f"{report.seed}/{report.rounds}"
        folder.mkdir()
        order: dict[str, Any] = {"url": self._server.url, "profile": PROFILE, "folder": str(folder), "seed": seed}
        with Shampoo.connect(self._server.url, profile=PROFILE) as shampoo:
            order["quorum_id"] = shampoo.registry.open_quorum(PROJECTS[0], [*CONDUCTORS, *WORKERS])
            order["after"] = shampoo.ops.keeping().seq
        fleet.begin({**order, "uri": uri, "assignee": ASSIGNEE})
        faults.inject(random.Random(seed), time.monotonic() + seconds, self._work)
        self._show("draining", report)
        says = fleet.end()
        with Shampoo.connect(self._server.url, profile=PROFILE) as shampoo:
            says += drained(self._server.url, PROFILE, folder / "last.journal")
            self._show("judging", report)
            judge = _judging(order)
            says += [*pruned(shampoo), *checked(shampoo)]
            judged = _heard(judge)
        report.counts.update({name: judged[name] for name in COUNTS})
        report.lanes += judged["lanes"]
        report.violations = [*({"says": [one]} for one in says), *judged["violations"]]
        report.stored.append(self._server.stored())
        for name, pid in {**fleet.lasting(), "server": self._server.pid, "soak": os.getpid()}.items():
            report.memory.setdefault(name, []).append(memory_of(pid))
        if not report.violations:
            shutil.rmtree(folder)
        self._show("judged", report)

    def _work(self) -> None:
        """Count the moves about once a second, while no fault keeps the server away."""
        if time.monotonic() - self._looked > 1:
            self.report.moves = int(self._server.call("HGET", build_key(PROFILE, "profile"), "seq"))
            self._looked = time.monotonic()
        self._show("working", self.report)


def register(shampoo: Shampoo) -> None:
    """Register everybody, and keep little of what is over."""
    for name in (*CONDUCTORS, *WORKERS):
        shampoo.registry.add_principal(name, conductor=name in CONDUCTORS, grants=PROJECTS)
    shampoo.registry.add_principal(STRANGER, grants=["elsewhere"])
    for name, most in KEPT.items():
        shampoo.ops.change_setting(name, most)


def _judging(order: dict[str, Any]) -> subprocess.Popen[str]:
    """Begin to judge the round, in a process whose memory goes with it; return as soon as it has read everything."""
    order = {**order, "conductors": CONDUCTORS, "strangers": [STRANGER]}
    judge = subprocess.Popen(
        [sys.executable, "-m", "tests.soak.verdict", json.dumps(order)],
        cwd=Path(__file__).parents[2],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert judge.stdout
    judge.stdout.readline()
    return judge


def _heard(judge: subprocess.Popen[str]) -> dict[str, Any]:
    said, _ = judge.communicate()
    if judge.returncode:
        raise EngineError(f"the judge ended with status {judge.returncode}")
    judged: dict[str, Any] = json.loads(said)
    return judged
