"""Helpers shared by the server tests."""

import datetime
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from prometheus_client.parser import text_string_to_metric_families

from shampoo_queue.contract.tokens import TokenScope
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import wait_until

CLAIM = "/v1/tools/job_claim"
CREATE = "/v1/tools/job_create"


def issue_token(queue: Queue, client_id: str, *, scope: TokenScope = "tools", conductor: bool = False) -> str:
    """Register a principal with access to untagged jobs and project ``p``, and return a token for it."""
    queue.principal(client_id, "", "p", conductor=conductor)
    return queue.shampoo.registry.issue_token(client_id, scope=scope).token


def revoke(queue: Queue, token: str) -> str:
    """Revoke a token and return it."""
    queue.shampoo.registry.revoke_token(token.split("_")[1])
    return token


@contextmanager
def pause_writes(queue: Queue) -> Iterator[None]:
    """Make Redis block all writes inside the ``with`` block."""
    wait_until(lambda: b"blocked_clients:0" in queue.command("INFO", "clients"), "no client is blocked")
    queue.command("CLIENT", "PAUSE", 300_000, "WRITE")
    try:
        yield
    finally:
        queue.command("CLIENT", "UNPAUSE")


def wait_for_blocked_write(queue: Queue) -> None:
    """Wait until `pause_writes` is blocking a command."""
    wait_until(lambda: b"blocked_clients:0" not in queue.command("INFO", "clients"), "a write is blocked")


def read_metric(text: bytes, name: str, *labels: str) -> dict[str, float]:
    """Return a metric's samples, keyed by the values of ``labels`` joined with spaces."""
    samples = [sample for family in text_string_to_metric_families(text.decode()) for sample in family.samples]
    return {" ".join(s.labels[label] for label in labels): s.value for s in samples if s.name == name}


def write_certificate(folder: Path) -> Path:
    """Write a self-signed certificate for localhost and its key to one PEM file."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "localhost")])
    start = datetime.datetime(2025, 1, 1, tzinfo=datetime.UTC)
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(start).not_valid_after(start.replace(year=2100))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
    certificate = builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    file = folder / "server.pem"
    file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()) + certificate)
    return file


def scrape(server: RunningServer, queue: Queue) -> bytes:
    """Return the metrics of a profile."""
    response = server.request("GET", "/metrics", token=issue_token(queue, "scraper", scope="metrics"))
    assert (response.status, response.headers["content-type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    return response.body
