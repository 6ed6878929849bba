"""Sign-in, sign-out, and the session and CSRF checks in front of every view."""

from __future__ import annotations

import hmac
from collections.abc import Awaitable, Callable, Mapping
from urllib.parse import parse_qsl, urlsplit

from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from shampoo_queue.contract.errors import BadRequest, CallError, Denied, NotFound, Unauthenticated
from shampoo_queue.server.http import read_body
from shampoo_queue.server.logs import report_internal_error
from shampoo_queue.server.service import ToolService
from shampoo_queue.server.ui.rendering import HEADERS, Endpoint, redirect, render, render_error
from shampoo_queue.server.ui.sessions import SESSION_SECONDS, Session, SessionStore
from shampoo_queue.transport.urls import is_loopback

SIGN_IN_PATH = "/ui/sign-in"
_MAX_FORM_BYTES = 64 * 1024
_MAX_SESSION_FORM_BYTES = 1024 * 1024  # a bulk action lists its jobs
_MAX_FORM_FIELDS = 20
_PROXY_HEADERS = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto")

Form = Mapping[str, str]
View = Callable[[Request, Session], Awaitable[Response]]
Action = Callable[[Request, Session, Form], Awaitable[Response]]


class Login:
    """The endpoints and wrappers that manage the session cookie."""

    def __init__(self, service: ToolService) -> None:
        self._sessions = SessionStore(service)

    async def sign_in(self, request: Request) -> Response:
        """Show the sign-in form, or exchange a submitted token for a session."""
        if request.method != "POST":
            return render(request, "sign_in.html", error=None)
        try:
            form = await _read_form(request, None)
            _require_private_connection(request)
            cookie = await self._sessions.create(form.get("token", "").strip(" \t\r\n"), request.state.address)
        except CallError as error:
            return render(request, "sign_in.html", status=error.http_status, error=error)
        await self._sessions.delete(_get_cookie(request))
        response = redirect("/ui")
        _set_cookie(request, response, cookie, SESSION_SECONDS)
        return response

    async def sign_out(self, request: Request) -> Response:
        """End the session."""
        try:
            await _read_form(request, await self._get_session(request))
            await self._sessions.delete(_get_cookie(request))
        except CallError as error:
            return render_error(request, error)
        return _redirect_to_sign_in(request)

    async def show_not_found(self, request: Request) -> Response:
        """Show a 404 page, with navigation if the user is signed in. A trailing slash redirects instead."""
        if request.url.path.endswith("/"):
            return redirect(request.url.path.rstrip("/"))
        try:
            if session := await self._get_session(request):
                await session.context.verify()
        except CallError:
            session = None
        return render_error(request, NotFound("there is no such page"), session)

    def protect_view(self, view: View) -> Endpoint:
        """Require a session, and render errors as HTML."""

        async def endpoint(request: Request) -> Response:
            session = None
            try:
                session = await self._get_session(request)
                return await view(request, session) if session else _redirect_to_sign_in(request)
            except Unauthenticated:  # the token expired or was revoked after sign-in
                await self._sessions.delete(_get_cookie(request))
                return _redirect_to_sign_in(request)
            except CallError as error:
                return render_error(request, error, session)
            except ClientDisconnect:
                raise
            except Exception as error:
                return render_error(request, report_internal_error(error, request.state.request_id), session)

        return endpoint

    def protect_action(self, action: Action) -> Endpoint:
        """Require a session, its CSRF token and the ``ops:write`` scope."""

        async def view(request: Request, session: Session) -> Response:
            form = await _read_form(request, session)
            if not session.context.has_scope("ops:write"):
                await session.context.verify()
                raise Denied("your token is read-only; this action requires the ops:write scope")
            return await action(request, session, form)

        return self.protect_view(view)

    async def _get_session(self, request: Request) -> Session | None:
        session = await self._sessions.get(_get_cookie(request), request.state.address)
        if session:
            request.state.token_id = session.context.token_id
        return session


async def _read_form(request: Request, session: Session | None) -> Form:
    """Parse a form. Raises `Denied` if it came from another site or lacks the session's CSRF token."""
    body = await read_body(request, _MAX_SESSION_FORM_BYTES if session else _MAX_FORM_BYTES)
    try:
        form = dict(parse_qsl(body.decode(), keep_blank_values=True, max_num_fields=_MAX_FORM_FIELDS, errors="strict"))
    except ValueError:
        raise BadRequest("malformed form data") from None
    if _is_cross_site(request):
        raise Denied("the form was submitted from another site")
    if session and not hmac.compare_digest(form.get("csrf", "").encode(), session.csrf.encode()):
        raise Denied("invalid CSRF token; reload the page and try again")
    return form


def _is_cross_site(request: Request) -> bool:
    # Prefer Sec-Fetch-Site: a proxy may rewrite Host, and our no-referrer policy turns Origin into "null".
    site = request.headers.get("sec-fetch-site", "none")
    if site != "none":
        return site != "same-origin"
    origin = request.headers.get("origin", "null")
    return origin != "null" and urlsplit(origin).netloc != request.headers.get("host")


def _require_private_connection(request: Request) -> None:
    # A loopback Host proves nothing if a proxy may have written it.
    proxied = any(name in request.headers for name in _PROXY_HEADERS)
    if not request.url.is_secure and (proxied or not is_loopback(request.url.hostname or "")):
        raise Denied("sign in over https; plain HTTP is only allowed on localhost")


def _redirect_to_sign_in(request: Request) -> Response:
    if "part" in request.query_params:  # live.js reloads the page on a 401
        return Response(status_code=401, headers=HEADERS)
    response = redirect(SIGN_IN_PATH)
    if _get_cookie(request):  # a link from another site arrives without the cookie, and must not clear it
        _set_cookie(request, response, "", 0)
    return response


def _get_cookie_name(request: Request) -> str:
    return "__Host-shampoo" if request.url.is_secure else "shampoo"


def _get_cookie(request: Request) -> str | None:
    return request.cookies.get(_get_cookie_name(request))


def _set_cookie(request: Request, response: Response, value: str, max_age: int) -> None:
    name = _get_cookie_name(request)
    response.set_cookie(name, value, max_age, secure=request.url.is_secure, httponly=True, samesite="strict")
