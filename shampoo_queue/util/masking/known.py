"""Mask secrets whose values are known: those of the environment, of a connection's URL and of a request."""

import json
import os
import re
from collections.abc import Iterable
from functools import lru_cache
from urllib.parse import quote, unquote

from shampoo_queue.util.masking.names import MASK, SECRET_VARIABLE, TOKEN

MIN_SECRET_CHARS = 12  # a shorter value of an environment variable could also be an ordinary word
# These two limits bound the search for known secrets in a response. The search blocks the event loop, and its cost can
# grow with the response's length times the secret's length.
SEARCHED_BYTES = 8192  # how much of a response is searched
HEAD_BYTES = 64  # how much of a secret is searched for; the rest is compared only where this part is found

_URL_PATH = r"https?://[^/\s]*+(/[^\s,]++)"


def mask_environment(text: str) -> str:
    """Mask the values of this process's environment variables whose names are secret."""
    if len(text) >= MIN_SECRET_CHARS:
        for secret in list_environment_secrets():
            text = text.replace(secret, MASK)
    return text


def list_environment_secrets() -> list[str]:
    """Read the environment each time, because an application may load a `.env` file at any point."""
    return _list_forms(tuple(os.environ.get(name, "") for name in _select_secret_names(tuple(os.environ))))


@lru_cache(maxsize=1)
def _select_secret_names(names: tuple[str, ...]) -> list[str]:
    return [name for name in names if re.search(SECRET_VARIABLE, name)]


@lru_cache(maxsize=1)
def _list_forms(values: tuple[str, ...]) -> list[str]:
    """Return the ways in which these secrets can appear in a text, longest first. A log may get a key line by line."""
    forms: set[str] = set()
    for value in values:
        paths = re.findall(_URL_PATH, value)  # as in requests' "Max retries exceeded with url: /hooks/SECRET"
        for part in map(str.strip, [value, *value.splitlines(), *paths]):
            if len(part) >= MIN_SECRET_CHARS and not TOKEN.fullmatch(part):  # `_mask` keeps a token's ID
                forms |= {part, json.dumps(part)[1:-1], repr(part)[1:-1], quote(os.fsencode(part), safe="")}
    return sorted(forms, key=len, reverse=True)


def mask_url_secrets(text: str, url: str) -> str:
    """Mask a connection URL's secrets wherever they appear in a text, percent-encoded or not."""
    location, _, query = url.partition(";sentinel://")[0].partition("://")[2].partition("?")
    credentials = location.rpartition("@")[0]
    secrets = [credentials, credentials.partition(":")[2]]
    for option in query.split("&"):
        name, _, value = option.partition("=")
        if re.search("pass|secret|token", name, re.IGNORECASE):
            secrets.append(value)
    for secret in filter(None, secrets):
        text = _replace_secrets(text, (secret, unquote(secret)), MASK)
    return text


def mask_response(body: bytes, secrets: Iterable[bytes]) -> bytes:
    """Return the start of an HTTP response's body, with the secrets masked in this order."""
    text = _replace_secrets(body[:SEARCHED_BYTES], secrets, MASK.encode())
    if len(body) > SEARCHED_BYTES:
        # Drop the end too. Truncating the body may have left the start of a secret there, too short to be found.
        return text[:-HEAD_BYTES]
    return text


def _replace_secrets[AnyStr: (bytes, str)](text: AnyStr, secrets: Iterable[AnyStr], mask: AnyStr) -> AnyStr:
    for secret in secrets:
        head = secret[:HEAD_BYTES]
        start = text.find(head)
        while start >= 0:
            end = start + len(secret)
            if secret.startswith(text[start:end]):  # the whole secret, or its start if the text ends within it
                text = text[:start] + mask + text[end:]
                start = text.find(head, start + len(mask))
            else:
                start = text.find(head, start + len(head))
    return text
