"""The process that runs one workload.

It sends ``ready`` and then receives two messages per round: a `RoundConfig`, and ``stop``. When the workload has
stopped it sends ``done``. It exits on an unexpected exception, which the fleet reports as a violation.
"""

import gc
import importlib
import os
import threading
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from tests.soak import pipelines
from tests.soak.resuming import run_resuming_worker
from tests.soak.workers import run_busy_worker, run_http_server, run_idle_worker, run_pump
from tests.soak.workload import Session, process_batches, process_single_jobs, produce_jobs, update_lanes

WORKLOADS = {
    "producer": produce_jobs,
    "lanes": update_lanes,
    "batch": process_batches,
    "single": process_single_jobs,
    "busy": run_busy_worker,
    "idle": run_idle_worker,
    "pump": run_pump,
    "documents": pipelines.run_operator,
    "pipeline": pipelines.run_worker,
    "resuming": run_resuming_worker,
    "serve": run_http_server,
}


def _receive(pipe: Connection) -> Any:
    try:
        return pipe.recv()
    except EOFError, ConnectionError:
        os._exit(0)  # the runner is gone


def _run_round(pipe: Connection, workload: str, session: Session) -> None:
    def await_stop() -> None:
        _receive(pipe)
        session.stopped.set()

    threading.Thread(target=await_stop, daemon=True).start()
    with session.queue:
        WORKLOADS[workload](session)


def run_rounds(pipe: Connection, workload: str, principal: str, log: Path, environment: dict[str, str]) -> None:
    """Run rounds until the pipe closes."""
    os.setpgid(0, 0)  # Ctrl-C reaches only the runner, which then stops the clients
    os.environ.clear()  # the fork server has the environment of the first run
    os.environ.update(environment)
    with log.open("ab") as file:
        os.dup2(file.fileno(), 2)
    if workload == "serve":  # beside the running workloads, these imports could take a whole round
        importlib.import_module("shampoo_queue.server.run")
        importlib.import_module("shampoo_queue.server.mcp.endpoint")
    gc.freeze()  # collections need not visit the imported modules
    pipe.send("ready")
    while True:
        _run_round(pipe, workload, Session(_receive(pipe), workload, principal))
        gc.collect()  # the runner samples memory next, and garbage would look like a leak
        pipe.send("done")
