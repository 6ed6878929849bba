"""Dashboard sign-in, cookies and session lifetime."""

import logging
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.contract.tokens import TokenScope
from shampoo_queue.server.sign_in_link import SignInLink
from shampoo_queue.util import clock
from tests.server.ui.helpers import Browser, SignIn
from tests.support.http_server import RunningServer
from tests.support.queue import Engine, Queue


def issue_token(queue: Queue, scope: TokenScope) -> str:
    queue.principal("ada", "*")
    return queue.shampoo.registry.issue_token("ada", scope=scope).token


@pytest.mark.parametrize("path", ["/ui", "/ui/jobs", "/ui/jobs/x", "/ui/lanes", "/ui/history", "/ui/principals"])
def test_anonymous_user_is_redirected_to_sign_in(anonymous: Browser, path: str) -> None:
    response = anonymous.get(path)
    assert (response.status_code, response.headers["location"].partition("?")[0]) == (303, "/ui/sign-in")
    assert "set-cookie" not in response.headers, "a link from another site must not end a session"
    assert anonymous.get(f"{path}?part=live").status_code == 401
    assert anonymous.get("/ui/sign-in").status_code == 200


@pytest.mark.parametrize("scope", ["ops:read", "ops:write"])
def test_ops_token_signs_in_and_out(queue: Queue, anonymous: Browser, scope: TokenScope) -> None:
    token = issue_token(queue, scope)
    response = anonymous.post("/ui/sign-in", token=f"  {token}\n")
    assert (response.status_code, response.headers["location"]) == (303, "/ui/")
    cookie = response.headers["set-cookie"].lower()
    assert cookie.startswith(f"shampoo-{anonymous.client.base_url.port}=")
    for expected in ("httponly", "samesite=strict", "path=/", "max-age=43200"):
        assert expected in cookie
    assert "secure" not in cookie
    assert "domain" not in cookie
    assert anonymous.get("/ui").status_code == 200
    assert anonymous.post("/ui/sign-out").status_code == 303
    assert anonymous.get("/ui").status_code == 303


@pytest.mark.costly
def test_redis_stores_neither_token_nor_cookie(queue: Queue, anonymous: Browser) -> None:
    token = issue_token(queue, "ops:read")
    anonymous.post("/ui/sign-in", token=token)
    (cookie,) = anonymous.client.cookies.values()
    sessions = queue.command("KEYS", "shampoo:{-}:session:*")
    assert sessions
    for name in sessions:
        stored = name + queue.command("GET", name)
        assert token[-46:].encode() not in stored
        assert cookie.encode() not in stored
        assert 0 < queue.command("TTL", name) <= 43_200


def test_sign_out_invalidates_copies_of_the_cookie(sign_in: SignIn) -> None:
    ada = sign_in("ada", "*")
    stored = dict(ada.client.cookies)
    ada.post("/ui/sign-out")
    ada.client.cookies.update(stored)
    assert ada.get("/ui").status_code == 303


@pytest.mark.costly
def test_dashboards_of_two_queues_on_one_host_both_stay_signed_in(
    queue: Queue, anonymous: Browser, tmp_path: Path
) -> None:
    other_url = f"embedded://{tmp_path}"
    with Shampoo.connect(other_url) as other, RunningServer(other_url) as server:
        other.registry.add_principal("bob")
        anonymous.post("/ui/sign-in", token=issue_token(queue, "ops:read"))
        assert anonymous.get(f"{server.url}/ui/").status_code == 303
        token = other.registry.issue_token("bob", scope="ops:read").token
        anonymous.client.post(f"{server.url}/ui/sign-in", data={"token": token})
        assert [anonymous.get(path).status_code for path in ("/ui/", f"{server.url}/ui/") * 2] == [200] * 4
        anonymous.get("/ui/")
        anonymous.post("/ui/sign-out")
        assert [anonymous.get(path).status_code for path in ("/ui/", f"{server.url}/ui/")] == [303, 200]


@pytest.fixture
def proxied(engine: Engine) -> Iterator[Browser]:
    """An anonymous browser behind a trusted proxy."""
    with RunningServer(engine.url, hosts=("shampoo.example",), behind_proxy=True) as server:
        browser = Browser(server.url)
        yield browser
        browser.close()


def format_host(browser: Browser, host: str) -> str:
    """Substitute the server's port into a Host value."""
    return host.replace("PORT", str(browser.client.base_url.port))


@pytest.mark.parametrize(("host", "proto"), [("shampoo.example", "http, https"), ("127.0.0.1:PORT", "")])
def test_https_proxy_gets_a_host_bound_cookie(queue: Queue, proxied: Browser, host: str, proto: str) -> None:
    headers = {"Host": format_host(proxied, host), **({"X-Forwarded-Proto": proto} if proto else {})}
    fetch_headers = {"Sec-Fetch-Site": "same-origin", "Origin": "null"}
    response = proxied.post("/ui/sign-in", headers | fetch_headers, token=issue_token(queue, "ops:read"))
    assert response.status_code == 303, response.text
    cookie = response.headers["set-cookie"]
    assert cookie.startswith(format_host(proxied, "__Host-shampoo-PORT=" if "PORT" in host else "__Host-shampoo="))
    for expected in ("httponly", "samesite=strict", "path=/", "secure"):
        assert expected in cookie.lower()
    value = cookie.partition("=")[2].partition(";")[0]
    page = proxied.client.get("/ui", headers=headers | {"Cookie": f"__Host-shampoo={value}"})
    assert page.status_code == 200
    for insecure in (
        {"Cookie": f"shampoo={value}"},
        {"Cookie": f"__Host-shampoo={value}", "X-Forwarded-Proto": "http"},
    ):
        assert proxied.client.get("/ui", headers=headers | insecure).status_code == 303


@pytest.mark.parametrize("host", ["shampoo.example", "127.0.0.1:PORT"])
def test_plain_http_to_the_proxy_is_rejected(queue: Queue, proxied: Browser, host: str) -> None:
    headers = {"Host": format_host(proxied, host), "X-Forwarded-Proto": "http"}
    response = proxied.post("/ui/sign-in", headers, token=issue_token(queue, "ops:read"))
    assert response.status_code == 403
    assert "https" in response.text
    assert "set-cookie" not in response.headers


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "shampoo.example"},
        {"Host": "shampoo.example", "X-Forwarded-Proto": "https"},
        {"X-Forwarded-For": "192.0.2.7"},
        {"Forwarded": "for=192.0.2.7;proto=https"},
    ],
)
def test_remote_plain_http_is_rejected(queue: Queue, anonymous: Browser, headers: dict[str, str]) -> None:
    """Headers from an untrusted proxy make a connection neither secure nor local."""
    token = issue_token(queue, "ops:read")
    response = anonymous.post("/ui/sign-in", headers, token=token)
    assert response.status_code == 403
    assert "https" in response.text
    assert anonymous.post("/ui/sign-in", token=token).status_code == 303


@pytest.mark.parametrize("scope", ["tools", "tools:read", "metrics"])
def test_other_scopes_cannot_sign_in(queue: Queue, anonymous: Browser, scope: TokenScope) -> None:
    token = issue_token(queue, scope)
    response = anonymous.post("/ui/sign-in", token=token)
    assert response.status_code == 403
    assert "not allowed: the dashboard requires a token with the ops:read" in response.text
    assert token not in response.text
    assert "set-cookie" not in response.headers


def test_all_invalid_tokens_get_the_same_page(queue: Queue, anonymous: Browser) -> None:
    registry = queue.shampoo.registry
    token = issue_token(queue, "ops:read")
    revoked = registry.issue_token("ada", scope="ops:read")
    registry.revoke_token(revoked.token_id)
    wrong = token[:-1] + ("a" if token[-1] != "a" else "b")
    invalid = ["", " ", "x", wrong, revoked.token, "shp_", "é\x00\n<b>", "🦊" * 40, "x" * 4_000]
    pages = {
        (response.status_code, response.text)
        for item in invalid
        for response in [anonymous.post("/ui/sign-in", token=item)]
    }
    assert len(pages) == 1
    status, text = pages.pop()
    assert status == 401
    assert "This token is invalid, expired or revoked." in text


def test_cross_site_form_is_rejected(queue: Queue, anonymous: Browser) -> None:
    token = issue_token(queue, "ops:read")
    for headers in (
        {"Sec-Fetch-Site": "cross-site"},
        {"Origin": "https://evil.example"},
        {"Sec-Fetch-Site": "same-site"},
    ):
        assert anonymous.post("/ui/sign-in", headers, token=token).status_code == 403
    assert not anonymous.client.cookies
    assert anonymous.post("/ui/sign-in", {"Sec-Fetch-Site": "same-origin"}, token=token).status_code == 303


def test_revoking_the_token_ends_the_session(queue: Queue, sign_in: SignIn) -> None:
    ada, eve = sign_in("ada", "*"), sign_in("eve", "*")
    registry = queue.shampoo.registry
    token = next(token for token in registry.tokens() if token.principal == "ada")
    registry.revoke_token(token.token_id)
    assert ada.get("/ui/jobs?part=live").status_code == 401
    for path in ("/ui", "/ui/jobs", "/ui/lanes", "/ui/history", "/ui/principals"):
        assert ada.get(path).status_code == 303
        assert eve.get(path).status_code == 200


def test_disabling_the_principal_ends_the_session(queue: Queue, sign_in: SignIn) -> None:
    ada = sign_in("ada", "*")
    queue.shampoo.registry.disable_principal("ada")
    assert ada.get("/ui").status_code == 303
    queue.shampoo.registry.enable_principal("ada")
    assert ada.get("/ui").status_code == 303


def test_oversized_or_malformed_form_is_rejected(anonymous: Browser) -> None:
    assert anonymous.post("/ui/sign-in", token="x" * 70_000).status_code == 413
    many = "&".join(f"a{n}=1" for n in range(100))
    broken = anonymous.client.post("/ui/sign-in", content=many)
    assert broken.status_code == 400
    assert anonymous.client.post("/ui/sign-in", content=b"token=%ff%fe").status_code == 400


@pytest.mark.parametrize("cookie", ["x", "a" * 43, "é", "../../x", "", "a" * 5_000])
def test_invalid_cookie_is_ignored(anonymous: Browser, cookie: str) -> None:
    headers = [(b"cookie", b"shampoo=" + cookie.encode())]
    response = anonymous.client.get("/ui", headers=headers)
    assert response.status_code == 303


@pytest.mark.parametrize("address", ["/ui/jobs/x", "/ui/failures?kind=a%26b&cause=1", "/ui/plans/a%20b"])
def test_link_survives_signing_in_after_a_wrong_token(queue: Queue, anonymous: Browser, address: str) -> None:
    form = anonymous.get(address).headers["location"]
    assert f'action="{form}"' in anonymous.post(form, token="wrong").text
    assert anonymous.post(form, token=issue_token(queue, "ops:read")).headers["location"] == address


@pytest.mark.parametrize(
    "address",
    [
        "https://evil.example/ui/",
        "//evil.example/ui/",
        "/\\evil.example",
        "/metrics",
        "/ui/../metrics",
        "/ui/%2e%2E//evil.example",
        "/ui/.\t./metrics",
        "/ui/\\..\\metrics",
        "/ui/\r\nSet-Cookie: a=b",
        "/ui/sign-in?code=x",
        "/uix",
    ],
)
def test_next_never_leads_off_the_dashboard(queue: Queue, anonymous: Browser, address: str) -> None:
    form = f"/ui/sign-in?{urlencode({'next': address})}"
    assert 'content="0; url=/ui/"' in anonymous.get(form, sec_fetch_site="cross-site").text
    assert anonymous.post(form, token=issue_token(queue, "ops:read")).headers["location"] == "/ui/"


@pytest.fixture
def link() -> SignInLink:
    return SignInLink()


@pytest.fixture
def invited(queue: Queue, link: SignInLink) -> Iterator[Browser]:
    """An anonymous browser, on a server that has printed `link`."""
    server = RunningServer(queue.engine.url, sign_in_link=link, environment=Environment(profile=queue.profile))
    with server, closing(Browser(server.url)) as browser:
        yield browser


def test_sign_in_link_works_once_and_only_by_post(
    queue: Queue, invited: Browser, link: SignInLink, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "shampoo_queue")
    assert "set-cookie" not in invited.get(f"/ui/sign-in?code={link.code}").headers
    assert queue.shampoo.registry.principals() == []

    assert invited.post("/ui/sign-in", code=link.code).status_code == 303
    assert invited.get("/ui/").status_code == 200
    (token,) = queue.shampoo.registry.tokens()
    assert (token.principal, token.scope, bool(token.expires_at)) == ("default", "ops:write", True)
    invited.client.cookies.clear()
    assert invited.post("/ui/sign-in", code=link.code).status_code == 403
    assert "/ui/sign-in" in caplog.text and link.code not in caplog.text


def test_rejected_request_neither_uses_the_link_nor_sets_up_a_principal(
    queue: Queue, invited: Browser, link: SignInLink
) -> None:
    for code in ("", "é", link.code[:-1]):
        assert invited.post("/ui/sign-in", code=code).status_code == 403
    for headers in ({"Sec-Fetch-Site": "cross-site"}, {"X-Forwarded-For": "192.0.2.7"}, {"Host": "evil.example"}):
        assert invited.post("/ui/sign-in", headers, code=link.code).status_code in (400, 403)
    assert invited.post("/ui/sign-in", token="wrong").status_code == 401
    assert queue.shampoo.registry.principals() == []
    assert invited.post("/ui/sign-in", code=link.code).status_code == 303


def test_sign_in_link_expires(link: SignInLink, monkeypatch: pytest.MonkeyPatch) -> None:
    later = clock.now() + 600
    monkeypatch.setattr(clock, "now", lambda: later)
    assert not link.redeem(link.code)


def test_no_code_works_on_a_server_without_a_link(anonymous: Browser) -> None:
    assert anonymous.post("/ui/sign-in", code="").status_code == 403
