"""Dashboard responses: pages, live fragments, redirects, flash messages and static files."""

from __future__ import annotations

import hashlib
import hmac
import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined, Template
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.staticfiles import StaticFiles

from shampoo_queue.contract.errors import ERRORS_BY_CODE, CallError
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.http import DEFAULT_HEADERS, ERROR_HEADERS
from shampoo_queue.server.ui.filters import FILTERS, build_job_url, build_kind_url, build_lane_url, build_plan_url

HEADERS = DEFAULT_HEADERS | {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    "referrer-policy": "no-referrer",
}
_FLASH_MESSAGES = {
    "release": "Job released.",
    "fail": "Job marked as failed.",
    "retry": "Job requeued and its attempts reset.",
    "cancel": "Job cancelled.",
    "run-now": "The job is due now.",
    "pause": "Kind paused. Running jobs continue.",
    "resume": "Kind resumed.",
    "state": "Execution state updated.",
    "review": "Review state updated.",
    "comment": "Review state updated, and the comment added as a note.",
    "note": "Note added.",
    "merge": "Merge outcome recorded.",
    "revoke": "Token revoked.",
    "already_revoked": "The token was already revoked.",
}
_TIMER_TEXT = re.compile(r"(<time [^>]*data-counts[^>]*>)[^<]*")
_STATIC_FILES = StaticFiles(directory=Path(__file__).with_name("static"))


@dataclass(frozen=True, slots=True)
class Page:
    """A request by a signed-in user, with the CSRF token that their forms must include."""

    request: Request
    user: RequestContext
    csrf: str

    def get(self, name: str) -> str | None:
        """Return a query parameter, unless it is empty."""
        return self.request.query_params.get(name) or None

    def read_filters(self, *names: str) -> dict[str, Any]:
        """Return the named query parameters that are not empty."""
        return {name: self.get(name) for name in names if self.get(name)}

    @property
    def is_refresh(self) -> bool:
        """Whether live.js asks for the live blocks only."""
        return self.get("part") == "live"

    def render(self, name: str, **values: Any) -> Response:
        """Render a template with the user's navigation and flash message."""
        return render(self.request, name, user=self.user, csrf=self.csrf, flash=self._read_flash(), **values)

    def redirect_with_flash(self, path: str, code: str) -> Response:
        """Redirect to a page that reports an action or error code. The code is signed, so a link cannot fake it."""
        return redirect(self.request, f"{path}?flash={code}.{self._sign(path, code)}")

    def _read_flash(self) -> dict[str, str] | None:
        code, _, signature = (self.get("flash") or "").partition(".")
        if not hmac.compare_digest(signature.encode(), self._sign(self.request.url.path, code).encode()):
            return None
        if code in ERRORS_BY_CODE:
            return {"text": f"Rejected: {ERRORS_BY_CODE[code].base_message}.", "tone": "failed"}
        if code == "outdated":
            return {"text": "Nothing was decided, because the task has submitted a newer change.", "tone": "failed"}
        if code in _FLASH_MESSAGES:
            return {"text": _FLASH_MESSAGES[code], "tone": "completed"}
        return None

    def _sign(self, path: str, code: str) -> str:
        return hmac.new(self.csrf.encode(), f"{path} {code}".encode(), hashlib.sha256).hexdigest()[:20]


@cache
def _load_templates(root_path: str) -> Environment:
    """Return the templates. Each link starts with ``{{ root }}`` or comes from a ``*_url`` filter."""
    templates = Environment(
        loader=FileSystemLoader(Path(__file__).with_name("templates")),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    templates.filters.update(FILTERS)
    templates.filters["job_url"] = lambda job_id: root_path + build_job_url(job_id)
    templates.filters["lane_url"] = lambda lane_id: root_path + build_lane_url(lane_id)
    templates.filters["kind_url"] = lambda kind: root_path + build_kind_url(kind)
    templates.filters["plan_url"] = lambda name: root_path + build_plan_url(name)
    templates.globals["root"] = root_path
    templates.globals["macros"] = templates.get_template("_macros.html").module
    templates.globals["charts"] = templates.get_template("_charts.html").module
    return templates


def render(request: Request, name: str, error: CallError | None = None, **values: Any) -> Response:
    """Render a page with the status of ``error`` or, for ``?part=live``, only the blocks that live.js refreshes."""
    template = _load_templates(request.state.root_path).get_template(name)
    status = error.http_status if error else 200
    values = {"user": None, "csrf": "", "flash": None, "now": "", "path": request.url.path, "error": error} | values
    if request.query_params.get("part") == "live" and not error:
        return _render_live_blocks(request, template, values)
    return HTMLResponse(template.render(values), status, HEADERS | ERROR_HEADERS.get(status, {}))


def _render_live_blocks(request: Request, template: Template, values: dict[str, Any]) -> Response:
    context = template.new_context(values)
    html = "".join(
        f'<template data-part="{name}">{"".join(block(context))}</template>'
        for name, block in template.blocks.items()
        if name.startswith("live")
    )
    # Timers tick in the browser, so their text does not count as a change.
    digest = hashlib.sha256(_TIMER_TEXT.sub(r"\1", html).encode()).hexdigest()
    headers = HEADERS | {"etag": f'"{digest[:32]}"'}
    # Ignore the "W/" (weak) prefix, which a proxy adds to the ETag when it compresses the response.
    if request.headers.get("if-none-match", "").removeprefix("W/") == headers["etag"]:
        return Response(status_code=304, headers=headers)
    return HTMLResponse(html, headers=headers)


async def serve_static(request: Request) -> Response:
    """Serve a static file with the dashboard's security headers. Browsers may cache it but must revalidate."""
    name = request.path_params["name"]
    # Answer 404 for a name that contains NUL. Older releases of Starlette would raise ValueError.
    if "\0" in name:
        raise HTTPException(404)
    response = await _STATIC_FILES.get_response(name, request.scope)
    response.headers.update(HEADERS | {"cache-control": "no-cache"})
    return response


def redirect(request: Request, path: str) -> Response:
    """Return a 303 redirect to one of this server's routes."""
    return RedirectResponse(request.state.root_path + path, 303, HEADERS)
