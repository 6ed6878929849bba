"""Parse connection URLs and keep their secrets out of messages.

=========================================== ====================================================================
``embedded://PATH``                         a local Valkey with its data and Unix socket in PATH
``memory://NAME``                           in-process fakeredis, for unit tests (extra ``[memory]``)
``redis://`` ``rediss://`` ``unix://``      Redis 7.0 or later, Valkey 8 or later
``redis+sentinel://H1:P1,H2:P2/SERVICE/DB`` the primary according to Sentinel; ``rediss+sentinel`` for TLS
``redis+cluster://H1:P1,H2:P2``             the node that owns the profile's slot; ``rediss+cluster`` for TLS
=========================================== ====================================================================

The query string takes redis-py options, such as ``?socket_timeout=2&ssl_ca_certs=/etc/ca.pem``. Sentinels get the same
credentials as the primary unless ``sentinel_username`` or ``sentinel_password`` is set.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Any
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from redis.connection import URL_QUERY_ARGUMENT_PARSERS

from shampoo_queue.contract.errors import ConfigurationError

NEEDS_REDIS = "this operation needs Redis access: use a Redis URL, or see `shampoo call` for what a token can do"
_TCP_SCHEMES = ("redis", "rediss", "redis+sentinel", "rediss+sentinel", "redis+cluster", "rediss+cluster")
SCHEMES = ("embedded", "memory", "unix", *_TCP_SCHEMES)
_TLS_OPTIONS = ("ssl_cert_reqs", "ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")
# Options whose values may be shown, mostly redis-py's numbers and flags. Any other could be a misspelled password.
PUBLIC_OPTIONS = {*URL_QUERY_ARGUMENT_PARSERS, *_TLS_OPTIONS, "encoding", "encoding_errors", "decode_responses"}

Address = tuple[str, int]


def split_scheme(url: str) -> tuple[str, str]:
    """Return a URL's scheme and the rest, after catching mistakes that redis-py would silently accept.

    Raises:
        ConfigurationError: The scheme or the path is invalid.
        ValueError: The password seems to contain an unencoded slash.
    """
    scheme, separator, rest = url.partition("://")
    if scheme in ("http", "https"):
        raise ConfigurationError(NEEDS_REDIS)
    if not separator or scheme not in SCHEMES:
        raise ConfigurationError(f"the URL's scheme must be one of {', '.join(f'{name}://' for name in SCHEMES)}")
    location = rest.partition("?")[0]
    path = location.partition("/")[2]
    if scheme in _TCP_SCHEMES and "@" in path:
        raise ValueError("@ after the host")
    if scheme in ("redis", "rediss") and path and not path.isdigit():
        raise ConfigurationError(f"{redacted(url)}: the path must be a database number")
    if scheme == "unix" and not location.rpartition("@")[2].strip("/"):
        raise ConfigurationError("a unix:// URL needs the path of a socket")
    return scheme, rest


def split_multi_host(url: str) -> SplitResult:
    """Split a URL with its brackets percent-encoded: recent Pythons reject an IPv6 address in a list of hosts."""
    return urlsplit(url.replace("[", "%5B").replace("]", "%5D"))


def parse_multi_host(url: str, default_port: int) -> tuple[list[Address], dict[str, Any]]:
    """Return the comma-separated hosts and the redis-py options. Raise `ConfigurationError` or `ValueError`."""
    parts = split_multi_host(url)
    options: dict[str, Any] = {}
    for name, text in parse_qsl(parts.query, keep_blank_values=True, strict_parsing=bool(parts.query)):
        parse: Any = URL_QUERY_ARGUMENT_PARSERS.get(name, str)
        options[name] = parse(text)
    if parts.scheme.startswith("rediss"):
        options["ssl"] = True
    if parts.username:
        options["username"] = unquote(parts.username)
    if parts.password:
        options["password"] = unquote(parts.password)
    hosts = parts.netloc.rpartition("@")[2].replace("%5B", "[").replace("%5D", "]")
    return [_parse_host(host, default_port) for host in hosts.split(",")], options


def _parse_host(text: str, default_port: int) -> Address:
    match = re.fullmatch(r"(\[[^\]]+\]|[^:\[\]]+)(?::(\d{1,5}))?", text.strip())
    if not match or not 0 < int(match[2] or default_port) < 65536:
        raise ConfigurationError("write hosts as host:port,host:port, with IPv6 addresses in brackets")
    return match[1].strip("[]"), int(match[2] or default_port)


def redacted(url: str) -> str:
    """Return a URL with its credentials masked, and every option value that is not known to be harmless."""
    location, separator, query = re.sub(r"//.*@", "//***@", url, count=1, flags=re.DOTALL).partition("?")
    if not separator:
        return location
    options = "&".join(map(_redact_option, query.split("&")))
    return f"{location}?{options}"


def _redact_option(option: str) -> str:
    name, equals, _ = option.partition("=")
    if not equals:
        return "***"
    return option if name in PUBLIC_OPTIONS else f"{name}=***"


def remove_secrets(text: str, url: str) -> str:
    """Mask a URL's secrets wherever they appear in a text, percent-encoded or not."""
    location, _, query = url.partition("://")[2].partition("?")
    credentials = location.rpartition("@")[0]
    secrets = [credentials, credentials.partition(":")[2]]
    for option in query.split("&"):
        name, _, value = option.partition("=")
        if re.search("pass|secret|token", name, re.IGNORECASE):
            secrets.append(value)
    for secret in filter(None, secrets):
        text = text.replace(secret, "***").replace(unquote(secret), "***")
    return text


def is_loopback(host: str) -> bool:
    """Return whether a host name or IP address refers to this machine."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"
