"""Start the client processes, give them their orders, and replace those that a fault has killed."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from tests.soak.server import has_pump

# Each process: its role, and the principal it acts as. Those of the same principal tell their claims apart by fences.
LASTING = (("create", "boss-1"), ("turn", "w1"), ("run", "w3"), ("review", "boss-1"))  # they live through the soak
MORTAL = (("turn", "w2"), ("single", "w1"), ("run", "w2"), ("review", "boss-2"))  # a fault may kill them
PUMPS = (("pump", "w3"),)
PATIENCE = 60.0  # seconds that a client may take to end a round: longer than it repeats a call


class Member:
    """One client process, and those that take its place when it is killed."""

    def __init__(self, role: str, who: str, number: int, log: Path) -> None:
        self.role, self.who, self.number, self._log = role, who, number, log
        self.order: dict[str, Any] = {}
        self._lives = 0
        self._process = self._start()

    @property
    def pid(self) -> int:
        return self._process.pid

    def _start(self) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "tests.soak.client", self.role, self.who]
        with open(self._log, "ab") as log:
            return subprocess.Popen(
                command,
                cwd=Path(__file__).parents[2],  # where the package is
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                process_group=0,  # an interrupt at the terminal is for the soak to pass on
            )

    def begin(self, order: dict[str, Any]) -> None:
        """Let it play its role in a round."""
        self.order, self._lives = order, self._lives + 1
        life = f"{self.number}-{self._lives}"
        journal = Path(order["folder"]) / f"{life}.journal"
        self._tell(json.dumps({**order, "journal": str(journal), "seed": f"{order['seed']}/{life}"}))

    def _tell(self, line: str) -> None:
        assert self._process.stdin
        with suppress(BrokenPipeError):
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()

    def ask_to_end(self) -> None:
        self._tell("over")

    def end(self) -> list[str]:
        """Wait until it has ended its round, and give what it has to say; one that does not end is killed."""
        late = threading.Timer(PATIENCE, self._process.kill)
        late.start()
        said = None
        while said is None:  # first it said that it is there
            said = self.hear()
        late.cancel()
        return said

    def hear(self) -> list[str] | None:
        """Wait for the next line that it says."""
        assert self._process.stdout
        line = self._process.stdout.readline()
        if line:
            said: list[str] | None = json.loads(line)
            return said
        status = self._process.wait()
        self._process = self._start()
        return [f"{self.role} ended with status {status}"]

    def kill(self) -> None:
        """Kill it where it stands, and let another one go on in its place."""
        self.close()
        self._process = self._start()
        self.begin(self.order)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe
            with suppress(BrokenPipeError):
                pipe.close()

    def signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)


class Fleet:
    """All client processes."""

    def __init__(self, folder: Path) -> None:
        crew = (*LASTING, *(PUMPS if has_pump() else ()), *MORTAL)
        self.members = [Member(role, who, n, folder / "clients.log") for n, (role, who) in enumerate(crew, 1)]
        for member in self.members:
            member.hear()

    def begin(self, order: dict[str, Any]) -> None:
        for member in self.members:
            member.begin(order)

    def end(self) -> list[str]:
        """End the round of all, and give what they have to say."""
        for member in self.members:
            member.ask_to_end()
        return [said for member in self.members for said in member.end()]

    def mortal(self) -> list[Member]:
        return self.members[-len(MORTAL) :]

    def lasting(self) -> dict[str, int]:
        """Give the process ids of those whose memory is watched from beginning to end."""
        return {f"{member.role} {member.number}": member.pid for member in self.members[: -len(MORTAL)]}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members:
            member.close()
