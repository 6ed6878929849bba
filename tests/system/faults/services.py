"""Real ``shampoo work``, ``shampoo pump`` and ``shampoo serve`` processes on one profile."""

import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx2

from shampoo_queue.contract.errors import Unavailable
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue
from tests.support.servers import HOST, free_port, wait_until

# The handler does what the pump does, so that one receiver sees and can hold the jobs of both.
APP = """
import json, urllib.request
from shampoo_queue.worker import Worker

worker = Worker()

@worker.handles("k")
def call_receiver(job):
    urllib.request.urlopen(json.loads(job.payload)["uri"], b"").close()
"""


class _Receiver(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__((HOST, 0), _Handler)
        self.paths: list[str] = []
        self.responding = threading.Event()
        self.responding.set()


class _Handler(BaseHTTPRequestHandler):
    server: _Receiver

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.server.paths.append(self.path)
        self.server.responding.wait()
        self.send_response_only(204)
        self.send_header("connection", "close")
        self.end_headers()


class Services:
    """The three processes, with default settings. Jobs are created through the HTTP API."""

    def __init__(self, queue: Queue, folder: Path, cleanup: ExitStack) -> None:
        self._queue, self._folder, self._cleanup = queue, folder, cleanup
        self._created = 0
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._receiver = cleanup.enter_context(_Receiver())
        threading.Thread(target=self._receiver.serve_forever, args=(0.02,), daemon=True).start()
        cleanup.callback(self._receiver.shutdown)

        port = free_port()
        (folder / "app.py").write_text(APP)
        self._start("work", "app", "--as", "w")
        self._start("pump", "--as", "w", "--allow-network", f"{HOST}/32")
        self._start("serve", "--port", str(port))
        token = queue.shampoo.registry.issue_token("c").token
        headers = {"authorization": f"Bearer {token}"}
        self.http = cleanup.enter_context(httpx2.Client(base_url=f"http://{HOST}:{port}", headers=headers, timeout=60))
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        def ready() -> bool:
            self._check_running()
            with suppress(httpx2.ConnectError):
                return self.http.get("/readyz").is_success
            return False

        wait_until(ready, "the server is ready")

    def create_jobs(self, count: int = 5) -> None:
        """Create ``count`` jobs for the worker and as many for the pump, resending after a 503."""
        for kind in ("k", "delivery") * count:
            self._create_job(kind)

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Keep a job running in the worker and in the pump during the block."""
        expected = len(self._receiver.paths) + 2
        self._receiver.responding.clear()
        try:
            self.create_jobs(1)
            wait_until(lambda: len(self._receiver.paths) >= expected, "both jobs are running")
            yield
        finally:
            self._receiver.responding.set()

    def wait_until_finished(self) -> None:
        """Wait until every job created so far has run and is completed. Retention may have deleted some."""

        def finished() -> bool:
            self._check_running()
            with suppress(Unavailable):
                counts = self._queue.shampoo.ops.status().jobs
                return {status for status, count in counts.items() if count} == {"completed", "finished"}
            return False

        wait_until(finished, "every job is completed")
        assert len(set(self._receiver.paths)) == self._created

    def stop(self) -> list[str]:
        """Stop the processes, check that nothing went wrong in them, and return their logs."""
        for process in self._processes.values():
            process.terminate()
        for name, process in self._processes.items():
            assert process.wait(60) == 0, name
        logs = [(self._folder / f"{name}.log").read_text() for name in self._processes]
        assert not [log for log in logs if "Traceback" in log or "internal error" in log]
        return logs

    def _create_job(self, kind: str) -> None:
        self._created += 1
        payload = json.dumps({"uri": f"http://{HOST}:{self._receiver.server_port}/{self._created}"})

        def accepted() -> bool:
            job, headers = {"kind": kind, "project": "p", "payload": payload}, {"idempotency-key": str(self._created)}
            response = self.http.post("/v1/tools/job_create", json=job, headers=headers)
            assert response.status_code in (200, 503), response.text
            return response.is_success

        wait_until(accepted, "the job is accepted")

    def _start(self, name: str, *arguments: str) -> None:
        path = self._folder / f"{name}.log"
        with path.open("wb") as log:
            env = Cli(self._queue).environment()
            process = subprocess.Popen([*PROGRAM, name, *arguments], cwd=self._folder, env=env, stderr=log)
        self._processes[name] = self._cleanup.enter_context(process)
        self._cleanup.callback(lambda: print(name, path.read_text()[-3000:]))  # pytest shows this after a failure
        self._cleanup.callback(process.kill)

    def _check_running(self) -> None:
        assert [name for name, process in self._processes.items() if process.poll() is not None] == []
