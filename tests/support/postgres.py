"""A throwaway PostgreSQL server."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.programs import require
from tests.support.servers import HOST, free_port, wait_until


@contextmanager
def run_postgres(role: str) -> Iterator[int]:
    """Yield the port of a server that lets a role into the database `postgres` without a password."""
    programs = subprocess.check_output([require("pg_config"), "--bindir"], text=True).strip()
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    port = free_port()

    def is_ready() -> bool:
        return subprocess.run([f"{programs}/pg_isready", "--quiet", f"--host={HOST}", f"--port={port}"]).returncode == 0

    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        initialize = [
            f"{programs}/initdb",
            "--auth=trust",
            "--encoding=UTF8",
            f"--username={role}",
            "--no-sync",
            "data",
        ]
        subprocess.run(initialize, cwd=folder, user=user, check=True)
        serve = [f"{programs}/postgres", "-D", "data", "-h", HOST, "-p", str(port), "-k", "", "-F"]
        with subprocess.Popen(serve, cwd=folder, user=user) as server:
            try:
                wait_until(is_ready, "PostgreSQL starts")
                yield port
            finally:
                server.send_signal(signal.SIGINT)  # unlike SIGTERM, it does not wait for the clients
