"""A minimal browser and a strict HTML checker."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from html.parser import HTMLParser

import httpx2

VOID = frozenset({"br", "hr", "img", "input", "link", "meta", "path", "polyline", "rect"})


MARKUP = '"><script src="/ui/static/live.js" onerror=alert(1)></script><img src=x onerror="alert(2)"><!--'
BIDI = "\u202eevil\u2066 \u200bnever"
CSP = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; "
    "frame-ancestors 'none'; base-uri 'none'"
)


class Browser:
    """An HTTP client that keeps cookies and submits the CSRF token. It does not follow redirects."""

    def __init__(self, url: str) -> None:
        self.client = httpx2.Client(base_url=url, timeout=60, trust_env=False, verify=False)
        self.csrf = ""

    def get(self, path: str, **headers: str) -> httpx2.Response:
        response = self.client.get(path, headers={name.replace("_", "-"): value for name, value in headers.items()})
        match = re.search(r'name="csrf" value="([^"]+)"', response.text)
        self.csrf = match[1] if match else self.csrf
        return response

    def post(self, path: str, headers: Mapping[str, str] | None = None, /, **form: str) -> httpx2.Response:
        if not self.csrf and not path.startswith("/ui/sign-in"):
            self.get("/ui")
        return self.client.post(path, data={"csrf": self.csrf, **form}, headers=headers)

    def submit(self, path: str, **form: str) -> str:
        """Submit a form, follow the redirect and return the flash message."""
        response = self.post(path, **form)
        assert response.status_code == 303, response.text
        page = self.get(response.headers["location"])
        assert page.status_code == 200
        message = re.search(r'<p class="flash tone-\w+" role="status">([^<]*)</p>', page.text)
        assert message, "no flash message"
        return message[1].replace("&#39;", "'")

    def close(self) -> None:
        self.client.close()


SignIn = Callable[..., Browser]


def check_page(response: httpx2.Response) -> ParsedPage:
    """Assert that a page has the security headers and valid markup, and return it parsed."""
    assert response.headers["content-security-policy"] == CSP
    assert response.headers["x-content-type-options"] == "nosniff"
    assert response.headers["referrer-policy"] == "no-referrer"
    assert response.headers["cache-control"] == "no-store"
    assert response.headers["content-type"] == "text/html; charset=utf-8"
    page = ParsedPage(response.text)
    assert page.problems == [], response.url
    return page


class ParsedPage(HTMLParser):
    """A page's ``text`` and ``tags``, and any markup, CSP or accessibility ``problems``."""

    def __init__(self, html: str) -> None:
        super().__init__(convert_charrefs=True)
        self.problems: list[str] = []
        self.tags: list[tuple[str, dict[str, str]]] = []
        self.text = ""
        self._open: list[str] = []
        self.feed(html)
        self.close()
        self.problems += [f"<{tag}> is not closed" for tag in self._open]
        self._check_ids()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        names = [name for name, _ in attrs]
        attributes = {name: value or "" for name, value in attrs}
        self.tags.append((tag, attributes))
        if len(names) != len(attributes):
            self.problems.append(f"<{tag}> has an attribute twice")
        for name in names:
            if name == "style" or name.startswith("on"):
                self.problems.append(f"<{tag}> has {name}")
        if tag == "style" or (tag == "script" and "src" not in attributes):
            self.problems.append(f"<{tag}> is inline")
        for name in ("href", "src", "action"):
            if not attributes.get(name, "/").startswith(("/", "#")) or attributes.get(name, "").startswith("//"):
                self.problems.append(f"<{tag}> links off-site: {attributes[name]}")
        if tag not in VOID:
            self._open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.handle_starttag(tag, attrs)
        if tag not in VOID:
            self._open.pop()

    def handle_endtag(self, tag: str) -> None:
        if not self._open or self._open[-1] != tag:
            self.problems.append(f"</{tag}> within {self._open[-3:]}")
        else:
            self._open.pop()

    def handle_data(self, data: str) -> None:
        self.text += data

    def _check_ids(self) -> None:
        ids = [attributes["id"] for _, attributes in self.tags if "id" in attributes]
        self.problems += [f"id {item} is duplicated" for item in sorted(set(ids)) if ids.count(item) > 1]
        for tag, attributes in self.tags:
            for name in ("for", "aria-labelledby", "aria-describedby"):
                self.problems += [
                    f"<{tag} {name}> refers to missing {item}"
                    for item in attributes.get(name, "").split()
                    if item not in ids
                ]
