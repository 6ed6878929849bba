"""Passwords, tokens and signing secrets never appear in responses, logs or errors."""

import base64
import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.pump.signing import Signer
from shampoo_queue.transport.topology import resolve_route
from shampoo_queue.transport.urls import SCHEMES, redacted
from shampoo_queue.util.masking import mask_credentials
from tests.server.helpers import CREATE, issue_token
from tests.support.cli import Cli
from tests.support.interfaces import MCP_2025, MCP_2026, Http, encode_mcp_call, spawn_server
from tests.support.queue import Engine, Queue
from tests.support.servers import Server, free_port, valkey

SECRET = "s3cretpassw0rd"
PASSWORD = "s3cr/t:p@ss+w0rd"
JUNK = st.text(st.sampled_from("ab1/:@?#&=%,[]. \n\x00é\\"), max_size=12)
REMOTE_SCHEMES = sorted(set(SCHEMES) - {"embedded", "memory"})
QUERIES = ("", *(f"?{name}{SECRET}" for name in ("password=", "sentinel_password=", "pasword=", "")))
SCALARS = st.none() | st.booleans() | st.integers() | st.text() | st.just(f"whsec_{SECRET}")
deterministic = settings(derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow])


@pytest.mark.costly
@deterministic
@given(st.sampled_from(REMOTE_SCHEMES), JUNK, JUNK, JUNK, st.sampled_from(QUERIES))
def test_malformed_url_does_not_reveal_its_password(scheme: str, user: str, hosts: str, path: str, query: str) -> None:
    for url in (f"{scheme}://{user}:{SECRET}@{hosts}/{path}{query}", f"{scheme}://{hosts}{path}{query}"):
        assert SECRET not in redacted(url)
        try:
            resolve_route(url, "default")
        except ConfigurationError as error:
            assert SECRET not in str(error)  # noqa: PT017 (success is fine too)


@pytest.mark.parametrize("character", "@/:?#;")
@pytest.mark.parametrize(
    "template",
    [
        "redis://:{}@host/0",
        "redis://host:6379/0?password={}",
        "unix:///run/redis.sock?password={}&db=1",
        "redis+sentinel://:other@host/service?sentinel_password={}",
    ],
)
def test_password_is_masked_on_both_sides_of_a_reserved_character(template: str, character: str) -> None:
    url = template.format(f"{SECRET}{character}{SECRET}")
    assert SECRET not in redacted(url)
    assert SECRET not in mask_credentials(url)


@pytest.mark.costly
@deterministic
@given(st.recursive(SCALARS, st.lists, max_leaves=4))
def test_malformed_signing_secrets_are_not_echoed(secrets: Any) -> None:
    try:
        Signer({"p": secrets})
    except ConfigurationError as error:
        assert SECRET not in str(error)  # noqa: PT017 (success is fine too)


def assert_no_secrets(output: list[Any], *tokens: str) -> None:
    """Search for the password and the tokens' secret parts, in plain, percent-encoded and base64 form."""
    text = repr(output)
    for secret in (PASSWORD, *(token[17:] for token in tokens)):
        for form in (secret, quote(secret, safe=""), quote(secret), base64.b64encode(secret.encode()).decode()[:-4]):
            assert form not in text


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    """A profile on a server that requires a password."""
    with Server(valkey(), tmp_path) as server:
        server.call("CONFIG", "SET", "requirepass", PASSWORD)
        url = server.url.replace("://", f"://:{quote(PASSWORD, safe='')}@")
        with closing(Queue(Engine("protected", url, server.stop))) as queue:
            yield queue


def probe(api: Http, token: str) -> Iterator[Any]:
    """Send a token everywhere, including places where it does not belong, and yield the responses."""
    posts = [(f"/v1/tools/{tool}", body) for tool in ("job_claim", "nope", token) for body in (b"{}", b"{", b"[]")]
    posts += [(CREATE, json.dumps({"kind": token, token: 1}).encode()), (f"/{token}?t={token}", b"")]
    posts += [("/mcp", b"{"), ("/mcp", encode_mcp_call(MCP_2025, "nope"))]
    for path, body in posts:
        for credential in (token, token[:-1] + "!"):
            yield api.post(path, body, credential, {"X-Request-Id": token, "Idempotency-Key": token})
    for path in ("/metrics", "/readyz", "/livez", "/", "/v1/tools", "/v1/openapi.json"):
        yield api.http.get(path, headers={"Authorization": f"Bearer {token}"})


@pytest.mark.integration
def test_running_servers_reveal_no_secrets(queue: Queue, capfd: pytest.CaptureFixture[str]) -> None:
    tokens = [issue_token(queue, "c", scope=scope, conductor=True) for scope in ("tools", "ops:write", "metrics")]
    with spawn_server(queue, "--log-level", "debug", "--with-extensions") as (_, url), ExitStack() as cleanup:
        api = Http(queue, url, cleanup)
        responses = [(dict(response.headers), response.text) for token in tokens for response in probe(api, token)]
    log = capfd.readouterr().err
    mcp = Cli(queue).process(
        "mcp", input=encode_mcp_call(MCP_2026, "job_claim") + b"\n", env={"SHAMPOO_TOKEN": tokens[0]}
    )
    assert f"token_id={tokens[0].split('_')[1]}" in log and b"claimed" in mcp.out
    assert_no_secrets([responses, log, mcp, queue.shampoo, queue.snapshot()], *tokens)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["serve --port 0 --log-level debug", "mcp", "token list"])
def test_connection_errors_reveal_no_secrets(queue: Queue, command: str) -> None:
    token, url = issue_token(queue, "c"), queue.engine.url
    unreachable = f"{url.rpartition(':')[0]}:{free_port()}"
    for target in (url.replace("@", "wrong@"), unreachable, url.replace("redis://", "http://")):
        result = Cli(queue).process(*command.split(), "--url", target, env={"SHAMPOO_TOKEN": token})
        assert result.status in (1, 2, 3) and "Traceback" not in result.err
        assert_no_secrets([result], token)
