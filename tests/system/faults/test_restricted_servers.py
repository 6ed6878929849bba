"""Everything works on a server that hides its administrative commands and closes idle connections."""

import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cli import Cli
from tests.support.load import add_principals, open_queue
from tests.support.servers import HOST, Server
from tests.system.faults.services import Services

DISABLED = (
    "CONFIG",
    "INFO",
    "CLIENT",
    "ROLE",
    "FUNCTION",
    "SCRIPT",
    "MEMORY",
    "DEBUG",
    "WAIT",
    "COMMAND",
    "KEYS",
    "HELLO",
)
USER = ("--user", "app", "on", ">secret", "~shampoo:*", "resetchannels", "+@all", "-@admin", "-@dangerous")
RENAMED = tuple(word for command in DISABLED for word in ("--rename-command", command, ""))
DENIED = tuple(f"-{command}" for command in DISABLED)


class ServerWithoutInfo(Server):
    def _is_serving(self) -> bool:
        return "Ready to accept connections" in self._log()


@pytest.mark.parametrize(
    ("binary", "restrictions"),
    [
        pytest.param("redis", RENAMED, id="renamed", marks=pytest.mark.integration),
        pytest.param("valkey", DENIED, id="denied", marks=pytest.mark.slow),
    ],
    indirect=["binary"],
)
def test_services_and_commands(binary: str, restrictions: tuple[str, ...], tmp_path: Path, cleanup: ExitStack) -> None:
    server = cleanup.enter_context(ServerWithoutInfo(binary, tmp_path, "--timeout", "1", *USER, *restrictions))
    queue = open_queue(f"redis://app:secret@{HOST}:{server.port}")
    cleanup.enter_context(queue.shampoo)
    add_principals(queue)
    queue.shampoo.registry.grant("c", "*")
    services = Services(queue, tmp_path, cleanup)
    with services.busy(), socket.create_connection((HOST, server.port), timeout=60) as idle:
        assert idle.recv(1) == b""  # The older idle connections have been closed too.
    services.create_jobs()
    services.wait_until_finished()

    scraper, viewer = (queue.shampoo.registry.issue_token("c", scope=scope).token for scope in ("metrics", "ops:read"))
    assert "shampoo_up 1" in services.http.get("/metrics", headers={"authorization": f"Bearer {scraper}"}).text
    overview = services.http.post("/ui/sign-in", data={"token": viewer}, follow_redirects=True)
    assert (overview.status_code, overview.url.path) == (200, "/ui/")
    assert [log.count("cannot check the eviction policy") for log in services.stop()] == [1, 1, 1]
    for command in ("status", "doctor --repair", "doctor --history-only", "prune"):
        result = Cli(queue).run(*command.split(), tty=True)
        assert result.status == 0, result.err
        assert "internal error" not in result.err
        assert b"None" not in result.out
