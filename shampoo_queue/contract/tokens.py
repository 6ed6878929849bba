"""Generate and parse access tokens, `shp_<id>_<secret><checksum>`. Only a hash of a token is ever stored."""

import hashlib
import re
import secrets
import zlib
from dataclasses import dataclass
from typing import Literal

_BASE62 = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_TOKEN = re.compile(rb"shp_(?P<id>[0-9A-Za-z]{12})_[0-9A-Za-z]{40}(?P<checksum>[0-9A-Za-z]{6})")
TOKEN_ID = re.compile(r"[0-9A-Za-z]{12}")

TokenScope = Literal["tools", "tools:read", "ops:read", "ops:write", "metrics"]
# Each token scope, and the scopes that it includes.
SCOPES: dict[str, tuple[str, ...]] = {
    "tools": ("tools", "tools:read"),
    "tools:read": ("tools:read",),
    "ops:read": ("ops:read",),
    "ops:write": ("ops:write", "ops:read"),
    "metrics": ("metrics",),
}


@dataclass(frozen=True, slots=True)
class TokenCredential:
    """The ID and hash of a presented token. It does not contain the secret."""

    token_id: str
    digest: str

    def __str__(self) -> str:
        """Encode the credential for a script. The leading NUL distinguishes it from a client ID."""
        return f"\0{self.token_id} {self.digest}"


def mint() -> str:
    """Return a new token with a 238-bit secret and a checksum that detects typos."""
    body = f"shp_{_random_base62(12)}_{_random_base62(40)}"
    return body + _checksum(body.encode())


def read(token: str | bytes) -> TokenCredential | None:
    """Parse an untrusted token. Return `None` if it is malformed or its checksum is wrong."""
    raw = token.encode("utf-8", "replace") if isinstance(token, str) else token
    match = _TOKEN.fullmatch(raw)
    if match is None or _checksum(raw[:-6]) != match["checksum"].decode():
        return None
    return TokenCredential(match["id"].decode(), hashlib.sha256(raw).hexdigest())


def _random_base62(length: int) -> str:
    return "".join(secrets.choice(_BASE62) for _ in range(length))


def _checksum(body: bytes) -> str:
    number = zlib.crc32(body)
    return "".join(_BASE62[number // 62**power % 62] for power in reversed(range(6)))
