"""Sign deliveries according to the Standard Webhooks specification."""

from __future__ import annotations

import base64
import logging
import os
import stat
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from standardwebhooks import Webhook

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.pump.payload import BadPayload, parse_json_object
from shampoo_queue.worker.telemetry import lifecycle_log

WILDCARD = "*"
MAX_SECRETS = 2  # the old and the new secret during a rotation
MIN_KEY_BYTES = 24
RELOAD_SECONDS = 1.0  # minimum interval between checks of the secrets file

log = logging.getLogger(__name__)


class MissingSecret(Exception):
    """Secrets are configured, but none for this project."""


class Signer:
    """Signs deliveries with per-project secrets, which never appear in ``repr`` or in errors.

    Args:
        secrets: Maps a project to a secret, to a list of two during a rotation, or to None for no signature. The key
            ``"*"`` matches all other projects and ``""`` matches untagged jobs. A secret is base64 with an optional
            ``whsec_`` prefix. Jobs of unmatched projects fail; use `none` to turn signing off.

    Raises:
        ConfigurationError: A secret is invalid.
    """

    def __init__(self, secrets: Mapping[str, Any]) -> None:
        self._webhooks = _parse_secrets(secrets)
        self._path: str | None = None
        self._checked_at = -RELOAD_SECONDS
        self._version: tuple[int, ...] = ()  # of the file, at the last check
        self._retry_read = False

    @classmethod
    def none(cls) -> Signer:
        """Return a signer that leaves all deliveries unsigned."""
        return cls({WILDCARD: None})

    @classmethod
    def read(cls, path: str) -> Signer:
        """Load secrets from a JSON file, and reload them within a second of any change.

        A failed reload is logged once and the previous secrets stay in use. A pipe is read only once.

        Raises:
            ConfigurationError: The file is unreadable or invalid.
        """
        version = _file_version(path)  # before the read, so that a concurrent write triggers a reload
        signer = cls(_read_file(path))
        if version:
            signer._path, signer._version = path, version
        return signer

    @property
    def disabled(self) -> bool:
        """Whether every configured project is sent unsigned."""
        return bool(self._webhooks) and not any(self._webhooks.values())

    def headers(self, project: str, delivery_id: str, body: bytes) -> list[tuple[str, str]]:
        """Return the ``Webhook-*`` headers for one attempt, or raise `MissingSecret`."""
        if self._path and time.monotonic() >= self._checked_at + RELOAD_SECONDS:
            self._reload(self._path)
        webhooks = self._webhooks.get(project, self._webhooks.get(WILDCARD))
        if webhooks is None:
            raise MissingSecret
        now = datetime.now(UTC)
        headers = [("Webhook-Id", delivery_id), ("Webhook-Timestamp", str(int(now.timestamp())))]
        if webhooks:
            signatures = [webhook.sign(delivery_id, now, body.decode()) for webhook in webhooks]
            headers.append(("Webhook-Signature", " ".join(signatures)))
        return headers

    def _reload(self, path: str) -> None:
        self._checked_at = time.monotonic()
        previous, self._version = self._version, _file_version(path)
        if previous and not self._version:
            log.warning("the secrets file is missing; keeping the previous secrets")
        if not self._version or (self._version == previous and not self._retry_read):
            return
        try:
            self._webhooks = _parse_secrets(_read_file(path))
        except ConfigurationError as error:
            self._retry_read = isinstance(error.__context__, OSError)
            if self._version != previous:
                log.warning("%s; keeping the previous secrets", error)
        else:
            self._retry_read = False
            lifecycle_log.info("reloaded the secrets file")


def _file_version(path: str) -> tuple[int, ...]:
    """Return a value that changes with the file; empty if it is not a regular file, since a pipe could block."""
    with suppress(OSError):
        status = os.stat(path)
        if stat.S_ISREG(status.st_mode):
            return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    return ()


def _read_file(path: str) -> dict[str, Any]:
    """Return the file's JSON object without validating the secrets. Raises `ConfigurationError`."""
    try:
        with open(path, "rb") as file:
            secrets = parse_json_object(file.read().decode())
            if os.fstat(file.fileno()).st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                log.warning("the secrets file is accessible to other users: chmod 600 it")
    except OSError as error:
        raise ConfigurationError(f"the secrets file cannot be read: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ConfigurationError("invalid secrets file: not UTF-8") from None
    except BadPayload as error:
        raise ConfigurationError(f"invalid secrets file: {error}") from None
    return secrets


def _parse_secrets(secrets: Mapping[str, Any]) -> dict[str, tuple[Webhook, ...]]:
    return {project: _parse_entry(project, entry) for project, entry in secrets.items()}


def _parse_entry(project: str, entry: Any) -> tuple[Webhook, ...]:
    secrets = [] if entry is None else entry if isinstance(entry, list) else [entry]
    if len(secrets) > MAX_SECRETS or (entry is not None and not secrets):
        raise ConfigurationError(f"{_describe_project(project)} must have one secret, two, or null")
    return tuple(Webhook(_decode_key(project, secret)) for secret in secrets)


def _decode_key(project: str, secret: Any) -> bytes:
    text = secret.removeprefix("whsec_").rstrip("=") if isinstance(secret, str) else ""
    try:
        # The signing library would silently skip invalid characters.
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        key = b""
    if not key:
        raise ConfigurationError(
            f"a secret of {_describe_project(project)} is not base64, with or without the whsec_ prefix"
        )
    if len(key) < MIN_KEY_BYTES:
        log.warning("a secret of %s is shorter than %d bytes", _describe_project(project), MIN_KEY_BYTES)
    return key


def _describe_project(project: str) -> str:
    if project.startswith("whsec_"):
        return "a project whose name and secret are swapped"
    return f"project {safe_name(project)}" if project else "the untagged jobs"
