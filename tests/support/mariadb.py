"""A throwaway MariaDB server."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.programs import require
from tests.support.servers import HOST, free_port, is_listening, wait_until


@contextmanager
def run_mariadb() -> Iterator[int]:
    """Yield the port of a server that lets any role in without a password."""
    port = free_port()
    with tempfile.TemporaryDirectory() as folder:
        # Without grant tables, an empty folder will do, which saves the seconds of `mariadb-install-db`.
        options = [f"--datadir={folder}", f"--socket={folder}/socket", f"--bind-address={HOST}", f"--port={port}"]
        options += ["--skip-grant-tables", "--innodb-flush-log-at-trx-commit=0", "--innodb-log-file-size=32M"]
        if os.geteuid() == 0:
            options.append("--user=root")
        with subprocess.Popen([require("mariadbd"), "--no-defaults", *options]) as server:
            try:
                wait_until(lambda: is_listening(port), "MariaDB starts")
                yield port
            finally:
                server.kill()
