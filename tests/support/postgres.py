"""A throwaway PostgreSQL server, and a PgBouncer in front of it."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.programs import require
from tests.support.servers import HOST, free_port, is_listening, wait_until

USER = "nobody" if os.geteuid() == 0 else None  # both refuse to run as root
PGBOUNCER_CONFIG = """
[databases]
* = host={host} port={server_port} user={role}
[pgbouncer]
listen_addr = {host}
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
"""


@contextmanager
def run_postgres(role: str) -> Iterator[int]:
    """Yield the port of a server that lets a role into the database `postgres` without a password."""
    programs = subprocess.check_output([require("pg_config"), "--bindir"], text=True).strip()
    port = free_port()

    def is_ready() -> bool:
        return subprocess.run([f"{programs}/pg_isready", "--quiet", f"--host={HOST}", f"--port={port}"]).returncode == 0

    with tempfile.TemporaryDirectory() as folder:
        if USER:
            shutil.chown(folder, USER)
        initialize = [
            f"{programs}/initdb",
            "--auth=trust",
            "--encoding=UTF8",
            f"--username={role}",
            "--no-sync",
            "data",
        ]
        subprocess.run(initialize, cwd=folder, user=USER, check=True, stdout=subprocess.DEVNULL)
        serve = [f"{programs}/postgres", "-D", "data", "-h", HOST, "-p", str(port), "-k", "", "-F"]
        with subprocess.Popen(serve, cwd=folder, user=USER) as server:
            try:
                wait_until(is_ready, "PostgreSQL starts")
                yield port
            finally:
                server.send_signal(signal.SIGINT)  # unlike SIGTERM, it does not wait for the clients


@contextmanager
def run_pgbouncer(server_port: int, role: str, *settings: str) -> Iterator[int]:
    """Yield the port of a PgBouncer that pools by transaction."""
    port = free_port()
    with tempfile.NamedTemporaryFile("w") as config:
        config.write(PGBOUNCER_CONFIG.format(host=HOST, server_port=server_port, port=port, role=role))
        config.write("\n".join([*settings, ""]))
        config.flush()
        os.chmod(config.name, 0o644)
        with subprocess.Popen([require("pgbouncer"), config.name], user=USER) as bouncer:
            try:
                wait_until(lambda: is_listening(port), "PgBouncer starts")
                yield port
            finally:
                bouncer.kill()
