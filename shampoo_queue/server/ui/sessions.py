"""Dashboard sessions. Redis stores only digests of the cookie and the token, never the secrets themselves."""

from __future__ import annotations

import hashlib
import secrets
from dataclasses import dataclass

import orjson

from shampoo_queue.contract.errors import Denied
from shampoo_queue.contract.tokens import TokenCredential
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.service import ToolService
from shampoo_queue.storage import keys

SESSION_SECONDS = 12 * 60 * 60


@dataclass(frozen=True, slots=True)
class Session:
    """A signed-in user and the CSRF token that their forms must include."""

    context: RequestContext
    csrf: str


class SessionStore:
    """Exchanges access tokens for session cookies."""

    def __init__(self, service: ToolService) -> None:
        self._auth = service.auth
        self._backend = service.backend

    async def create(self, token: str, address: str = "") -> str:
        """Start a session and return its cookie.

        Raises:
            Unauthenticated: The token is invalid.
            Denied: The token has no ops scope, or is a JWT.
        """
        context = await self._auth.identify(token, address)
        await context.verify()
        if context.token is None or not context.has_scope("ops:read"):
            raise Denied("the dashboard requires a token with the ops:read or ops:write scope")
        cookie, csrf = secrets.token_urlsafe(32), secrets.token_urlsafe(24)
        record = orjson.dumps([context.token.token_id, context.token.digest, csrf])
        await self._backend.send_command("SET", _build_key(cookie), record, "EX", SESSION_SECONDS)
        return cookie

    async def get(self, cookie: str | None, address: str = "") -> Session | None:
        """Return a cookie's session, if any. Each later operation checks that its token is still valid."""
        record = await self._backend.send_command("GET", _build_key(cookie)) if cookie else None
        if record is None:
            return None
        token_id, digest, csrf = orjson.loads(record)
        context = await self._auth.restore(TokenCredential(token_id, digest), address)
        return Session(context, csrf) if context else None

    async def delete(self, cookie: str | None) -> None:
        """End a cookie's session, if any."""
        if cookie:
            await self._backend.send_command("DEL", _build_key(cookie))


def _build_key(cookie: str) -> str:
    return keys.build_key(keys.GLOBAL_PROFILE, "session", hashlib.sha256(cookie.encode()).hexdigest())
