"""Sign-in, sign-out, and the session and CSRF checks in front of every view."""

import hmac
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from shampoo_queue.client.environment import DEFAULT_NAME
from shampoo_queue.contract.errors import BadRequest, CallError, Denied, Unauthenticated
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.http import read_body
from shampoo_queue.server.safe_logging import report_internal_error
from shampoo_queue.server.service import ToolService
from shampoo_queue.server.ui.forms import Action, Form, submit
from shampoo_queue.server.ui.outcomes import Outcomes
from shampoo_queue.server.ui.rendering import HEADERS, HOME_PATH, Page, check_address, read_address, redirect, render
from shampoo_queue.server.ui.sessions import SESSION_SECONDS, Sessions, clear_cookie
from shampoo_queue.server.ui.shared_queries import SharedQueries, SharedResults
from shampoo_queue.transport.urls import is_loopback

SIGN_IN_PATH = "/ui/sign-in"
_MAX_FORM_BYTES = 4 * 1024
_MAX_SESSION_FORM_BYTES = 1024 * 1024  # for signed-in users; the form of a bulk action has the ID of every job
_MAX_FORM_FIELDS = 20

Endpoint = Callable[[Request], Awaitable[Response]]
View = Callable[..., Awaitable[Response]]  # takes a `Page` and the path parameters


class Login:
    """The endpoints and wrappers that manage the session cookie."""

    def __init__(self, service: ToolService) -> None:
        self._service = service
        self._auth = service.auth
        self._backend = service.backend
        self._sessions = Sessions(service.backend)
        self._results = SharedResults()

    async def sign_in(self, request: Request) -> Response:
        """Show the sign-in form, or exchange a token or the code of a `SignInLink` for a session."""
        next_path = check_address(request.query_params.get("next", ""))
        values: dict[str, Any] = {"next": next_path, "code": "", "tries_next": False}
        values["has_ended"] = "ended" in request.query_params
        # Show the form even with an error, such as the rate limit. Otherwise a flood of anonymous requests could keep
        # an operator from signing in.
        try:
            if request.method != "POST":
                await self._service.admit_public(request, self._identify)
                values["code"] = request.query_params.get("code", "")
                # A signed-in user who follows a link from another site lands here, because the cookie is
                # SameSite=Strict. With `tries_next`, the page redirects to `next`, and that request has the cookie.
                is_from_elsewhere = request.headers.get("sec-fetch-site") == "cross-site"
                values["tries_next"] = is_from_elsewhere and not values["code"]
                return render(request, "sign_in.html", **values)
            form = await _read_form(request, None)
            _require_private_connection(request)
            token = form.get("token", "").strip(" \t\r\n")
            if "code" in form:
                token = await self._redeem(request, form["code"])
                if not token:
                    return render(request, "sign_in.html", Denied(), is_link_used=True, **values)
            user = await self._auth.identify(token, request.state.address)
            await self._admit(request, user)
            await user.verify()
            if user.token is None or not user.has_scope("ops:read"):
                raise Denied("the dashboard requires a token with the ops:read or ops:write scope")
            response = redirect(request, next_path)
            await self._sessions.start(request, response, user.token, user.identity.principal)
        except CallError as error:
            return render(request, "sign_in.html", error, **values)
        return response

    async def _redeem(self, request: Request, code: str) -> str:
        """Return a new token for the principal `default`, which lasts as long as a session, or else nothing."""
        link = self._service.config.sign_in_link
        await self._service.admit_public(request, self._identify)
        if link is None or request.state.maybe_remote or not link.redeem(code):
            return ""
        queue = self._backend.get_queue(self._service.config.environment.profile)
        await queue.execute(queue.default_principal.set_up())
        issued = await queue.registry.issue_token(DEFAULT_NAME, scope="ops:write", expires_seconds=SESSION_SECONDS)
        return issued.token

    async def sign_out(self, page: Page) -> Response:
        """End the session."""
        await _read_form(page.request, page)
        await self._sessions.end(page.request)
        return _redirect_to_sign_in(page.request)

    def limit_public(self, view: Endpoint, cost: int = 1) -> Endpoint:
        """Apply the rate limit to a page that needs no session, and that counts as ``cost`` requests."""

        async def endpoint(request: Request) -> Response:
            await self._service.admit_public(request, self._identify, cost)
            return await view(request)

        return endpoint

    def protect_view(self, view: View) -> Endpoint:
        """Require a session, and render errors as HTML."""

        async def endpoint(request: Request) -> Response:
            page = None
            try:
                page = await self._load_session(request)
                if page is None:
                    return _redirect_to_sign_in(request)
                await self._admit(request, page.user)
                submission_id = page.get("flash")
                if submission_id:
                    page = replace(page, outcome=await page.outcomes.read(submission_id))
                return await view(page, **request.path_params)
            except Unauthenticated:  # since sign-in, the token expired or was revoked, or its principal was disabled
                await self._sessions.end(request)
                return _redirect_to_sign_in(request)
            except ClientDisconnect:
                raise
            except CallError as cause:
                error = cause
            except Exception as cause:
                error = report_internal_error(cause, request.state.request_id)
            if page is None:
                return render(request, "error.html", error)
            return page.render("error.html", live=False, error=error)

        return endpoint

    def protect_action(self, action: Action) -> Endpoint:
        """Require a session, its CSRF token and the ``ops:write`` scope, and `submit` the form."""

        async def view(page: Page, **path_params: str) -> Response:
            hint = "your token is read-only; this action requires the ops:write scope"
            await page.user.require_scope("ops:write", hint)
            form = await _read_form(page.request, page)
            return await submit(page, form, action, path_params)

        return self.protect_view(view)

    async def _admit(self, request: Request, user: RequestContext) -> None:
        request.state.ticket.admit(user.identity.principal)
        await self._service.limit_rate(user)

    async def _identify(self, request: Request) -> RequestContext:
        page = await self._load_session(request)
        if page:
            return page.user
        # Raise here, because `identify_request` would count a merely expired session as a failed authentication.
        if "authorization" not in request.headers:
            raise Unauthenticated
        return await self._auth.identify_request(request)

    async def _load_session(self, request: Request) -> Page | None:
        """Look up the cookie's session. Each later operation checks that its token is still valid."""
        session = await self._sessions.find(request)
        if session is None:
            return None
        token, csrf = session
        request.state.token_id = token.token_id
        user = await self._auth.restore(token)
        outcomes = Outcomes(self._backend, user, csrf)
        shared = SharedQueries(self._results, user, outcomes, is_refresh="part" in request.query_params)
        return Page(request, user, csrf, outcomes, shared)


async def _read_form(request: Request, page: Page | None) -> Form:
    """Parse a form. Raises `Denied` if it came from another site or lacks the session's CSRF token."""
    max_bytes = _MAX_SESSION_FORM_BYTES if page else _MAX_FORM_BYTES
    body = await read_body(request, max_bytes)
    try:
        form = dict(parse_qsl(body.decode(), keep_blank_values=True, max_num_fields=_MAX_FORM_FIELDS, errors="strict"))
    except ValueError:
        raise BadRequest("malformed form data") from None
    if _is_cross_site(request):
        raise Denied("the form was submitted from another site")
    if page and not hmac.compare_digest(form.get("csrf", "").encode(), page.csrf.encode()):
        raise Denied("invalid CSRF token; go back, reload that page and try again")
    return form


def _is_cross_site(request: Request) -> bool:
    # Prefer Sec-Fetch-Site: a proxy may rewrite Host, and our no-referrer policy turns Origin into "null".
    site = request.headers.get("sec-fetch-site", "none")
    if site != "none":
        return site != "same-origin"
    origin = request.headers.get("origin", "null")
    return origin != "null" and urlsplit(origin).netloc != request.headers.get("host")


def _require_private_connection(request: Request) -> None:
    # Do not trust a loopback Host header if a proxy may have relayed a remote request. Proxies can rewrite that header.
    is_local = is_loopback(request.url.hostname or "") and not request.state.maybe_remote
    if not (request.url.is_secure or is_local):
        raise Denied(
            "sign in over https; plain HTTP is only allowed on localhost. "
            "If a proxy terminates TLS, start the server with --behind-proxy"
        )


def _redirect_to_sign_in(request: Request) -> Response:
    # Answer a background refresh with a 401 instead of a redirect. live.js then reloads the whole page.
    if "part" in request.query_params:
        return Response(status_code=401, headers=HEADERS)
    address = SIGN_IN_PATH
    wanted = check_address(read_address(request))
    if request.method == "GET" and wanted != HOME_PATH:
        address += "?" + urlencode({"next": wanted})
    elif request.method == "POST" and wanted != HOME_PATH:  # a form other than that for signing out
        address += "?ended=1"
    response = redirect(request, address)
    clear_cookie(request, response)
    return response
