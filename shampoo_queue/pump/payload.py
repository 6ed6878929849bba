"""Parse and validate a delivery job's payload.

A payload is a JSON object with ``uri`` and optional ``method``, ``headers`` and ``body``. Other keys are ignored.
Without ``body``, the payload itself is sent byte for byte, except for its ``headers`` and the credentials in its URI.

A `Destination` has a ``uri`` and ``headers`` too, which follow the same rules.
"""

import base64
import ipaddress
import json
import re
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import pairwise
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes

from shampoo_queue.contract.strict_json import InvalidJson, load_object
from shampoo_queue.pump.secret_forms import (
    list_header_secrets,
    list_target_secrets,
    list_userinfo_secrets,
    order_secrets,
)
from shampoo_queue.util.masking import is_secret_name
from shampoo_queue.util.reading import BYTE_ORDER_MARK

METHODS = ("DELETE", "GET", "PATCH", "POST", "PUT")
DEFAULT_PORTS = {"http": 80, "https": 443}
MAX_HEADERS = 64
# Each secret costs a search of the response, which blocks the event loop, so their number is limited.
MAX_PAYLOAD_SECRETS = 16
MAX_DESTINATION_SECRETS = 64

_URI = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#]*)(/?[^?#]*)(\?[^#]*)?(#.*)?")
_AUTHORITY = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(?::([0-9]{0,5}))?")
_HOST = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}")
_HEADER_VALUE = re.compile(r"([!-~]([ -~]*[!-~])?)?")
_JSON_STRING = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*+"?')
_JSON_TOKEN = re.compile(rf"{_JSON_STRING.pattern}|[][{{}},]")  # a string, a bracket or a comma
# The payload's headers that are dropped when a `Destination` gives the address. This is narrower than `is_secret_name`,
# which also matches headers that a receiver may need, such as X-Event-Key.
_CREDENTIAL = re.compile("(authorization|cookie|api-?key)$")
# Headers that a payload or a `Destination` may not set. They control HTTP framing, the connection or a proxy, or their
# names are reserved for the pump's own headers.
_RESERVED = re.compile(
    "host|content-length|transfer-encoding|connection|keep-alive|te|trailer|upgrade|expect"
    "|proxy-.*|webhook-.*|shampoo-.*",
    re.IGNORECASE,
)

_DECODER = json.JSONDecoder()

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


# The placeholder origin for a payload without `uri`. Such a payload must get its address from a `Destination`.
NO_ORIGIN = Origin("https", "", 443)


# This is not a NamedTuple, because Sentry reports a tuple's items, secrets included, instead of using its `repr`.
@dataclass(slots=True)
class Delivery:
    """A validated request. ``repr`` shows only the origin, to protect secrets.

    ``target`` is the path and query. ``secrets`` has each form in which a response might quote a credential.
    ``has_own_body`` is false if the payload itself is the body. ``is_to_destination`` is true if a `Destination` has
    given the address.
    """

    origin: Origin
    target: str
    method: str
    headers: Headers
    body: bytes
    secrets: tuple[bytes, ...] = ()
    has_own_body: bool = True
    is_to_destination: bool = False

    def __repr__(self) -> str:
        return f"<Delivery to {self.origin}>"


def parse(payload: str, *, needs_uri: bool = True) -> Delivery:
    """Return the request that a payload describes, or raise `BadPayload`."""
    payload = payload.removeprefix(BYTE_ORDER_MARK)  # also for the receiver, if the payload itself is sent
    try:
        # Pass `len` as a cheap stand-in for `int`, which is slow on huge integers. No field that we read is a number.
        fields = load_object(payload, parse_int=len)
    except InvalidJson as error:
        raise BadPayload(f'{error}; it must be a JSON object such as {{"uri": "https://example.com/hook"}}') from None
    uri = fields.get("uri")
    if isinstance(uri, str):
        origin, target, userinfo = _parse_uri(uri)
    elif uri is not None:
        raise BadPayload("uri must be a string")
    elif needs_uri:
        raise BadPayload("uri is missing")
    else:
        origin, target, userinfo = NO_ORIGIN, "", ""
    method = fields.get("method", "POST")
    if method not in METHODS:
        raise BadPayload(f"method must be one of {', '.join(METHODS)}")
    body = fields.get("body", payload)
    if not isinstance(body, str):
        raise BadPayload("body must be a string")
    headers = _parse_headers(fields.get("headers", {}), _default_content_type(fields))
    if "headers" in fields and "body" not in fields:
        body = _remove_member(body, "headers")
    credentials = [(name, value) for name, value in headers if is_secret_name(name)]
    secrets = order_secrets(list_header_secrets(credentials))[:MAX_PAYLOAD_SECRETS]
    if userinfo:
        headers = _add_basic(headers, userinfo)
        secrets = order_secrets({*secrets, *list_userinfo_secrets(userinfo, _encode_basic(userinfo))})
        if "body" not in fields:
            body = _remove_userinfo(body, userinfo)
    try:
        return Delivery(origin, target, method, headers, body.encode(), secrets, has_own_body="body" in fields)
    except UnicodeEncodeError:
        raise BadPayload("body contains a lone surrogate and cannot be encoded as UTF-8") from None


def parse_destination(uri: object, headers: object) -> Delivery:
    """Return an empty request to a `Destination`, for `readdress`. Raises `BadPayload`."""
    if not isinstance(uri, str):
        raise BadPayload("uri must be a string")
    origin, target, userinfo = _parse_uri(uri)
    pairs = _parse_headers(headers, content_type="")
    forms = list_header_secrets((name, value) for name, value in pairs if name.lower() != "content-type")
    forms |= list_target_secrets(target)
    if userinfo:
        pairs = _add_basic(pairs, userinfo)
        forms |= list_userinfo_secrets(userinfo, _encode_basic(userinfo))
    secrets = order_secrets(forms)[:MAX_DESTINATION_SECRETS]
    return Delivery(origin, target, "POST", pairs, b"", secrets, is_to_destination=True)


def readdress(delivery: Delivery, destination: Delivery) -> Delivery:
    """Return a delivery with a destination's address and credentials in place of its own. Raises `BadPayload`."""
    # Require a body. Without one, the whole payload would be sent as the body, revealing its address.
    if not delivery.has_own_body:
        raise BadPayload('body is missing: a delivery to a Destination needs one, which may be ""')
    replaced = {_fold_name(name) for name, _ in destination.headers}
    headers = []
    for name, value in delivery.headers:
        if not (_fold_name(name) in replaced or _CREDENTIAL.search(_fold_name(name))):
            headers.append((name, value))
    headers += destination.headers
    # Mask the destination's secrets first. Otherwise a job's creator could choose a secret that masks just the start of
    # the destination's token, and read the rest in the recorded response.
    secrets = destination.secrets + delivery.secrets
    return replace(destination, method=delivery.method, headers=tuple(headers), body=delivery.body, secrets=secrets)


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


def _remove_member(payload: str, name: str) -> str:
    """Remove a member from a JSON object, and keep all other bytes. Encoding it again could change its numbers."""
    separators = []  # the positions of the object's braces, and of the commas between its members
    depth = 0
    for token in _JSON_TOKEN.finditer(payload):
        if token[0] in ("{", "["):
            depth += 1
        if depth == 1 and token[0] in ("{", ",", "}"):
            separators.append(token.start())
        if token[0] in ("}", "]"):
            depth -= 1
    members = [payload[start + 1 : end] for start, end in pairwise(separators)]
    kept = [member for member in members if _DECODER.raw_decode(member.lstrip())[0] != name]
    return payload[: separators[0] + 1] + ",".join(kept) + payload[separators[-1] :]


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


@lru_cache(maxsize=32)  # keep the cache small, because a URI can be as long as a payload
def _parse_uri(uri: str) -> tuple[Origin, str, str]:
    """Return the origin, the path with the query, and the percent-encoded credentials."""
    uri = uri.strip()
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
    # Remove the trailing dot of a fully qualified name, because certificates and virtual hosts omit it.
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


def _fold_name(name: str) -> str:
    """Normalize a header name for comparison. CGI and WSGI servers treat ``X_Key`` and ``x-key`` as the same header."""
    return name.lower().replace("_", "-")


def _check_header(name: Any, value: Any) -> None:
    if not (isinstance(name, str) and _HEADER_NAME.fullmatch(name)):
        raise BadPayload("invalid header name")
    if _RESERVED.fullmatch(_fold_name(name)):
        raise BadPayload(f"the header {name} may not be set")
    if not isinstance(value, str):
        raise BadPayload(f"the header {name} must be a string")
    if not _HEADER_VALUE.fullmatch(value):
        raise BadPayload(f"the header {name} must be printable ASCII without leading or trailing spaces")
