"""Run an application's jobs in a process of their own, where they may fork, replace streams and leave threads."""

import subprocess
import sys
from pathlib import Path

from tests.support.cli import PROGRAM, Cli
from tests.worker.helpers import Harness

COMMAND = (*PROGRAM, "work", "app", "--as", "w", "--burst")
SCRIPT = (sys.executable, "app.py")
APP = """
from shampoo_queue import Shampoo, Worker
worker = Worker()
{source}
if __name__ == "__main__":
    worker.run(Shampoo.connect(), "w", burst=True)
"""


def run_jobs(
    harness: Harness, folder: Path, source: str, command: tuple[str, ...] = COMMAND
) -> subprocess.CompletedProcess[str]:
    """Run the waiting jobs with the handlers that ``source`` registers on its ``worker``."""
    (folder / "app.py").write_text(APP.format(source=source))
    env = Cli(harness.queue).environment()
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=60)
