"""The environment variables that a command gets."""

import os
from contextlib import suppress
from typing import Any

from shampoo_queue.client.environment import read_token, read_url
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.contract.results import LaneRecord
from shampoo_queue.worker.job import Job

PRIVATE_PREFIXES = ("SHAMPOO_", "_SHAMPOO_", "REDISCLI_AUTH", "CREDENTIALS_DIRECTORY", "NOTIFY_SOCKET")
# If bash inherits one of these, it exports its own options in it, and every script that it starts then runs with `-e`.
SHELL_OPTIONS = ("SHELLOPTS", "BASHOPTS")


def read_inherited_variables() -> dict[str, str]:
    """Return the worker's environment without its settings, its credentials and the options of its shell."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(PRIVATE_PREFIXES)}
    for name in SHELL_OPTIONS:
        environment.pop(name, None)
    for secret in _find_secrets():
        environment = {name: value for name, value in environment.items() if secret not in value}
    return environment


def build_environment(inherited: dict[str, str], job: Job, lane: LaneRecord | None) -> dict[str, str]:
    """Return the inherited variables, plus the fields of the job and lane."""
    fields = {"id": job.job_id, "kind": job.kind, "project": job.project, "attempt": job.attempts, "fence": job.fence}
    fields["tick"] = job.tick.isoformat() if job.tick else ""
    variables = _to_variables("job", fields) | _to_variables("lane", dict(lane or {}))
    return inherited | {"SHAMPOO_PROFILE": job.profile} | variables


def _find_secrets() -> list[str]:
    """Return the worker's credentials. Other variables may contain them, as with --url "$REDIS_URL"."""
    tokens = [os.environ.get("SHAMPOO_TOKEN", "")]
    urls = [os.environ.get("SHAMPOO_URL", "")]
    # Ignore a token file or URL file that cannot be read. The worker may have been given the values as arguments.
    with suppress(ConfigurationError):
        tokens.append(read_token() or "")
    with suppress(ConfigurationError):
        urls.append(read_url())
    secrets = [token.strip() for token in tokens if token.strip()]
    return secrets + [url for url in urls if "@" in url or "password=" in url]


def _to_variables(entity: str, fields: dict[str, Any]) -> dict[str, str]:
    variables = {}
    for name, value in fields.items():
        # An environment variable cannot contain NUL. No check is needed, because the queue rejects control characters
        # in these fields.
        text = "" if value is None else str(value)
        variables[f"SHAMPOO_{entity}_{name.removeprefix('lane_')}".upper()] = os.fsdecode(text.encode())
    return variables
