"""In Chromium: a link or a session expires, or Redis goes away."""

from pathlib import Path

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.server import sign_in_link
from shampoo_queue.server.ui.sessions import SESSION_SECONDS
from shampoo_queue.storage import keys
from tests.server.helpers import write_certificate
from tests.server.ui.driver import run_driver
from tests.support.http_server import RunningServer
from tests.support.nginx import reverse_proxy
from tests.support.queue import Queue
from tests.support.servers import Server, valkey

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]


def test_draft_outlasts_another_form_and_the_expiry_of_a_session_behind_https(queue: Queue, tmp_path: Path) -> None:
    ada = queue.principal("ada", "p", conductor=True)
    quorum_id = queue.shampoo.registry.quorum_open("p")
    lanes = [ada.lane_create(quorum_id=quorum_id, branch=f"lanes/search/{name}").lane_id for name in "ab"]
    for lane_id in lanes:
        ada.lane_note(lane_id=lane_id, key="diff:0", text="+line")
        ada.lane_review(lane_id=lane_id, decision="submit")
    token = queue.shampoo.registry.issue_token("ada", scope="ops:write").token

    def expire_session() -> None:
        (key,) = queue.command("LRANGE", keys.build_key(keys.GLOBAL_PROFILE, "sessions", queue.profile, "ada"), 0, -1)
        assert 0 < queue.command("TTL", key) <= SESSION_SECONDS
        queue.command("PEXPIRE", key, 1)

    with (
        RunningServer(queue.engine.url, behind_proxy=True) as server,
        reverse_proxy(f"location / {{ proxy_pass {server.url}; }}", write_certificate(tmp_path)) as url,
    ):
        report = run_driver(url, tmp_path, "draft", expire_session, token=token, path="/ui/plans/search")

    assert report == {
        "afterOtherForm": ["half a word"],
        "notices": ["Your session has ended. Sign in again; this tab keeps your comments."],
        "signIn": "Your session has ended. Anything that you submitted since then was not done.",
        "afterSignIn": ["half a word"],
        "afterSignOut": 0,
    }
    assert [ada.lane(lane_id).review_state for lane_id in lanes] == ["pending", "changes_requested"]


def test_expired_link_signs_nobody_in(queue: Queue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sign_in_link, "LIFETIME_SECONDS", 0.01)
    link = sign_in_link.SignInLink()
    with RunningServer(queue.engine.url, sign_in_link=link, environment=Environment(profile=queue.profile)) as server:
        report = run_driver(server.url, tmp_path, "refused", link=f"/ui/sign-in?code={link.code}")
    assert report["error"].startswith("This link has been used or has expired") and report["cookies"] == []
    assert queue.shampoo.registry.tokens() == []


def test_page_of_an_outage_recovers(tmp_path: Path) -> None:
    with Server(valkey(), tmp_path, "--appendonly", "yes", "--appendfsync", "always") as redis:
        with Shampoo.connect(redis.url) as shampoo:
            shampoo.registry.add_principal("ada", grants=["*"])
            token = shampoo.registry.issue_token("ada", scope="ops:read").token
        with RunningServer(redis.url) as server:
            titles = run_driver(server.url, tmp_path, "outage", redis.kill, redis.revive, token=token, path="/ui/kinds")
    assert titles == ["Service unavailable", "Kinds"]
