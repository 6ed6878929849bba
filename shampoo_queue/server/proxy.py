"""Where a request came from and which site it was meant for, with or without a reverse proxy in between."""

import ipaddress
import re
from collections.abc import Sequence

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.types import Scope

from shampoo_queue.contract.errors import BadRequest, ConfigurationError, Denied
from shampoo_queue.server.safe_logging import log, sanitize
from shampoo_queue.server.service import ServerConfig
from shampoo_queue.transport.urls import is_loopback

_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "[::1]")
_LOOPBACK_ADDRESSES = ("127.0.0.1", "::1")
_PROXY_HEADERS = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto")
_HOST_AND_PORT = re.compile(r"(?P<host>\[[0-9a-fA-F:.]+\]|[^:\[\]/@*\s]+)(:[0-9]{1,5})?")
_ROOT_PATH = re.compile(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*")
# Paths that `--root-path` may not be. Requests are accepted with or without the root path, so if it were `/ui`, a
# request for `/ui/jobs` could mean `/jobs` or `/ui/jobs`.
_OWN_PATHS = re.compile(r"/(tools|mcp|metrics|livez|readyz|v1|(ui|v1/tools|v1/client)(/.*)?)")

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class Forwarding:
    """Undoes what a proxy did to a request. Raises `ConfigurationError` for a setting that cannot work."""

    def __init__(self, config: ServerConfig) -> None:
        if not _ROOT_PATH.fullmatch(config.root_path):
            raise ConfigurationError("--root-path must be a path such as /queue, of letters, digits and . _ ~ -")
        if _OWN_PATHS.fullmatch(config.root_path):
            raise ConfigurationError(f"--root-path cannot be {config.root_path}, which the server itself uses")
        self._root_path = config.root_path
        self._behind_proxy = config.behind_proxy
        self._proxies = _parse_networks(config.trusted_proxies or _LOOPBACK_ADDRESSES)
        self._warned = False

    def apply(self, request: Request) -> None:
        """Remove the root path from a request, and restore the client's scheme.

        Sets ``root_path``, the client's ``address`` and ``maybe_remote`` on ``request.state``. The last is true if
        the request shows that a proxy has relayed it, unless a trusted one vouches that the client is on loopback.
        """
        scope = request.scope
        state = request.state
        state.root_path = self._root_path
        state.address = request.client.host if request.client else ""
        state.maybe_remote = any(name in request.headers for name in _PROXY_HEADERS)
        if self._root_path:
            scope["path"] = self._strip_root_path(scope["path"])
        if not self._behind_proxy:
            return
        scope["scheme"] = "https"
        if not (state.maybe_remote and state.address and self._trusts(state.address)):
            return
        # The last entry is the one that our own proxy added. The client controls all earlier ones.
        hops = [_parse_address(hop) for hop in _split_header(request.headers, "x-forwarded-for")]
        state.address = hops[-1] or state.address
        state.maybe_remote = not all(hop and is_loopback(hop) for hop in hops)
        if _split_header(request.headers, "x-forwarded-proto")[-1] == "http":
            scope["scheme"] = "http"

    def _strip_root_path(self, path: str) -> str:
        if f"{path}/".startswith(f"{self._root_path}/"):
            path = path.removeprefix(self._root_path)
        # Collapse leading slashes. nginx sends two if the path in its `location` directive has no trailing slash.
        return "/" + path.lstrip("/")

    def _trusts(self, peer: str) -> bool:
        address = ipaddress.ip_address(peer)
        address = getattr(address, "ipv4_mapped", None) or address
        trusted = any(address in network for network in self._proxies)
        if not (trusted or self._warned):
            self._warned = True
            log.warning("ignoring forwarded headers from %s; if that is your proxy, pass --trusted-proxy", address)
        return trusted


class SitePolicy:
    """The allowed hosts and origins. Raises `ConfigurationError` for one that no request could match.

    Starlette's TrustedHostMiddleware has neither exemptions nor JSON errors.
    """

    def __init__(self, config: ServerConfig) -> None:
        self._open_metrics = config.open_metrics
        self._hosts = {host.lower().strip("[]") for host in (*_LOOPBACK_HOSTS, config.host)}
        for host in config.hosts:
            name = _parse_host(host) or _parse_address(host)
            if name is None and host != "*":
                raise ConfigurationError("--allow-host takes a name such as queue.example, or * for any name")
            self._hosts.add(name or host)
        self.origins = [origin.lower().rstrip("/") for origin in config.origins]
        if not all(_parse_host(origin.partition("://")[2]) for origin in self.origins):
            raise ConfigurationError("--allow-origin takes a scheme and host, such as https://board.example:8443")

    def check(self, scope: Scope, headers: Headers) -> None:
        """Raise `BadRequest` for an unknown host, which could be DNS rebinding, and `Denied` for an unknown origin."""
        host = headers.get("host", "")
        # Skip the host check for /metrics, because Prometheus uses addresses that we cannot list in advance. That is
        # safe only while the endpoint requires a token.
        is_scrape = scope["path"] == "/metrics" and not self._open_metrics
        if not (is_scrape or self._allows_host(scope, host)):
            log.warning("rejected host '%s'; if it is yours, pass --allow-host", sanitize(host))
            raise BadRequest("host not allowed; an operator can add it with --allow-host")
        # Skip the origin check for static files, which are public. A browser sends Origin when it loads our script.
        # Behind a proxy, Origin may not match Host, so the check could block the script.
        if scope["path"].startswith("/ui/static/") or self._allows_origin(scope, headers):
            return
        log.warning("rejected origin '%s' for host '%s'", sanitize(headers["origin"]), sanitize(host))
        if headers["origin"] == "null":
            raise Denied("origin not allowed; open the dashboard over https, or on localhost")
        raise Denied("origin not allowed; an operator can add it with --allow-origin")

    def _allows_host(self, scope: Scope, host: str) -> bool:
        name = _parse_host(host)
        local_address, _ = scope.get("server") or (None, None)
        return name is not None and ("*" in self._hosts or name in self._hosts or name == local_address)

    def _allows_origin(self, scope: Scope, headers: Headers) -> bool:
        origin = headers.get("origin", "").lower()
        if not origin or origin in self.origins:
            return True
        _, _, host = origin.partition("://")
        # If the browser says that the request is same-origin, do not compare Origin with Host: a proxy may have
        # rewritten Host or dropped its port. A page cannot forge Sec-Fetch-Site.
        if headers.get("sec-fetch-site") == "same-origin":
            # Accept "Origin: null", which browsers send because of the dashboard's no-referrer policy.
            return origin == "null" or self._allows_host(scope, host)
        return host == headers.get("host", "").lower()


def _parse_networks(values: Sequence[str]) -> list[Network]:
    try:
        return [ipaddress.ip_network(value, strict=False) for value in values]
    except ValueError:
        raise ConfigurationError("--trusted-proxy takes an IP address, or a network such as 10.0.0.0/8") from None


def _split_header(headers: Headers, name: str) -> list[str]:
    return [entry.strip() for entry in ",".join(headers.getlist(name)).lower().split(",")]


def _parse_host(text: str) -> str | None:
    """Return a host without its port and brackets, or None if it is malformed."""
    match = _HOST_AND_PORT.fullmatch(text.lower())
    return match["host"].strip("[]") if match else None


def _parse_address(text: str) -> str | None:
    try:
        return str(ipaddress.ip_address(_parse_host(text) or text))
    except ValueError:
        return None
