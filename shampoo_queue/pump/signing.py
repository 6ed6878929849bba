"""Sign deliveries according to the Standard Webhooks specification."""

import base64
import os
import stat
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from standardwebhooks import Webhook

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.contract.strict_json import InvalidJson, load_document
from shampoo_queue.util.reading import decode_document, open_file, read_bytes
from shampoo_queue.util.safe_logger import SafeLogger
from shampoo_queue.worker import Job
from shampoo_queue.worker.telemetry import lifecycle_log

WILDCARD = "*"
MAX_SECRETS = 2  # the old and the new secret during a rotation
MIN_KEY_BYTES = 24
RELOAD_SECONDS = 1.0  # minimum interval between checks of the secrets file

log = SafeLogger(__name__)


@dataclass(frozen=True, repr=False)
class Destination:
    """Where one attempt goes, and with which credentials. The function of `Signer.lookup` may return one.

    The job's payload needs a ``body``, but no ``uri`` if the job has a group. A 401 is retried, because the next
    attempt can have another key. If a destination is invalid, nothing is sent, and the attempt is retried.
    ``repr`` shows none of its values.

    Attributes:
        uri: Replaces the payload's ``uri``, and passes the same address filter. That URL's password and the payload's
            ``Authorization``, ``Cookie`` and API key headers are not sent.
        secret: The signing secret, or a list of two during a rotation.
        headers: Sent with the payload's other headers. Each replaces one of the same name, ignoring case and ``_``
            against ``-``.
    """

    uri: str
    secret: str | list[str]
    headers: Mapping[str, str] = field(default_factory=dict)


LookupResult = str | list[str] | Destination | None
FindSecret = Callable[[Job], LookupResult | Awaitable[LookupResult]]


class MissingSecret(Exception):
    """Secrets are configured, but none for this project."""


class Key(Webhook):
    """A decoded secret. Unlike plain bytes, it does not show in ``repr``."""

    def __init__(self, key: bytes) -> None:
        super().__init__(key)
        self.is_short = len(key) < MIN_KEY_BYTES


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
        self._keys = _parse_secrets(secrets)
        self._path: str | None = None
        self._checked_at = -RELOAD_SECONDS
        self._last_read: str | None = None  # None if the file was unreadable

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
        content, needs_chmod = _read_file(path)
        signer = cls(_parse_file(content, needs_chmod))
        if os.path.isfile(path):
            signer._path = path
            signer._last_read = content
        return signer

    @staticmethod
    def lookup(find_secret: FindSecret) -> Signer:
        """Ask the application for the secret of each attempt, so that every endpoint can have its own.

        Args:
            find_secret: A plain or async function that takes the `Job`. It returns a secret, a list of two during a
                rotation, a `Destination`, or None to fail the job unsent. If it raises, takes over ten seconds or
                returns anything else, the attempt fails unsent and is retried. A plain function runs in one of eight
                threads.

        Raises:
            ConfigurationError: The argument is not callable.
        """
        if not callable(find_secret):
            raise ConfigurationError("Signer.lookup needs a function that takes a job and returns its secret")
        return LookupSigner(find_secret)

    @property
    def disabled(self) -> bool:
        """Whether every configured project is sent unsigned."""
        return bool(self._keys) and not any(self._keys.values())

    def headers(self, project: str, delivery_id: str, body: bytes) -> list[tuple[str, str]]:
        """Return the ``Webhook-*`` headers for one attempt, or raise `MissingSecret`."""
        if self._path and time.monotonic() >= self._checked_at + RELOAD_SECONDS:
            self._reload(self._path)
        keys = self._keys.get(project, self._keys.get(WILDCARD))
        if keys is None:
            raise MissingSecret
        return build_headers(keys, delivery_id, body)

    def _reload(self, path: str) -> None:
        self._checked_at = time.monotonic()
        previous = self._last_read
        self._last_read = None
        if not os.path.isfile(path):  # reading a pipe could block
            if previous is not None:
                log.warning("the secrets file is missing; keeping the previous secrets")
            return
        try:
            self._last_read, needs_chmod = _read_file(path)
            if self._last_read != previous:
                self._keys = _parse_secrets(_parse_file(self._last_read, needs_chmod))
                lifecycle_log.info("reloaded the secrets file")
        except ConfigurationError as error:
            if self._last_read != previous:
                log.warning("%s; keeping the previous secrets", error)


class LookupSigner(Signer):
    """Has no secrets of its own. The pump asks ``find_secret`` for them."""

    def __init__(self, find_secret: FindSecret) -> None:
        super().__init__({})
        self.find_secret = find_secret


def build_headers(keys: list[Key], delivery_id: str, body: bytes) -> list[tuple[str, str]]:
    """Return the ``Webhook-*`` headers for one attempt, with a signature for each key."""
    now = datetime.now(UTC)
    headers = [("Webhook-Id", delivery_id), ("Webhook-Timestamp", str(int(now.timestamp())))]
    if keys:
        signatures = [key.sign(delivery_id, now, body.decode()) for key in keys]
        headers.append(("Webhook-Signature", " ".join(signatures)))
    return headers


def _read_file(path: str) -> tuple[str, bool]:
    """Return the secrets file's text, and whether to advise ``chmod 600``."""
    with open_file(path, "the secrets file") as file:
        return decode_document(read_bytes(file, "file")), _needs_chmod(file.fileno())


def _needs_chmod(descriptor: int) -> bool:
    """Return whether other users can access the file, and ``chmod 600`` would be the right advice.

    That command would lock the pump out of another user's file, as under Docker Compose, and fail on a read-only mount.
    """
    status = os.fstat(descriptor)
    is_own_file = stat.S_ISREG(status.st_mode) and status.st_uid == os.geteuid()
    is_shared = bool(status.st_mode & (stat.S_IRWXG | stat.S_IRWXO))
    return is_own_file and is_shared and not os.fstatvfs(descriptor).f_flag & os.ST_RDONLY


def _parse_file(content: str, needs_chmod: bool) -> dict[str, Any]:
    if needs_chmod:
        log.warning("the secrets file is accessible to other users: chmod 600 it")
    try:
        return load_document(content, parse_int=len)
    except InvalidJson as error:
        raise ConfigurationError(f"invalid secrets file: {error}") from None


def _parse_secrets(secrets: Mapping[str, Any]) -> dict[str, list[Key]]:
    keys = {}
    for project, entry in secrets.items():
        keys[project] = decode_keys(project, entry)
        if any(key.is_short for key in keys[project]):
            log.warning("a secret of %s is shorter than %d bytes", _describe_project(project), MIN_KEY_BYTES)
    return keys


def decode_keys(project: str, entry: Any) -> list[Key]:
    """Decode a secret, a list of secrets, or None. Raises `ConfigurationError`, which names the project."""
    if entry is None:
        return []
    secrets = entry if isinstance(entry, list) else [entry]
    if not 1 <= len(secrets) <= MAX_SECRETS:
        raise ConfigurationError(f"{_describe_project(project)} must have one secret, two, or null")
    return [Key(_decode_key(project, secret)) for secret in secrets]


def _decode_key(project: str, secret: Any) -> bytes:
    text = ""
    if isinstance(secret, str):
        text = secret.removeprefix("whsec_").rstrip("=")
    try:
        # Decode the secret strictly here, because the signing library would silently skip invalid characters.
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        key = b""
    if not key:
        raise ConfigurationError(
            f"a secret of {_describe_project(project)} is not base64, with or without the whsec_ prefix"
        )
    return key


def _describe_project(project: str) -> str:
    if project.startswith("whsec_"):
        return "a project whose name and secret are swapped"
    if not project:
        return "the untagged jobs"
    return f"project {safe_name(project)}"
