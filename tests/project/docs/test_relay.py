"""Run the recipe's relay for client certificates, as written except for its addresses and files."""

import ssl
import subprocess
from pathlib import Path

import pytest

from tests.project.docs.pages import find_block
from tests.pump.helpers import send
from tests.pump.sink import Sink
from tests.support.nginx import reverse_proxy
from tests.support.programs import require

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Certificates and their keys. The relay trusts those of the bank and of another company."""
    folder = tmp_path_factory.mktemp("relay")
    for name, host in {"client": "shop", "bank": "localhost", "impostor": "localhost", "other": "x.example"}.items():
        arguments = f"req -x509 -newkey rsa:2048 -nodes -subj /CN={host}/O={name} -keyout {name}.key -out {name}.pem"
        subprocess.run([require("openssl"), *arguments.split()], cwd=folder, check=True, capture_output=True)
    (folder / "ca-certificates.crt").write_text((folder / "bank.pem").read_text() + (folder / "other.pem").read_text())
    return folder


def read_directives(folder: Path, port: int) -> str:
    block = find_block("examples/webhooks/README.md", "nginx")
    _server, _listen, *lines, _end = block.splitlines()
    directives = "\n".join(lines).replace("hooks.bank.example", f"localhost:{port}")
    return directives.replace("/etc/relay", str(folder)).replace("/etc/ssl/certs", str(folder))


@pytest.mark.parametrize(
    ("receiver", "key", "status"),
    [("bank", "RELAY_KEY", 200), ("bank", "guess", 401), ("impostor", "RELAY_KEY", 502), ("other", "RELAY_KEY", 502)],
)
def test_relay_delivers_only_with_its_key_and_to_its_receiver(
    folder: Path, receiver: str, key: str, status: int
) -> None:
    server_names = []
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=folder / "client.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(folder / f"{receiver}.pem", folder / f"{receiver}.key")
    context.sni_callback = lambda _socket, name, _context: server_names.append(name)
    with Sink(context) as sink, reverse_proxy(read_directives(folder, sink.port)) as url:
        result = send(f"{url}/bank", body="account 17", headers={"X-Relay-Key": key})
    assert result.text == f"http:{status}"
    if status == 200:
        (request,) = sink.requests
        assert (request.target, request.body, server_names) == ("/orders", b"account 17", ["localhost"])
        assert b"RELAY_KEY" not in request.raw_headers
    else:
        assert sink.requests == []
