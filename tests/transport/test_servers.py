"""The test suite's own servers report startup problems and never outlive the test run."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers import HOST, Server, free_port, valkey, wait_until
from tests.transport.helpers import (
    StartServer,
)

ABANDON_A_SERVER = """
import os, pathlib, sys
from tests.support.servers import Server, valkey
server = Server(valkey(), pathlib.Path(sys.argv[1]))
server.start()
server.pause()
print(server.port, flush=True)
"""


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@pytest.mark.slow
def test_busy_port_is_replaced_unless_it_was_requested(tmp_path: Path) -> None:
    port = free_port()
    with socket.create_server((HOST, port)):
        with pytest.raises(RuntimeError, match=f"port {port}"):
            Server(valkey(), tmp_path, port=port).start()
        server = Server(valkey(), tmp_path)
        server.port = port
        with server:
            assert server.port != port


def test_invalid_option_is_reported(start_server: StartServer) -> None:
    with pytest.raises(RuntimeError, match="no-such-option"):
        start_server("--no-such-option", "1")


@pytest.mark.slow
@pytest.mark.parametrize("exit_statement", ["sys.exit()", "os.kill(os.getpid(), 9)"])
def test_server_exits_with_the_test_process(tmp_path: Path, exit_statement: str) -> None:
    command = [sys.executable, "-c", ABANDON_A_SERVER + exit_statement, str(tmp_path)]
    port = int(subprocess.run(command, cwd=Path(__file__).parents[2], stdout=subprocess.PIPE, check=False).stdout)
    wait_until(lambda: not is_listening(port), "the server exits")
