"""Sign deliveries according to the Standard Webhooks specification."""

from __future__ import annotations

import base64
import binascii
import logging
import os
import stat
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Literal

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

_Fingerprint = tuple[int, int, int, int, int]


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
        self._file: _SecretsFile | None = None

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
        file = _SecretsFile(path)
        signer = cls(file.read())
        signer._file = file if file.fingerprint() else None
        return signer

    @property
    def disabled(self) -> bool:
        """Whether every configured project is sent unsigned."""
        return bool(self._webhooks) and not any(self._webhooks.values())

    def headers(self, project: str, delivery_id: str, body: bytes) -> list[tuple[str, str]]:
        """Return the ``Webhook-*`` headers for one attempt, or raise `MissingSecret`."""
        self._refresh()
        webhooks = self._webhooks.get(project, self._webhooks.get(WILDCARD))
        if webhooks is None:
            raise MissingSecret
        now = datetime.now(UTC)
        headers = [("Webhook-Id", delivery_id), ("Webhook-Timestamp", str(int(now.timestamp())))]
        if webhooks:
            text = body.decode()
            headers.append(
                ("Webhook-Signature", " ".join(webhook.sign(delivery_id, now, text) for webhook in webhooks))
            )
        return headers

    def _refresh(self) -> None:
        try:
            if self._file and self._file.changed():
                self._webhooks = _parse_secrets(self._file.read())
                lifecycle_log.info("reloaded the secrets file")
        except ConfigurationError as error:
            if self._file and self._file.should_warn():
                log.warning("%s; keeping the previous secrets", error)


class _SecretsFile:
    """Reads the secrets file and detects changes to it."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._checked_at = -RELOAD_SECONDS
        self._current: _Fingerprint | None = None
        self._loaded: _Fingerprint | None = None
        self._warned_about: _Fingerprint | Literal["nothing"] | None = "nothing"

    def fingerprint(self) -> _Fingerprint | None:
        """Return a value that changes with the file; None if it is not a regular file, since a pipe could block."""
        try:
            status = os.stat(self._path)
        except OSError:
            return None
        return _fingerprint(status) if stat.S_ISREG(status.st_mode) else None

    def changed(self) -> bool:
        """Return whether a reload is due. Raises `ConfigurationError` if the file is missing."""
        now = time.monotonic()
        if now - self._checked_at < RELOAD_SECONDS:
            return False
        self._checked_at = now
        self._current = self.fingerprint()
        if self._current is None:
            raise ConfigurationError("the secrets file is missing")
        if self._current == self._loaded:
            self._warned_about = "nothing"
            return False
        return True

    def should_warn(self) -> bool:
        """Return True once per version of the file."""
        before, self._warned_about = self._warned_about, self._current
        return before != self._warned_about

    def read(self) -> dict[str, Any]:
        """Return the file's JSON object without validating the secrets. Raises `ConfigurationError`."""
        try:
            with open(self._path, "rb") as file:
                status = os.fstat(file.fileno())
                content = file.read()
        except OSError as error:
            raise ConfigurationError(f"the secrets file cannot be read: {error.strerror}") from None
        # The fingerprint predates the read, so a concurrent write triggers another reload.
        self._loaded, self._warned_about = _fingerprint(status), "nothing"
        try:
            secrets = parse_json_object(content.decode())
        except UnicodeDecodeError:
            raise ConfigurationError("invalid secrets file: not UTF-8") from None
        except BadPayload as bad:
            raise ConfigurationError(f"invalid secrets file: {bad}") from None
        if status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            log.warning("the secrets file is accessible to other users: chmod 600 it")
        return secrets


def _fingerprint(status: os.stat_result) -> _Fingerprint:
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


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
    except (binascii.Error, ValueError):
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
