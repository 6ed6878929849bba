"""A server that each test may stop or reconfigure, and clients for both drivers."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.client_modes import ClientMode
from tests.support.programs import require
from tests.support.proxy import Proxy
from tests.support.queue import Engine, Queue
from tests.support.servers import HOST, Server, free_port, valkey
from tests.transport.helpers import Certificates, StartServer, StartTls


@pytest.fixture(params=["sync", "async"])
def mode(request: pytest.FixtureRequest) -> Iterator[ClientMode]:
    """Run a test once per I/O driver."""
    with closing(ClientMode(request.param)) as mode:
        yield mode


@pytest.fixture
def start_server(tmp_path: Path) -> Iterator[StartServer]:
    """A function that starts a server with extra options. The server is killed after the test."""
    with ExitStack() as cleanup:

        def start(*options: str, binary: str | None = None, server_class: type[Server] = Server) -> Server:
            server = server_class(binary or valkey(), tmp_path, *options)
            server.start()
            cleanup.callback(server.kill)
            return server

        yield start


@pytest.fixture
def server(start_server: StartServer) -> Server:
    """A server for this test alone, which keeps its data across restarts."""
    return start_server("--appendonly", "yes", "--appendfsync", "always")


@pytest.fixture
def proxy(server: Server) -> Iterator[Proxy]:
    with Proxy((HOST, server.port)) as proxy:
        yield proxy


@pytest.fixture
def private_queue(server: Server) -> Iterator[Queue]:
    """An audited profile on that server, with a conductor named "c"."""
    with closing(Queue(Engine("private", server.url, lambda: None))) as queue:
        queue.principal("c", "", conductor=True)
        yield queue
        assert queue.problems() == []


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def start_tls(start_server: StartServer, certificates: Certificates) -> StartTls:
    """A function that starts Redis and returns it with its TLS port. The embedded Valkey has no TLS."""

    def start(*options: str, certificate: str = "valid", server_class: type[Server] = Server) -> tuple[Server, int]:
        port = free_port()
        tls = certificates.server_options(port, certificate)
        return start_server(*tls, *options, binary=require("redis-server"), server_class=server_class), port

    return start
