"""A minimal browser and a strict HTML checker."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from html import unescape
from html.parser import HTMLParser

import httpx2

from tests.support.queue import Queue

VOID = frozenset({"br", "hr", "img", "input", "link", "meta", "path", "polyline", "rect"})


MARKUP = '"><script src="/ui/static/live.js" onerror=alert(1)></script><img src=x onerror="alert(2)"><!--'
BIDI = "\u202eevil\u2066 \u200bnever"
CSP = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; "
    "frame-ancestors 'none'; base-uri 'none'"
)


@dataclass
class PageForm:
    """A form as one of its buttons would send it. ``fields`` are the names of those that a user types into."""

    action: str
    button: str = ""
    values: dict[str, str] = field(default_factory=dict)
    fields: list[str] = field(default_factory=list)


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

    def follow(self, response: httpx2.Response) -> httpx2.Response:
        """Return the page to which a form has redirected."""
        assert response.status_code == 303, response.text
        page = self.get(response.headers["location"])
        assert page.status_code == 200
        return page

    def submit(self, path: str, /, **form: str) -> str:
        """Submit a form, follow the redirect and return the flash message."""
        return read_flash(self.follow(self.post(path, **form)))

    def find_form(self, path: str, button: str) -> PageForm:
        """Load a page, and return its first form with this button."""
        return next(form for form in check_page(self.get(path)).forms if form.button == button)

    def send(self, form: PageForm, **typed: str) -> httpx2.Response:
        """Press a form's button, and return the page that follows."""
        return self.follow(self.client.post(form.action, data=form.values | typed))

    def close(self) -> None:
        self.client.close()


SignIn = Callable[..., Browser]


def find_link(browser: Browser, path: str, text: str) -> str:
    links = re.findall(r'<a [^>]*href="([^"]+)"[^>]*>(.*?)</a>', browser.get(path).text.partition("<main")[2])
    return next(unescape(address) for address, content in links if text in content)


def list_job_ids(browser: Browser, path: str) -> set[str]:
    return set(re.findall(r'href="/ui/jobs/([0-9a-f-]{36})["?]', browser.get(path).text))


def get_version(queue: Queue, lane_id: str) -> str:
    """Return the version that a lane's page would now put into its forms."""
    return str(queue.shampoo.history(lane_id)[-1].id)


def read_flash(page: httpx2.Response) -> str:
    """Return a page's report of the form that led to it."""
    message = re.search(r'<p class="flash tone-\w+" role="status">([^<]*)</p>|"panel">\s*<h1>([^<]*)', page.text)
    assert message, "no flash message"
    return unescape(message[1] or message[2])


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
    """A page's ``text``, ``tags`` and POST ``forms``, and any markup, CSP or accessibility ``problems``."""

    def __init__(self, html: str) -> None:
        super().__init__(convert_charrefs=True)
        self.problems: list[str] = []
        self.tags: list[tuple[str, dict[str, str]]] = []
        self.text = ""
        self.forms: list[PageForm] = []
        self._form = PageForm("")
        self._open: list[str] = []
        self.feed(html)
        self.close()
        self.problems += [f"<{tag}> is not closed" for tag in self._open]
        self._check_ids()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        names = [name for name, _ in attrs]
        attributes = {name: value or "" for name, value in attrs}
        self.tags.append((tag, attributes))
        self._note_form(tag, attributes)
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

    def _note_form(self, tag: str, attributes: dict[str, str]) -> None:
        form, name, value = self._form, attributes.get("name"), attributes.get("value", "")
        if tag == "form":
            self._form = PageForm(attributes["action"] if "method" in attributes else "")
        elif tag == "button" and form.action and "form" in self._open:
            self.forms.append(PageForm(form.action, "", form.values | ({name: value} if name else {}), form.fields))
        elif name and tag in ("input", "textarea", "select"):
            form.values[name] = value
            if tag != "select" and attributes.get("type") != "hidden":
                form.fields.append(name)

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
        if not (self._form.action and "form" in self._open):
            return
        _, attributes = self.tags[-1]
        if self._open[-1] == "button":
            self.forms[-1].button += data
        elif self._open[-1] == "textarea":
            self._form.values[attributes["name"]] = data
        elif self._open[-1] == "option":
            name = next(each["name"] for tag, each in reversed(self.tags) if tag == "select")
            if "selected" in attributes or not self._form.values[name]:
                self._form.values[name] = data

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
