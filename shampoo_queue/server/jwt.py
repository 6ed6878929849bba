"""Verify JSON Web Tokens from an external issuer, as an OAuth resource server. Requires the ``jwt`` extra.

A JWT cannot be revoked, so it should be short-lived. It only names a principal: roles and grants are still read from
Redis on every call.
"""

import asyncio
import math
import re
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib import request
from urllib.parse import urlsplit

import jwt

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import ConfigurationError, Unavailable
from shampoo_queue.contract.strict_json import InvalidJson, load_document
from shampoo_queue.contract.tokens import SCOPES
from shampoo_queue.server.auth import Identity
from shampoo_queue.server.safe_logging import log
from shampoo_queue.storage import keys
from shampoo_queue.transport.urls import is_loopback
from shampoo_queue.util.clock import now
from shampoo_queue.util.reading import Unreadable, decode_document, read_bytes, read_file

# The key type and curve of each algorithm. Symmetric algorithms are excluded because the key set is public.
ALGORITHMS = {"RS256": ("RSA", None), "ES256": ("EC", "P-256"), "EdDSA": ("OKP", "Ed25519")}
FETCH_SECONDS = 5.0
REFRESH_SECONDS = 30.0  # the minimum interval between fetches
_LEEWAY_SECONDS = 30.0  # tolerated clock skew
_FRESH_SECONDS = 600.0  # the key set is reloaded at this age, so a withdrawn key stays valid this long
_STALE_SECONDS = 86_400.0  # while reloading fails, the old key set is used up to this age
_MAX_KEYS = 100
_MIN_RSA_BITS = 2048
_MAX_EXPIRY = 10**12  # Unix seconds
_TOKEN = re.compile(r"[A-Za-z0-9._-]{1,8192}")
_CLIENT_ID = re.compile(rf"[^\0\ud800-\udfff]{{1,{limit('project')}}}")
_PARSE_ERRORS = (jwt.PyJWTError, KeyError, ValueError, TypeError, OverflowError, RecursionError)


class JwtVerifier:
    """Accepts the JWTs that one issuer signs for this server.

    Args:
        issuer: The required ``iss`` claim.
        audience: The required ``aud`` claim, ideally this server's public URL.
        jwks: The issuer's key set: a file or an HTTPS URL. Plain HTTP is allowed on loopback.
        profile: The profile that all of the issuer's tokens belong to.
        principal_claim: The claim that contains the client ID.

    Raises:
        ConfigurationError: An argument is invalid.
    """

    def __init__(
        self, issuer: str, audience: str, jwks: str | Path, *, profile: str = "default", principal_claim: str = "sub"
    ) -> None:
        if not issuer or not audience:
            raise ConfigurationError("a JWT issuer and audience are required")
        if not keys.PROFILE.fullmatch(profile):
            raise ConfigurationError(f"invalid profile name {profile!r}")
        self.issuer = issuer
        self.audience = audience
        self.profile = profile
        self._principal_claim = principal_claim
        self._keys = _KeyCache(str(jwks))

    async def has_keys(self) -> bool:
        """Return whether any token could be verified, after trying to load the key set if not."""
        if not self._keys.has_key:
            await self._keys.refresh()
        return self._keys.has_key

    async def verify(self, credential: str) -> Identity | None:
        """Return a valid token's identity, otherwise None. Raises `Unavailable` without a usable key set."""
        if not _TOKEN.fullmatch(credential):
            return None
        try:
            unverified = jwt.decode_complete(credential, options={"verify_signature": False})
            header = unverified["header"]
            # Check the issuer and header first, so that an unrelated token cannot make us fetch the key set.
            if unverified["payload"]["iss"] != self.issuer or header["alg"] not in ALGORITHMS or "crit" in header:
                return None
            key = await self._keys.get(header.get("kid"), header["alg"])
            if key is None:
                return None
            claims = jwt.decode(
                credential,
                key,
                algorithms=[key.algorithm_name],
                issuer=self.issuer,
                audience=self.audience,
                leeway=_LEEWAY_SECONDS,
                options={"require": ["exp", "iss", "aud"]},
            )
        except _PARSE_ERRORS:
            return None
        return self._parse_identity(claims)

    def _parse_identity(self, claims: dict[str, Any]) -> Identity | None:
        """Read the principal, and those of the token's scopes that are ours."""
        client_id = claims.get(self._principal_claim)
        scopes = claims.get("scope")
        if isinstance(scopes, str):
            scopes = scopes.split(" ")
        if not isinstance(scopes, list) or not isinstance(client_id, str) or not _CLIENT_ID.fullmatch(client_id):
            return None
        if not isinstance(claims["exp"], int | float) or claims["exp"] > _MAX_EXPIRY:
            return None
        known = tuple(scope for scope in SCOPES if scope in scopes)
        return Identity(client_id, self.profile, known) if known else None


class _KeyCache:
    """The issuer's signing keys.

    PyJWKClient is not used, because it reads a reply of any size. Its cache would also reject every token during an
    issuer outage, and would not throttle failed fetches.
    """

    def __init__(self, source: str) -> None:
        url = urlsplit(source)
        if url.scheme == "http" and not is_loopback(url.hostname or ""):
            raise ConfigurationError("the JWT key set must be a file or an https URL")
        self._source = source
        self._keys: list[jwt.PyJWK] = []
        self._attempted_at = -math.inf
        self._loaded_at = -math.inf
        self._lock = asyncio.Lock()

    @property
    def usable(self) -> bool:
        """Whether a key set was loaded recently enough."""
        return now() - self._loaded_at <= _STALE_SECONDS

    @property
    def has_key(self) -> bool:
        """Whether the key set is usable, and has a key that we support."""
        return self.usable and bool(self._keys)

    async def get(self, key_id: str | None, algorithm: str) -> jwt.PyJWK | None:
        """Return the matching key, refreshing the set if it is old or has no match."""
        # A request with a cached key does not wait for another request's refresh.
        due = now() - self._loaded_at > _FRESH_SECONDS and not self._lock.locked()
        if due or self._find(key_id, algorithm) is None:
            await self.refresh()
        if not self.usable:
            raise Unavailable("cannot load the JWT issuer's keys")
        return self._find(key_id, algorithm)

    def _find(self, key_id: str | None, algorithm: str) -> jwt.PyJWK | None:
        matches = [key for key in self._keys if key.algorithm_name == algorithm and key_id in (None, key.key_id)]
        if len(matches) != 1:
            return None
        return matches[0]

    async def refresh(self) -> None:
        """Load the key set, unless that was tried in the last `REFRESH_SECONDS`."""
        async with self._lock:
            if now() - self._attempted_at < REFRESH_SECONDS:
                return
            self._attempted_at = now()
            try:
                self._keys = await asyncio.wait_for(asyncio.to_thread(self._load), FETCH_SECONDS)
                self._loaded_at = now()
            except (ConfigurationError, Unreadable, InvalidJson) as error:
                log.warning("cannot load the JWT key set: %s", error)
            except (OSError, HTTPException, *_PARSE_ERRORS) as error:
                # Log only the error's type, because its message may quote the response body.
                log.warning("cannot load the JWT key set: %s", type(error).__name__)

    def _read(self) -> str:
        if urlsplit(self._source).scheme not in ("http", "https"):
            return read_file(self._source, "file", allow_pipe=False)
        # Follow no redirect, which could lead to plain HTTP.
        opener = request.OpenerDirector()
        for handler in (request.ProxyHandler(), request.HTTPHandler(), request.HTTPSHandler()):
            opener.add_handler(handler)
        with opener.open(self._source, timeout=FETCH_SECONDS) as response:
            if response.status != HTTPStatus.OK:
                raise ConfigurationError(f"the issuer answered with status {response.status}")
            return decode_document(read_bytes(response, "file"))

    def _load(self) -> list[jwt.PyJWK]:
        document = load_document(self._read())
        entries = [entry for entry in document["keys"] if isinstance(entry, dict) and entry.get("use", "sig") == "sig"]
        usable = []
        for entry in entries[:_MAX_KEYS]:
            with suppress(*_PARSE_ERRORS, NotImplementedError):  # one malformed key must not disable the others
                key = jwt.PyJWK(entry)
                strong = key.key_type != "RSA" or key.key.key_size >= _MIN_RSA_BITS
                if strong and ALGORITHMS[key.algorithm_name] == (key.key_type, entry.get("crv")):
                    usable.append(key)
        if not usable:
            log.warning(
                "none of the %d signing keys in the JWT key set is usable: use %s, and for RSA at least %d bits",
                len(entries),
                ", ".join(ALGORITHMS),
                _MIN_RSA_BITS,
            )
        return usable
