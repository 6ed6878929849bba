"""Inject faults at random times."""

import random
import signal
import time
from collections import Counter
from collections.abc import Sequence

from tests.soak import clock
from tests.soak.fleet import ClientProcess, SoakFleet
from tests.soak.workload import MAX_STALL_SECONDS
from tests.support.long_run.schedule import Schedule
from tests.support.servers import Server

# Name to relative frequency.
FAULTS = {
    "kill-client": 4,
    "pause-client": 4,
    "kill-server": 1,
    "pause-server": 2,
    "kill-http-server": 1,
    "disconnect": 5,
    "flush-scripts": 6,
    "step-clock": 1,
}
MEAN_INTERVAL_SECONDS = 1.0
MAX_SERVER_PAUSE_SECONDS = 1.2
MAX_SERVER_DOWN_SECONDS = 0.3
MAX_CLOCK_STEP_MS = 500


class FaultInjector:
    """Injects the enabled faults one after another, and counts them."""

    def __init__(self, fleet: SoakFleet, server: Server, enabled: Sequence[str], seed: int) -> None:
        self._fleet = fleet
        self._server = server
        self._enabled = {name: FAULTS[name] for name in enabled}
        self._schedule = Schedule(lambda: self._resume_clients(time.monotonic()), poll_seconds=0.02)
        self._rng = random.Random(seed)
        self._resume_at: dict[ClientProcess, float] = {}
        self.counts: Counter[str] = Counter()
        self.repeated_times = clock.RepeatedTimes()

    def reset_clock(self) -> None:
        """Undo the clock steps between rounds, so that they do not add up."""
        self._server.call("DEL", clock.OFFSET_KEY)
        self.repeated_times = clock.RepeatedTimes()

    def run(self, seconds: float) -> None:
        """Inject faults for about `seconds`, and leave every process running."""
        self._schedule.restart()
        plan = self._schedule.draw(self._rng, self._enabled, MEAN_INTERVAL_SECONDS)
        self._schedule.follow(plan, self._inject, until=seconds)
        for name in self._enabled:
            if not self.counts[name]:  # even a short run includes every fault
                self._inject(name)
                self._schedule.wait(0.2)
        self._schedule.wait_until(seconds)
        self._resume_clients(float("inf"))
        self._fleet.await_http_server()  # Its outage lasts until it has started again, which takes long under load.

    def _resume_clients(self, now: float) -> None:
        for client, resume_at in list(self._resume_at.items()):
            if resume_at <= now:
                client.send_signal(signal.SIGCONT)
                del self._resume_at[client]

    def _inject(self, name: str) -> None:
        match name:
            case "kill-client":
                self._rng.choice(self._fleet.killable).restart()
            case "pause-client":
                client = self._rng.choice(self._fleet.processes)
                client.send_signal(signal.SIGSTOP)
                self._resume_at[client] = time.monotonic() + self._rng.uniform(0, MAX_STALL_SECONDS)
            case "kill-server":
                self._server.kill()
                time.sleep(self._rng.uniform(0, MAX_SERVER_DOWN_SECONDS))
                self._server.revive()
            case "pause-server":
                self._server.pause()
                time.sleep(self._rng.uniform(0, MAX_SERVER_PAUSE_SECONDS))
                self._server.resume()
            case "kill-http-server":
                self._fleet.http_server.restart()
            case "disconnect":
                self._server.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
            case "flush-scripts":
                self._server.call("SCRIPT", "FLUSH")
                self._server.call("FUNCTION", "FLUSH")
            case "step-clock":
                self.repeated_times.add(*clock.step_back(self._server, self._rng.randint(1, MAX_CLOCK_STEP_MS)))
            case _:
                raise ValueError(f"unknown fault {name!r}")
        self.counts[name] += 1
