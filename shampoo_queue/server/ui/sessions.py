"""Sessions and their cookies. Redis stores only digests of a session's cookie and token, never the secrets."""

import hashlib
import re
import secrets

import orjson
from starlette.requests import Request
from starlette.responses import Response

from shampoo_queue.contract.tokens import TokenCredential
from shampoo_queue.operations.calls.global_keys import write_global_key
from shampoo_queue.server.budgets import Principal
from shampoo_queue.server.redis_clients import Backend
from shampoo_queue.storage import keys

SESSION_SECONDS = 12 * 60 * 60
MAX_SESSIONS = 50  # per principal
_MAX_COOKIES = 5  # each costs a lookup


class Sessions:
    """The sessions of all replicas.

    Browsers send a host's cookies to all its ports, so a cookie's name has the port. The cookies of other ports count
    too if this Redis has their sessions, because a load balancer may show each replica a port of its own.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def start(self, request: Request, response: Response, token: TokenCredential, principal: Principal) -> None:
        """Start a session in place of the one that this port's cookie names."""
        cookie = secrets.token_urlsafe(32)
        record = orjson.dumps([token.token_id, token.digest, secrets.token_urlsafe(24)])
        await self._backend.execute(write_global_key("SET", _build_key(cookie), record, "EX", SESSION_SECONDS))
        await keep_newest(self._backend, principal, _build_key(cookie), MAX_SESSIONS)
        previous = request.cookies.get(_get_cookie_name(request))
        if previous:
            await self._backend.send_command("DEL", _build_key(previous))
        _set_cookie(request, response, cookie, SESSION_SECONDS)

    async def find(self, request: Request) -> tuple[TokenCredential, str] | None:
        """Return the access token and the CSRF token of the request's session."""
        for cookie in _list_cookies(request):
            record = await self._backend.send_command("GET", _build_key(cookie))
            if record:
                token_id, digest, csrf = orjson.loads(record)
                return TokenCredential(token_id, digest), csrf
        return None

    async def end(self, request: Request) -> None:
        """End every session that `find` could return."""
        for cookie in _list_cookies(request):
            await self._backend.send_command("DEL", _build_key(cookie))


async def keep_newest(backend: Backend, list_name: tuple[str, str], key: str, count: int) -> None:
    """Add a key to a list, and delete the list's oldest key if it now has more than ``count``."""
    index = keys.build_key(keys.GLOBAL_PROFILE, "sessions", *list_name)
    length = await backend.execute(write_global_key("RPUSH", index, key))
    await backend.send_command("PEXPIRE", index, SESSION_SECONDS * 1_000)
    if length > count:
        oldest = await backend.send_command("LPOP", index)
        if oldest:
            await backend.send_command("DEL", oldest)


def clear_cookie(request: Request, response: Response) -> None:
    """Clear this port's cookie, if the request sent it. A link from another site does not, and must not sign out."""
    if request.cookies.get(_get_cookie_name(request)):
        _set_cookie(request, response, "", 0)


def _build_key(cookie: str) -> str:
    return keys.build_key(keys.GLOBAL_PROFILE, "session", hashlib.sha256(cookie.encode()).hexdigest())


def _get_cookie_prefix(request: Request) -> str:
    if not request.url.is_secure:
        return "shampoo"
    # Under a root path, use the __Secure- prefix. A __Host- cookie must have the path "/", so browsers would also send
    # it to the host's other applications.
    if request.state.root_path:
        return "__Secure-shampoo"
    return "__Host-shampoo"


def _get_cookie_name(request: Request) -> str:
    port = re.search(r":([0-9]+)$", request.url.netloc)
    return _get_cookie_prefix(request) + (f"-{port[1]}" if port else "")


def _list_cookies(request: Request) -> list[str]:
    """Return the values of the dashboard's cookies, with this port's first."""
    names = [name for name in request.cookies if re.fullmatch(rf"{_get_cookie_prefix(request)}(-[0-9]+)?", name)]
    own_name = _get_cookie_name(request)
    names.sort(key=lambda name: name != own_name)
    return [request.cookies[name] for name in names[:_MAX_COOKIES]]


def _set_cookie(request: Request, response: Response, value: str, max_age: int) -> None:
    name = _get_cookie_name(request)
    path = request.state.root_path or "/"
    response.set_cookie(name, value, max_age, path=path, secure=request.url.is_secure, httponly=True, samesite="strict")
