"""List the forms in which a response might quote a request's credentials, so that they can be masked."""

import json
import re
from collections.abc import Iterable
from urllib.parse import unquote_to_bytes

# A URI's user name or password is not masked in responses if it is shorter than this. Masking a placeholder, like the
# "x" in "KEY:x", would garble the response.
MIN_SECRET_BYTES = 4
MIN_HEADER_SECRET_BYTES = 8  # a shorter value is not masked: it is usually a word, as in the cookie theme=dark
# A path segment or query value of a `Destination` is not masked if it is shorter than this. A short one is usually a
# word that helps to explain a 404.
MIN_PATH_SECRET_BYTES = 16
MAX_MASKED_COOKIES = 16
_SCHEME = re.compile("^(basic|bearer) ", re.IGNORECASE)


def list_userinfo_secrets(userinfo: str, basic_token: str) -> set[bytes]:
    """Return the forms of a URI's percent-encoded ``user:password``, and of its token for Basic authentication."""
    forms = {basic_token.rstrip("=").encode()}
    for part in (userinfo, *userinfo.split(":", 1)):
        forms |= _list_forms(part, MIN_SECRET_BYTES)
    return forms


def list_target_secrets(target: str) -> set[bytes]:
    """Return the forms of the long segments of a path, and of the long values in its query."""
    path, _, query = target.partition("?")
    forms = set()
    for part in (*re.split("[/;]", path), *map(_remove_name, query.split("&"))):
        forms |= _list_forms(part, MIN_PATH_SECRET_BYTES)
    return forms


def list_header_secrets(headers: Iterable[tuple[str, str]]) -> set[bytes]:
    """Return the forms of the values of these headers."""
    secrets = []
    for name, value in headers:
        if name.lower() == "cookie":
            secrets += [_remove_name(cookie).strip(' "') for cookie in value.split(";", MAX_MASKED_COOKIES)]
        else:
            # Mask two forms of the value: without a leading "Basic" or "Bearer", and without its first word. That word
            # may be another authentication scheme, and a response may quote only the token after it.
            secrets += [_SCHEME.sub("", value, count=1), value.split(" ", 1)[-1]]
    forms = set()
    for secret in set(secrets):
        if len(secret) >= MIN_HEADER_SECRET_BYTES:
            forms |= {secret.encode(), _escape_as_json(secret)}
    return forms


def order_secrets(forms: set[bytes]) -> tuple[bytes, ...]:
    """Return the secrets in the order to mask them: longest first, because one may contain another."""
    forms |= {form.replace(b"/", b"\\/") for form in forms}  # some JSON encoders escape slashes
    return tuple(sorted(forms, key=len, reverse=True))


def _list_forms(part: str, min_bytes: int) -> set[bytes]:
    """Return the forms in which a response might quote a percent-encoded part of a URI, or none if it is too short."""
    decoded = unquote_to_bytes(part)
    if len(decoded) < min_bytes:
        return set()
    return {part.encode(), decoded, _escape_as_json(decoded.decode(errors="replace"))}


def _remove_name(pair: str) -> str:
    """Return the value in ``name=value``, or the whole text if it has no name. Base64 padding is stripped first."""
    return pair.rstrip("=").split("=", 1)[-1]


def _escape_as_json(text: str) -> bytes:
    return json.dumps(text)[1:-1].encode()
