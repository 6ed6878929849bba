"""A real nginx in front of a server. Tests that use it are marked ``integration`` or ``slow``."""

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.programs import require
from tests.support.servers import HOST, free_port, wait_until

_TEMPORARY_PATHS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@contextmanager
def reverse_proxy(directives: str, certificate: Path | None = None) -> Iterator[str]:
    """Run nginx on a free port, and yield its URL.

    Args:
        directives: The rest of its ``server`` block, such as ``location / { proxy_pass URL; }``.
        certificate: A PEM file with a certificate and its key, to terminate TLS.
    """
    port = free_port()
    listen = f"listen {HOST}:{port};"
    url = f"http://{HOST}:{port}"
    if certificate:
        listen = f"listen {HOST}:{port} ssl; ssl_certificate {certificate}; ssl_certificate_key {certificate};"
        url = f"https://localhost:{port}"
    paths = " ".join(f"{name}_temp_path {name};" for name in _TEMPORARY_PATHS)
    config = f"pid nginx.pid; events {{}} http {{ access_log off; {paths} server {{ {listen}\n{directives}\n}} }}"
    with TemporaryDirectory() as directory, run_nginx(Path(directory), config, port):
        yield url


@contextmanager
def run_nginx(directory: Path, config: str, port: int) -> Iterator[None]:
    """Run nginx with a complete configuration, once it listens on ``port``."""
    if os.geteuid() == 0:  # nginx would switch to a user that cannot read the directory
        config = f"user root;\n{config}"
    file = directory / "nginx.conf"
    file.write_text(config, "utf-8")
    command = [require("nginx"), "-e", "stderr", "-p", str(directory), "-c", str(file), "-g", "daemon off;"]

    def is_listening() -> bool:
        assert process.poll() is None, "nginx rejected its configuration"
        with socket.socket() as connection:
            return connection.connect_ex((HOST, port)) == 0

    with subprocess.Popen(command) as process:
        try:
            wait_until(is_listening, "nginx starts")
            yield
        finally:
            process.terminate()
