"""Helpers shared by the transport tests."""

import asyncio
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

from shampoo_queue.storage.keys import build_key
from shampoo_queue.storage.protocol import BlockingPop, run_step
from shampoo_queue.transport.embedded import EmbeddedServer
from tests.support.client_modes import ClientMode
from tests.support.programs import require
from tests.support.servers import HOST, Server, wait_until

POP = BlockingPop("wake", "test", 60)

StartServer = Callable[..., Server]
StartTls = Callable[..., tuple[Server, int]]


class Certificates:
    """A certificate authority and the certificates "valid", "expired", "other-host" and "name-only"."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.trust = f"ssl_ca_certs={folder}/ca.pem"
        new_key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
        self._openssl(f"req -x509 {new_key} -keyout ca.key -out ca.pem -subj /CN=ca -addext keyUsage=keyCertSign")
        self._openssl(f"req {new_key} -keyout leaf.key -out csr -subj /CN=leaf")
        for name, subject, days in (
            ("valid", f"IP:{HOST}", 2),
            ("expired", f"IP:{HOST}", 0),
            ("other-host", "IP:192.0.2.1", 2),
            ("name-only", "DNS:localhost", 2),
        ):
            (folder / "ext").write_text(f"subjectAltName={subject}")
            self._openssl(f"x509 -req -in csr -out {name}.pem -CA ca.pem -CAkey ca.key -days {days} -extfile ext")
        # Newer OpenSSLs refuse negative days, and a certificate for 0 days is valid until its second ends (RFC 5280).
        time.sleep(1)

    def server_options(self, port: int, name: str = "valid") -> list[str]:
        """Return the options that make a server accept TLS on a port."""
        settings = {
            "port": port,
            "cert-file": self.folder / f"{name}.pem",
            "key-file": self.folder / "leaf.key",
            "ca-cert-file": self.folder / "ca.pem",
            "auth-clients": "no",
            "replication": "yes",
        }
        return [word for setting, value in settings.items() for word in (f"--tls-{setting}", str(value))]

    def _openssl(self, arguments: str) -> None:
        subprocess.run([require("openssl"), *arguments.split()], cwd=self.folder, check=True, capture_output=True)


class Sentinel(Server):
    defaults = ()
    mode = ("--sentinel",)


def monitor(port: int) -> tuple[str, ...]:
    """Return the options that make a sentinel watch a primary as "service"."""
    return ("--sentinel", "monitor", "service", HOST, str(port), "1")


def run_one_job(shampoo: Any) -> None:
    """Check a connection by taking a job through its life cycle."""
    shampoo.registry.add_principal("c", conductor=True, grants=[""])
    client = shampoo.client("c")
    job_id = client.job_create(kind="check", payload="héllo").job_id
    claim = client.job_claim(kind="check")
    assert (claim.job_id, claim.payload) == (job_id, "héllo")
    assert client.complete(claim).state == "completed"


def count_commands(server: Server, name: str) -> int:
    """Return how often the server has run a command."""
    return int(server.call("INFO", "commandstats").get(f"cmdstat_{name}", {}).get("calls", 0))


def count_connections(server: Server) -> int:
    """Return the number of open client connections."""
    return int(server.call("INFO", "clients")["connected_clients"])


def drop_connections(server: Server) -> None:
    """Close every client connection from the server's side."""
    server.call("CLIENT", "KILL", "TYPE", "normal")


def wait_for_disk(folder: Path) -> None:
    """Wait until an embedded server has stored every write. With ``everysec``, SIGKILL could lose the latest."""
    with redis.Redis(unix_socket_path=EmbeddedServer(folder).socket_path, socket_timeout=100) as client:
        client.set("written", "yes")  # WAITAOF waits for this connection's last write, and so for all before it
        assert client.waitaof(1, 0, 60_000) == [1, 0]


def replicate(replica: Server, primary_port: int) -> None:
    """Make a server a replica and wait for its first sync."""
    replica.call("REPLICAOF", HOST, primary_port)
    wait_until(lambda: replica.call("INFO", "replication")["master_link_status"] == "up", "the replica has synced")


async def spin(iterations: int = 20) -> None:
    """Let the event loop run other tasks and notice closed sockets."""
    for _ in range(iterations):
        await asyncio.sleep(0)


def use_connections(shampoo: Any, mode: ClientMode, admin: redis.Redis, count: int) -> None:
    """Make calls that each need a connection at the same time."""

    async def run() -> None:
        calls = []
        for _ in range(count):
            if mode.name == "sync":
                calls.append(asyncio.create_task(asyncio.to_thread(shampoo.execute, run_step(POP))))
            else:
                calls.append(asyncio.create_task(shampoo.transport.run(run_step(POP))))
            await asyncio.to_thread(wait_until, lambda: admin.info()["blocked_clients"] == len(calls), "it waits")
        admin.rpush(build_key("default", "wake", "test"), *range(count))
        await asyncio.gather(*calls)

    mode.runner.run(run())
