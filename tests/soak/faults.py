"""Do harm at random instants: to client processes, to the server, to connections, to what the server has loaded."""

from __future__ import annotations

import os
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Collection

from tests.soak.fleet import Fleet, Member
from tests.soak.server import Server

FAULTS = {
    "kill": "SIGKILL to a client process",
    "stop": "SIGSTOP and SIGCONT to a client process, for up to two leases",
    "server": "SIGKILL to the server, and a restart",
    "freeze": "SIGSTOP and SIGCONT to the server",
    "cut": "CLIENT KILL of every connection",
    "flush": "SCRIPT FLUSH",
}
WEIGHTS = {"kill": 4, "stop": 4, "server": 1, "freeze": 2, "cut": 5, "flush": 6}
PAUSE = 1.0  # seconds between two faults, on average
STOPPED = 2.2  # seconds that a client stands still, at most
FROZEN = 1.2  # and the server


class Faults:
    """The faults of one soak, one after the other, each chosen by the dice."""

    def __init__(self, fleet: Fleet, server: Server, wanted: Collection[str]) -> None:
        self._fleet, self._server = fleet, server
        acts = (self._kill, self._stop, self._restart, self._freeze, self._cut, self._flush)
        self._acts = {name: act for name, act in zip(FAULTS, acts, strict=True) if name in wanted}
        self.counts: Counter[str] = Counter()
        self._stopped: list[tuple[float, Member]] = []

    def inject(self, dice: random.Random, until: float, tick: Callable[[], None]) -> None:
        """Do harm until an instant of the steady clock, and leave everybody running."""
        due = time.monotonic() + dice.expovariate(1 / PAUSE)
        while (now := time.monotonic()) < until:
            self._let_go(now)
            if self._acts and now >= due:
                name = dice.choices(list(self._acts), [WEIGHTS[one] for one in self._acts])[0]
                self._acts[name](dice)
                self.counts[name] += 1
                due = time.monotonic() + dice.expovariate(1 / PAUSE)
            tick()
            time.sleep(0.02)
        self._let_go(float("inf"))

    def _let_go(self, now: float) -> None:
        for one in [one for one in self._stopped if one[0] <= now]:
            self._stopped.remove(one)
            one[1].signal(signal.SIGCONT)

    def _kill(self, dice: random.Random) -> None:
        dice.choice(self._fleet.mortal()).kill()

    def _stop(self, dice: random.Random) -> None:
        member = dice.choice(self._fleet.members)
        member.signal(signal.SIGSTOP)
        self._stopped.append((time.monotonic() + dice.random() * STOPPED, member))

    def _restart(self, dice: random.Random) -> None:
        self._server.kill()
        time.sleep(dice.random() * 0.3)
        self._server.revive()

    def _freeze(self, dice: random.Random) -> None:
        os.kill(self._server.pid, signal.SIGSTOP)
        time.sleep(dice.random() * FROZEN)
        os.kill(self._server.pid, signal.SIGCONT)

    def _cut(self, _dice: random.Random) -> None:
        self._server.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")

    def _flush(self, _dice: random.Random) -> None:
        self._server.call("SCRIPT", "FLUSH")
