"""Signed-in and anonymous dashboard users."""

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from shampoo_queue.contract.tokens import TokenScope
from tests.server.ui.helpers import Browser, SignIn
from tests.support.http_server import RunningServer
from tests.support.queue import Queue


@pytest.fixture
def sign_in(queue: Queue, server: RunningServer) -> Iterator[SignIn]:
    """A function that registers a principal and returns its signed-in browser."""

    def create(client_id: str, *grants: str, scope: TokenScope = "ops:write", conductor: bool = True) -> Browser:
        queue.principal(client_id, *grants, conductor=conductor)
        browser = stack.enter_context(closing(Browser(server.url)))
        token = queue.shampoo.registry.issue_token(client_id, scope=scope).token
        assert browser.post("/ui/sign-in", token=token).status_code == 303
        return browser

    with ExitStack() as stack:
        yield create


@pytest.fixture
def anonymous(server: RunningServer) -> Iterator[Browser]:
    """A browser without a session."""
    with closing(Browser(server.url)) as browser:
        yield browser
