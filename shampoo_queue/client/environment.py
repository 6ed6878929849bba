"""The `SHAMPOO_*` variables, read in one place so that an application and its workers use the same queue."""

import os
from contextvars import ContextVar
from dataclasses import dataclass, field, fields
from typing import Any

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.transport.secret_files import read_secret
from shampoo_queue.util.durations import parse_duration

DEFAULT_URL = "embedded://"
LOCAL_SCHEMES = ("embedded://", "memory://")
REMOTE_SCHEMES = ("http://", "https://")
DEFAULT_NAME = "default"  # of the profile, the principal and the project
DURABILITY_SECONDS = 3.0
RETRY_SECONDS = 10.0

# The profile of the running job, in a worker that serves several profiles. It overrides SHAMPOO_PROFILE.
job_profile: ContextVar[str | None] = ContextVar("job_profile", default=None)


@dataclass(frozen=True)
class Environment:
    """The settings of a connection, other than its URL. A name that nobody has set is None."""

    profile: str = DEFAULT_NAME
    principal: str | None = None
    project: str | None = None
    operator: str | None = None
    holder: str | None = None
    token: str | None = field(default=None, repr=False)
    durability: str = "memory"
    durability_seconds: float = DURABILITY_SECONDS
    retry_seconds: float = RETRY_SECONDS

    @classmethod
    def read(cls, **explicit: Any) -> Environment:
        """Take each setting from its argument unless that is None, then from its variable, then from its default."""
        values = {name: value for name, value in explicit.items() if value is not None}
        if job_profile.get():
            values.setdefault("profile", job_profile.get())
        if "token" not in values:
            values["token"] = read_token()
        for setting in fields(cls):
            text = _read_variable(setting.name)
            if not text or setting.name in values:
                continue
            if isinstance(setting.default, float):
                values[setting.name] = _parse_seconds(setting.name, text)
            else:
                values[setting.name] = text
        return cls(**values)


def read_url(url_file: str | None = None) -> str:
    """Return the URL from `url_file`, SHAMPOO_URL_FILE or SHAMPOO_URL, in that order, or else the embedded server's."""
    path = _read_variable("url_file") if url_file is None else url_file
    if path is None:
        return _read_variable("url") or DEFAULT_URL
    return read_secret(path, "SHAMPOO_URL_FILE")


def has_url() -> bool:
    """Return whether a variable names the server."""
    return bool(_read_variable("url_file") or _read_variable("url"))


def read_token() -> str | None:
    """Return the token from SHAMPOO_TOKEN_FILE or SHAMPOO_TOKEN, in that order."""
    path = _read_variable("token_file")
    if path is None:
        return _read_variable("token")
    return read_secret(path, "SHAMPOO_TOKEN_FILE")


def _parse_seconds(name: str, text: str) -> float:
    try:
        return parse_duration(text)
    except ValueError:
        raise ConfigurationError(
            f"SHAMPOO_{name.upper()} must be a number of seconds, or a duration such as 5m"
        ) from None


def _read_variable(name: str) -> str | None:
    """Decode a variable as UTF-8, whatever the locale. An empty one counts as unset."""
    return os.fsencode(os.environ.get(f"SHAMPOO_{name.upper()}", "")).decode("utf-8", "surrogateescape") or None
