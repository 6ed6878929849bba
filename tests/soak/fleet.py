"""Start, stop and restart the client processes."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path

from tests.soak.workload import RoundConfig

# (workload, principal). Some processes share a principal, so that only fencing tokens distinguish their claims.
LONG_LIVED = (("producer", "c1"), ("batch", "w1"), ("worker", "w3"), ("lanes", "c1"), ("pump", "w3"))
KILLABLE = (("batch", "w2"), ("single", "w1"), ("worker", "w2"), ("lanes", "c2"))
TIMEOUT_SECONDS = 60.0  # longer than any client retries a call


class ClientProcess:
    """A process that runs one workload. `tests.soak.workload` describes the protocol."""

    def __init__(self, workload: str, principal: str, directory: Path) -> None:
        self.name = f"{workload}-{principal}"
        self.log = directory / f"{self.name}.log"
        self._command = [sys.executable, "-m", "tests.soak.workload", workload, principal]
        self._sessions = 0
        self.process = self._spawn()

    def _spawn(self) -> subprocess.Popen[str]:
        with self.log.open("ab") as log:
            return subprocess.Popen(
                self._command,
                cwd=Path(__file__).parents[2],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                process_group=0,  # Ctrl-C reaches only the runner, which then stops the clients
            )

    def start_round(self, config: RoundConfig) -> None:
        """Start the workload with its own seed and journal."""
        self._config = config
        self._sessions += 1
        self.send(json.dumps(asdict(replace(config, seed=f"{config.seed}-{self.name}-{self._sessions}"))))

    def send(self, line: str) -> None:
        """Write a line to the process. If it has died, the next `expect` reports that."""
        assert self.process.stdin
        with suppress(BrokenPipeError):
            print(line, file=self.process.stdin, flush=True)

    def expect(self, line: str) -> bool:
        """Wait for a line of output. Return False if the process exits first or is killed for hanging."""
        assert self.process.stdout
        watchdog = threading.Timer(TIMEOUT_SECONDS, self.process.kill)
        watchdog.start()
        try:
            return f"{line}\n" in self.process.stdout
        finally:
            watchdog.cancel()

    def restart(self) -> None:
        """Kill the process and continue the round in a new one."""
        self.kill()
        self.process = self._spawn()
        self.start_round(self._config)

    def kill(self) -> None:
        """Send SIGKILL and reap the process."""
        with suppress(BrokenPipeError), self.process:
            self.process.kill()


class Fleet:
    """All client processes. The long-lived ones are never killed, so that memory leaks show."""

    def __init__(self, directory: Path) -> None:
        self.long_lived = [ClientProcess(*spec, directory) for spec in LONG_LIVED]
        self.killable = [ClientProcess(*spec, directory) for spec in KILLABLE]
        self.clients = self.long_lived + self.killable
        for client in self.clients:
            client.expect("ready")

    def start_round(self, config: RoundConfig) -> None:
        """Start every workload."""
        for client in self.clients:
            client.start_round(config)

    def stop_round(self) -> list[str]:
        """Stop every workload, and return a message for each client that crashed or hung."""
        for client in self.clients:
            client.send("stop")
        failed = [client for client in self.clients if not client.expect("done")]
        return [f"{client.name} exited with status {client.process.wait()}, see {client.log}" for client in failed]

    def close(self) -> None:
        """Kill every client."""
        for client in self.clients:
            client.kill()
