"""The client processes of the soak test, which run a workload in rounds."""

import multiprocessing
import os
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

from tests.soak.decoding import TOKEN_OWNER
from tests.soak.process import run_rounds
from tests.soak.workload import RoundConfig, name_process
from tests.support.long_run.fleet import Fleet, fetch
from tests.support.servers import HOST, wait_until

# (workload, principal). Some processes share a principal, so that only fencing tokens distinguish their claims.
LONG_LIVED = (
    ("producer", "c1"),
    ("batch", "w1"),
    ("idle", "w3"),
    ("lanes", "c1"),
    ("pump", "w3"),
    ("busy", "w3"),
    ("documents", "c1"),
)
KILLABLE = (
    ("batch", "w2"),
    ("single", "w1"),
    ("lanes", "c2"),
    ("pipeline", "c1"),
    ("pipeline", "c2"),
    ("busy", "w4"),
    ("busy", TOKEN_OWNER),
    ("idle", TOKEN_OWNER),
    ("resuming", "resumer"),
    ("resuming", "resumer2"),
)
PROBED_WORKLOADS = ("busy", "idle")
TIMEOUT_SECONDS = 60.0  # longer than any client retries a call
# Importing the package costs as much as thousands of calls, so new processes are forked from one that has done it.
PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload(["tests.soak.runner", "shampoo_queue.server.run", "shampoo_queue.server.mcp.endpoint"])


class ClientProcess:
    """A process that runs one workload. `tests.soak.process` describes the protocol."""

    def __init__(self, workload: str, principal: str, directory: Path) -> None:
        self.workload = workload
        self.name = name_process(workload, principal)
        self.log = directory / f"{self.name}.log"
        self._arguments = workload, principal, self.log, dict(os.environ)
        self._sessions = 0
        self.crashes: list[str] = []

    @property
    def pid(self) -> int:
        """The process ID, once it is started."""
        assert self.process.pid
        return self.process.pid

    @property
    def running(self) -> bool:
        """Whether the process is alive."""
        return self.process.is_alive()

    def start(self) -> None:
        """Start a process that waits for a round."""
        self._pipe, child_pipe = PROCESSES.Pipe()
        with child_pipe:
            self.process = PROCESSES.Process(target=run_rounds, args=(child_pipe, *self._arguments))
            self.process.start()

    def start_round(self, config: RoundConfig) -> None:
        """Start the workload with its own seed and journal."""
        self._config = config
        self._sessions += 1
        self.send(replace(config, seed=f"{config.seed}-{self.name}-{self._sessions}"))

    def send(self, message: RoundConfig | str) -> None:
        """Send a message to the process. If it has died, the next `expect` reports that."""
        with suppress(ConnectionError):
            self._pipe.send(message)

    def send_signal(self, number: int) -> None:
        """Signal the process, unless it has exited."""
        if self.running:
            os.kill(self.pid, number)

    def expect(self, message: str) -> bool:
        """Wait for a message. Return False if the process exits first or is killed for hanging."""
        try:
            while self._pipe.poll(TIMEOUT_SECONDS):
                if self._pipe.recv() == message:
                    return True
        except EOFError, ConnectionError:
            self.process.join(TIMEOUT_SECONDS)  # let it write its traceback
        self.kill()
        return False

    def restart(self) -> None:
        """Kill the process and continue the round in a new one."""
        self.replace()
        self.start_round(self._config)

    def replace(self) -> None:
        """Kill the process, and start one that waits for a round."""
        if not self.running:
            self.record_crash()
        self.kill()
        self.start()

    def record_crash(self) -> None:
        """Note that the process has exited or hung."""
        self.crashes.append(f"{self.name} exited with status {self.process.exitcode}, see {self.log}")

    def kill(self) -> None:
        """Send SIGKILL and reap the process."""
        self.process.kill()
        self.process.join()


class SoakFleet(Fleet):
    """All client processes and ``shampoo serve``. The long-lived ones are never killed, so that memory leaks show."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        super().__init__(stack, directory)
        self.start_receiver()
        self.long_lived = [self._start_client(*spec) for spec in LONG_LIVED]
        self.killable = [self._start_client(*spec) for spec in KILLABLE]
        self.http_server = self._start_client("serve", "operator")
        self.clients = self.long_lived + self.killable
        self.processes = [self.http_server, *self.clients]
        self.worker_names = [client.name for client in self.clients if client.workload in PROBED_WORKLOADS]
        for process in self.processes:
            process.expect("ready")

    def start_round(self, config: RoundConfig) -> None:
        """Start every workload."""
        self._http_port = config.http_port
        for process in self.processes:
            process.start_round(config)

    def await_http_server(self) -> None:
        """Wait until ``shampoo serve`` answers. Raises `TimeoutError`."""

        def answers() -> bool:
            fetch(f"http://{HOST}:{self._http_port}/livez")
            return True

        wait_until(answers, f"the HTTP server answers; see {self.http_server.log}", TIMEOUT_SECONDS)

    def stop_round(self) -> list[str]:
        """Stop every workload, and return a message for each process that crashed or hung."""
        for client in self.clients:
            client.send("stop")
        for client in self.clients:
            if not client.expect("done"):
                client.record_crash()
        self.http_server.replace()  # last, because its workers need it to shut down
        return [crash for process in self.processes for crash in process.crashes]

    def _start_client(self, workload: str, principal: str) -> ClientProcess:
        client = ClientProcess(workload, principal, self.directory)
        return self.start(client.name, client)
