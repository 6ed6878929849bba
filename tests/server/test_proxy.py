"""The root path, forwarded headers, and what a reverse proxy does to Host and Origin."""

import logging
from contextlib import closing

import pytest

from shampoo_queue.contract import tokens
from tests.server.helpers import issue_token
from tests.server.ui.helpers import Browser, check_page
from tests.server.ui.sample_data import SampleData
from tests.support.http_server import RunningServer
from tests.support.queue import Queue


def test_routes_are_served_with_and_without_the_root_path(queue: Queue) -> None:
    with RunningServer(queue.engine.url, root_path="/u") as server:
        for prefix in ("/u", "", "/"):
            assert server.request("GET", f"{prefix}/v1/openapi.json").json["servers"] == [{"url": "/u"}]
            assert server.request("GET", f"{prefix}/livez", headers={"Host": "pod"}).status == 200
            assert server.request("GET", f"{prefix}/ui").headers["location"] == "/u/ui/sign-in"
        assert server.request("GET", "/u").headers["location"] == "/u/ui/"
        assert server.request("GET", "/u/u/livez").status == 404


@pytest.mark.integration
def test_every_link_stays_under_the_root_path(queue: Queue) -> None:
    token = SampleData(queue).generate()
    with RunningServer(queue.engine.url, root_path="/a/b") as server, closing(Browser(server.url)) as browser:
        response = browser.post("/ui/sign-in", token=token)
        assert "Path=/a/b;" in response.headers["set-cookie"]
        pending = [response.headers["location"], "/a/b/ui/sign-in"]
        visited = set()
        while pending:
            link = pending.pop()
            assert link.startswith("/a/b/")
            shape = "".join(character for character in link.rpartition("=")[0] or link if character in "/?&")
            page = (*link.partition("?")[0].split("/")[3:5], shape)  # one link of each sort is enough
            if page in visited or "/static/" in link:
                continue
            visited.add(page)
            response = browser.get(link)
            assert response.status_code == 200, link
            for _, attributes in check_page(response).tags:
                for name in ("href", "src", "action"):
                    assert attributes.get(name, "#").startswith(("#", "/a/b/")), link
                if attributes.get("href", "").startswith("/"):
                    pending.append(attributes["href"])
        assert {"bulk", "failures", "jobs", "lanes", "principals"} <= {page[1] for page in visited}
        assert browser.submit("/a/b/ui/kinds", action="pause", kind="k").startswith("Kind paused")
        assert browser.post("/a/b/ui/sign-out").headers["location"] == "/a/b/ui/sign-in"
        assert not browser.client.cookies


@pytest.mark.parametrize(("trusted", "logged"), [("127.0.0.0/8", "192.0.2.7"), ("10.0.0.1", "127.0.0.1")])
def test_forwarded_headers_count_only_from_a_trusted_proxy(
    queue: Queue, caplog: pytest.LogCaptureFixture, trusted: str, logged: str
) -> None:
    caplog.set_level(logging.INFO)
    with RunningServer(queue.engine.url, behind_proxy=True, trusted_proxies=[trusted]) as server:
        server.request("GET", "/v1/tools", headers={"X-Forwarded-For": "192.0.2.7"})
    assert f"{logged} GET /v1/tools 200" in caplog.text
    assert ("ignoring forwarded headers from 127.0.0.1" in caplog.text) == (logged == "127.0.0.1")


def test_plain_http_sign_in_needs_a_local_client_of_the_proxy(queue: Queue) -> None:
    token = issue_token(queue, "ada", scope="ops:read")
    with RunningServer(queue.engine.url, behind_proxy=True) as server, closing(Browser(server.url)) as browser:
        for client, status in (("192.0.2.7", 403), ("192.0.2.7, 127.0.0.1", 403), ("127.0.0.1", 303)):
            headers = {"X-Forwarded-For": client, "X-Forwarded-Proto": "http"}
            assert browser.post("/ui/sign-in", headers, token=token).status_code == status


def test_origin_on_another_port_needs_the_browser_to_vouch_for_it(server: RunningServer, worker: str) -> None:
    origin = "https://shampoo.example:8443"
    for site, status in (("same-origin", 200), ("same-site", 403), ("cross-site", 403)):
        for host in ("shampoo.example", "127.0.0.1:8080"):
            assert server.call("job_claim", {}, worker, Host=host, Origin=origin, Sec_Fetch_Site=site).status == status


def test_script_loads_from_any_public_origin(server: RunningServer) -> None:
    assert server.request("GET", "/ui/static/live.js", headers={"Origin": "https://public.example"}).status == 200


def test_rejected_host_and_origin_are_logged(server: RunningServer, caplog: pytest.LogCaptureFixture) -> None:
    token = tokens.mint()
    for headers in ({"Host": "queue.example:81"}, {"Origin": "https://other.example"}, {"Host": token}):
        server.request("GET", "/v1/tools", headers=headers)
    assert "rejected host 'queue.example:81'; if it is yours, pass --allow-host" in caplog.text
    assert "rejected origin 'https://other.example'" in caplog.text
    assert token not in caplog.text
