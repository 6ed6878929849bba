"""Every interface through a real nginx, in the configurations that people write."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import httpx2
import pytest

from shampoo_queue import Shampoo, Worker
from tests.project.docs.pages import find_block
from tests.server.helpers import issue_token, write_certificate
from tests.server.ui.driver import TIMEOUT_SECONDS, start_driver
from tests.support.bulk import collect_results
from tests.support.http_server import RunningServer
from tests.support.nginx import reverse_proxy
from tests.support.queue import Queue

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

UPSTREAM = "http://127.0.0.1:8080"
GUIDE_LOCATION = find_block("docs/how-to/proxy.md", "nginx", heading="Configure nginx")


class Setup(NamedTuple):
    """nginx's directives, and the server's settings."""

    directives: str
    root_path: str = ""
    tls: bool = False
    cookie: str = "shampoo"


SETUPS = {
    "plain": Setup(f"location / {{ proxy_pass {UPSTREAM}; }}"),
    "host-without-port": Setup(f"location / {{ proxy_pass {UPSTREAM}; proxy_set_header Host $host; }}"),
    "tls": Setup(f"location / {{ proxy_pass {UPSTREAM}; }}", tls=True, cookie="__Host-shampoo"),
    "stripped-prefix": Setup(f"location /queue/ {{ proxy_pass {UPSTREAM}/; }}", "/queue"),
    "guide": Setup(GUIDE_LOCATION, "/queue", True, "__Secure-shampoo"),
}


@contextmanager
def publish(queue: Queue, setup: Setup, folder: Path) -> Iterator[tuple[RunningServer, str]]:
    """Run a server behind nginx, and yield it with its public URL."""
    certificate = write_certificate(folder) if setup.tls else None
    with (
        RunningServer(queue.engine.url, root_path=setup.root_path, behind_proxy=setup.tls) as server,
        reverse_proxy(setup.directives.replace(UPSTREAM, server.url), certificate) as url,
    ):
        yield server, url + setup.root_path


@pytest.mark.parametrize("name", SETUPS)
def test_api_openapi_and_mcp(queue: Queue, conductor: str, tmp_path: Path, name: str) -> None:
    headers = {"Authorization": f"Bearer {conductor}", "Accept": "application/json, text/event-stream"}
    call = {"name": "job_create", "arguments": {"kind": "k"}}
    with (
        publish(queue, SETUPS[name], tmp_path) as (_, url),
        httpx2.Client(headers=headers, verify=False, trust_env=False, timeout=60) as client,
    ):
        document = client.get(f"{url}/v1/openapi.json")
        base = str(document.url.join(document.json()["servers"][0]["url"])).rstrip("/")
        assert client.post(f"{base}/v1/tools/job_create", json={"kind": "k"}).status_code == 200
        client.post(f"{url}/mcp", json={"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": call})
        foreign = {"Origin": "https://evil.example", "Sec-Fetch-Site": "cross-site"}
        assert client.post(f"{url}/v1/tools/job_create", json={"kind": "k"}, headers=foreign).status_code == 403
    assert queue.events().count("job.created") == 2


@pytest.mark.parametrize("name", SETUPS)
def test_dashboard_in_chromium(queue: Queue, tmp_path: Path, name: str) -> None:
    setup = SETUPS[name]
    queue.create(queue.principal("ada", "*", "p", conductor=True), project="p")
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token
    with publish(queue, setup, tmp_path) as (server, url):
        if name == "tls":  # a public name that the server has never heard of
            url = url.replace("localhost", "queue.localhost")
        options = {"url": f"{url}/", "token": token, "interrupt": name == "plain"}
        with start_driver(server.url, tmp_path, "proxied", **options) as driver:
            out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
    assert driver.returncode == 0, err
    port = {"host-without-port": "", "guide": f"-{httpx2.URL(url).port}"}.get(name, f"-{httpx2.URL(server.url).port}")
    cookie = {"name": setup.cookie + port, "path": setup.root_path or "/", "secure": setup.tls}
    assert json.loads(out) == {"result": ["Kind paused. Running jobs continue.", 0, cookie, 0], "errors": []}


def test_default_body_limit_affects_only_large_jobs(
    queue: Queue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shampoo_queue.worker.state.refusals.PATIENCE_SECONDS", 0)
    token = issue_token(queue, "boss", conductor=True)
    large = "\n" * 400_000  # over nginx's limit once a result's escapes are escaped again
    worker = Worker()
    worker.handles("k")(lambda job: [large if job.payload == "large" else ""])
    with (
        publish(queue, SETUPS["stripped-prefix"], tmp_path) as (_, url),
        Shampoo.connect(url, token=token, project="p") as remote,
    ):
        client = remote.client()
        rejected, *created = collect_results(
            client.create_many, [{"kind": "k", "payload": text} for text in (large * 2, "large", "")]
        )
        worker.run(remote, burst=True, signals=False)
        bare, whole = (client.job(job.job_id) for job in created if not isinstance(job, Exception))
    assert "too large (status 413)" in str(rejected)
    assert [(job.status, bool(job.result)) for job in (bare, whole)] == [("completed", False), ("completed", True)]
    assert "too large (status 413)" in str(bare.reason)
