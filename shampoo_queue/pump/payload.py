"""Parse and validate a delivery job's payload.

A payload is a JSON object with ``uri`` and optional ``method``, ``headers`` and ``body``. Other keys are ignored.
Without ``body``, the payload itself is sent byte for byte, except for the credentials in its URI.
"""

from __future__ import annotations

import base64
import ipaddress
import json
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes

from shampoo_queue.contract.strict_json import InvalidJson, load_object
from shampoo_queue.util.masking import is_secret_name

METHODS = ("DELETE", "GET", "PATCH", "POST", "PUT")
DEFAULT_PORTS = {"http": 80, "https": 443}
MAX_HEADERS = 64
MIN_SECRET_BYTES = 4  # masking a placeholder, as in "KEY:x", would garble the response
MIN_HEADER_SECRET_BYTES = 8  # a shorter value is usually a word, as in the cookie theme=dark
MAX_MASKED_COOKIES = 16
# Each costs a search of the response, in which no other delivery proceeds. A payload could otherwise ask for hundreds.
MAX_PAYLOAD_SECRETS = 16

_URI = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#]*)(/?[^?#]*)(\?[^#]*)?(#.*)?")
_AUTHORITY = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(?::([0-9]{0,5}))?")
_HOST = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}")
_HEADER_VALUE = re.compile(r"([!-~]([ -~]*[!-~])?)?")
_JSON_STRING = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*+"?')
# Headers that control HTTP framing, or that the pump sets itself.
_RESERVED = re.compile(
    "host|content-length|transfer-encoding|connection|keep-alive|te|trailer|upgrade|expect"
    "|proxy-.*|webhook-.*|shampoo-.*",
    re.IGNORECASE,
)

Headers = tuple[tuple[str, str], ...]


class BadPayload(Exception):
    """The payload can never be delivered. The message contains none of its values."""


class Origin(NamedTuple):
    """The scheme, host and port of a destination."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"

    @property
    def authority(self) -> str:
        """The ``Host`` header value, without the port if it is the default."""
        host = self.host
        if ":" in host:  # IPv6
            host = f"[{host}]"
        if self.port == DEFAULT_PORTS[self.scheme]:
            return host
        return f"{host}:{self.port}"


class Delivery(NamedTuple):
    """A validated request. ``repr`` shows only the origin, to protect secrets.

    ``target`` is the path and query. ``secrets`` has each form in which a response might quote a credential.
    """

    origin: Origin
    target: str
    method: str
    headers: Headers
    body: bytes
    secrets: tuple[bytes, ...] = ()

    def __repr__(self) -> str:
        return f"<Delivery to {self.origin}>"


def parse(payload: str) -> Delivery:
    """Return the request that a payload describes, or raise `BadPayload`."""
    try:
        fields = load_object(payload, parse_int=len)  # No field is a number, and converting a huge one is slow.
    except InvalidJson as error:
        raise BadPayload(f'{error}; it must be a JSON object such as {{"uri": "https://example.com/hook"}}') from None
    uri = fields.get("uri")
    if uri is None:
        raise BadPayload("uri is missing")
    if not isinstance(uri, str):
        raise BadPayload("uri must be a string")
    origin, target, userinfo = _parse_uri(uri)
    method = fields.get("method", "POST")
    if method not in METHODS:
        raise BadPayload(f"method must be one of {', '.join(METHODS)}")
    body = fields.get("body", payload)
    if not isinstance(body, str):
        raise BadPayload("body must be a string")
    headers = _parse_headers(fields.get("headers", {}), _default_content_type(fields))
    credentials = [(name, value) for name, value in headers if is_secret_name(name)]
    secrets = _order_secrets(_list_header_secrets(credentials))[:MAX_PAYLOAD_SECRETS]
    if userinfo:
        headers = _add_basic(headers, userinfo)
        secrets = _order_secrets(_list_userinfo_secrets(userinfo)) + secrets
        if "body" not in fields:
            body = _remove_userinfo(payload, userinfo)
    try:
        return Delivery(origin, target, method, headers, body.encode(), secrets)
    except UnicodeEncodeError:
        raise BadPayload("body contains a lone surrogate and cannot be encoded as UTF-8") from None


def _add_basic(headers: Headers, userinfo: str) -> Headers:
    if any(name.lower() == "authorization" for name, _ in headers):
        raise BadPayload("uri has credentials and headers has Authorization: remove one of them")
    return (*headers, ("Authorization", f"Basic {_encode_basic(userinfo)}"))


def _encode_basic(userinfo: str) -> str:
    """Return the token of Basic authentication for a percent-encoded ``user:password``."""
    user, _, password = userinfo.partition(":")
    if b":" in unquote_to_bytes(user):
        raise BadPayload("the user name in uri must not contain a colon")
    return base64.b64encode(unquote_to_bytes(f"{user}:{password}")).decode()


def _list_userinfo_secrets(userinfo: str) -> set[bytes]:
    forms = {_encode_basic(userinfo).rstrip("=").encode()}
    for part in (userinfo, *userinfo.split(":", 1)):
        decoded = unquote_to_bytes(part)
        if len(decoded) >= MIN_SECRET_BYTES:
            forms |= {part.encode(), decoded, _escape_as_json(decoded.decode(errors="replace"))}
    return forms


def _list_header_secrets(headers: Iterable[tuple[str, str]]) -> set[bytes]:
    secrets = []
    for name, value in headers:
        if name.lower() == "cookie":
            cookies = value.split(";", MAX_MASKED_COOKIES)
            secrets += [cookie.partition("=")[2].strip('"') for cookie in cookies]
        elif name.lower() == "authorization":
            secrets.append(value.split(" ", 1)[-1])  # the scheme, such as Bearer, helps to explain an error
        else:
            secrets += [value, value.split(" ", 1)[-1]]
    forms = set()
    for secret in secrets:
        if len(secret) >= MIN_HEADER_SECRET_BYTES:
            forms |= {secret.encode(), _escape_as_json(secret)}
    return forms


def _escape_as_json(text: str) -> bytes:
    return json.dumps(text)[1:-1].encode()


def _order_secrets(forms: set[bytes]) -> tuple[bytes, ...]:
    """Return the longest first, because one may contain another."""
    forms |= {form.replace(b"/", b"\\/") for form in forms}  # as some JSON encoders write it
    return tuple(sorted(forms, key=len, reverse=True))


def _remove_userinfo(payload: str, userinfo: str) -> str:
    """Remove the credentials from every URL in a JSON document that has them, and keep all other bytes."""
    credentials = f"://{userinfo}@"

    def remove(string: re.Match[str]) -> str:
        text = json.loads(string[0])
        if credentials not in text:
            return string[0]
        return json.dumps(text.replace(credentials, "://"))

    return _JSON_STRING.sub(remove, payload)


def _default_content_type(fields: dict[str, Any]) -> str:
    if "body" not in fields:  # the payload itself is sent
        return "application/json"
    if fields["body"]:
        return "text/plain; charset=utf-8"
    return ""


@lru_cache(maxsize=32)  # few, because a URI can be as long as a payload
def _parse_uri(uri: str) -> tuple[Origin, str, str]:
    """Return the origin, the path with the query, and the percent-encoded credentials."""
    if not (uri.isascii() and uri.isprintable()) or " " in uri or "\\" in uri:
        raise BadPayload("uri must be visible ASCII without backslashes: use punycode and percent-encoding")
    parts = _URI.fullmatch(uri)
    if parts is None or parts[1].lower() not in DEFAULT_PORTS:
        raise BadPayload("uri must begin with http:// or https://")
    scheme, authority, path, query = parts.group(1, 2, 3, 4)
    userinfo, _, authority = authority.rpartition("@")
    target = (path or "/") + (query or "")
    return _parse_origin(scheme.lower(), authority), target, userinfo


@lru_cache(maxsize=1024)
def _parse_origin(scheme: str, authority: str) -> Origin:
    parts = _AUTHORITY.fullmatch(authority)
    if parts is None:
        raise BadPayload("uri has no valid host and port")
    # Certificates and virtual hosts omit the trailing dot of a fully qualified name.
    host = parts[1].removesuffix(".").strip("[]").lower()
    if authority.startswith("["):
        try:
            ipaddress.IPv6Address(host)
        except ValueError:
            raise BadPayload("uri has no valid host") from None
    elif len(host) > 253 or not _HOST.fullmatch(host):
        raise BadPayload("uri has no valid host")
    port = int(parts[2] or DEFAULT_PORTS[scheme])
    if not 0 < port < 65536:
        raise BadPayload("uri has no valid port")
    return Origin(scheme, host, port)


def _parse_headers(headers: Any, content_type: str) -> Headers:
    if not isinstance(headers, dict):
        raise BadPayload("headers must be an object of strings")
    if len(headers) > MAX_HEADERS:
        raise BadPayload(f"too many headers: the limit is {MAX_HEADERS}")
    fields = {}
    for name, value in headers.items():
        _check_header(name, value)
        fields[name.lower()] = (name, value)
    if len(fields) < len(headers):
        raise BadPayload("duplicate header name")
    if content_type:
        fields.setdefault("content-type", ("Content-Type", content_type))
    return tuple(fields.values())


def _check_header(name: str, value: Any) -> None:
    if not _HEADER_NAME.fullmatch(name):
        raise BadPayload("invalid header name")
    # CGI and WSGI servers treat underscores and hyphens alike.
    if _RESERVED.fullmatch(name.replace("_", "-")):
        raise BadPayload(f"the header {name} may not be set")
    if not isinstance(value, str):
        raise BadPayload(f"the header {name} must be a string")
    if not _HEADER_VALUE.fullmatch(value):
        raise BadPayload(f"the header {name} must be printable ASCII without leading or trailing spaces")
