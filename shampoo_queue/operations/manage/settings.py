"""Quotas and retention settings, stored in Redis so that every client applies the same values."""

from dataclasses import dataclass, replace

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.validation import advise_on_decimal_point
from shampoo_queue.operations.calls.arguments import check_name, is_integer
from shampoo_queue.operations.manage.controls import ProfileOperations
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.storage.protocol import Operation


@dataclass(frozen=True, slots=True)
class SettingValue:
    """A setting's current value, where None means unlimited. ``is_set`` is false while the default applies."""

    name: str
    value: int | None
    unit: str
    is_set: bool
    default: int | None
    description: str


@dataclass(frozen=True, slots=True)
class Setting:
    """The definition of a setting. A ``bounded`` setting cannot be unlimited."""

    name: str
    unit: str
    default: int | None
    maximum: int
    description: str
    minimum: int = 0
    bounded: bool = False

    def encode(self, value: object) -> str:
        """Return the stored form of a value, or raise `InvalidArgument` if it is out of range."""
        if value is None and not self.bounded:
            return "none"
        if not is_integer(value) or not self.minimum <= value <= self.maximum:
            message = f"{self.name} must be a whole number of {self.unit} from {self.minimum:,} to {self.maximum:,}"
            message += advise_on_decimal_point(value)
            if not self.bounded:
                message += ", or none for no limit"
            raise InvalidArgument(message)
        return str(value)

    def decode(self, stored: str | None) -> SettingValue:
        """Parse a stored value. As in the scripts, anything that is not a number means unlimited."""
        if stored is None:
            value = self.default
        elif stored.isascii() and stored.isdigit():
            value = int(stored)
        else:
            value = None
        return SettingValue(self.name, value, self.unit, stored is not None, self.default, self.description)


_DAY = 86_400
_MAX_COUNT = 10**9
_MAX_BYTES = 2**40
_MAX_SECONDS = 3_650 * _DAY
_MINIMUM = "with maxmemory, the default is a minimum"

SETTINGS = {
    setting.name: setting
    for setting in (
        Setting("payload_max", "bytes", limit("payload"), limit("payload"), "largest payload accepted", bounded=True),
        Setting("max_jobs", "jobs", None, _MAX_COUNT, "unfinished jobs allowed per project"),
        Setting("max_bytes", "bytes", None, _MAX_BYTES, "payloads, errors and saved values of unfinished jobs"),
        Setting("keep_jobs_seconds", "seconds", limit("keep_jobs_seconds"), _MAX_SECONDS, "age of completed jobs"),
        Setting("keep_jobs", "jobs", limit("keep_jobs"), _MAX_COUNT, f"completed jobs to keep; {_MINIMUM}"),
        Setting("keep_jobs_bytes", "bytes", limit("keep_jobs_bytes"), _MAX_BYTES, "total size of completed jobs"),
        Setting("keep_failed_seconds", "seconds", limit("keep_failed_seconds"), _MAX_SECONDS, "age of failed jobs"),
        Setting("keep_failed", "jobs", limit("keep_failed"), _MAX_COUNT, f"failed jobs to keep; {_MINIMUM}"),
        Setting("keep_failed_bytes", "bytes", limit("keep_failed_bytes"), _MAX_BYTES, "total size of failed jobs"),
        Setting("keep_batches", "batches", limit("keep_batches"), _MAX_COUNT, "completed batches to keep, and failed"),
        Setting("keep_history_seconds", "seconds", limit("keep_history_seconds"), _MAX_SECONDS, "age of job events"),
        Setting("keep_history", "events", limit("keep_history"), _MAX_COUNT, "how many events to keep", minimum=1),
        Setting("keep_log_bytes", "bytes", limit("keep_log_bytes"), _MAX_BYTES, "total size of job logs per project"),
        Setting(
            "replay_seconds",
            "seconds",
            limit("replay_caller") // 1000,
            _DAY,
            "how long caller-supplied request IDs are deduplicated, other than those of creates",
            minimum=60,
            bounded=True,
        ),
    )
}

_RETENTION_SETTINGS = [name for name in SETTINGS if name.startswith("keep_")]

PROJECT_SETTINGS: tuple[str, ...] = ("max_jobs", "max_bytes")
"""The settings that a project can override."""


def get_setting(name: str, *, for_project: bool = False) -> Setting:
    """Return a setting's definition, or raise `InvalidArgument` if there is no such setting."""
    if for_project and name not in PROJECT_SETTINGS:
        raise InvalidArgument(f"a project can only override {' and '.join(PROJECT_SETTINGS)}")
    if name not in SETTINGS:
        raise InvalidArgument(f"unknown setting; choose one of {', '.join(SETTINGS)}")
    return SETTINGS[name]


class Settings(ProfileOperations):
    """Reads and changes a profile's settings."""

    def settings(self, project: str | None = None) -> Operation[dict[str, SettingValue]]:
        """Return the profile's settings by name, or the quotas in effect for one project.

        The default counts and sizes of retention are those in effect: they shrink with a ``maxmemory`` under 1 GiB.
        With any ``maxmemory``, the default ``keep_jobs`` and ``keep_failed`` are minimums.
        """
        stored = yield from self._read_hash("profile")
        if project is not None:
            stored |= yield from self._read_hash("project", check_name("project", project, empty=True))
            return {name: SETTINGS[name].decode(stored.get(name)) for name in PROJECT_SETTINGS}
        settings = dict(SETTINGS)
        defaults = yield from run_query(self._operator, "retention_defaults", *_RETENTION_SETTINGS)
        for name, default in zip(_RETENTION_SETTINGS, defaults, strict=True):
            settings[name] = replace(settings[name], default=default)
        return {name: setting.decode(stored.get(name)) for name, setting in settings.items()}

    def change_setting(self, name: str, value: int | None, project: str | None = None) -> Operation[bool]:
        """Change a setting, or override a quota for one project. A value of None means unlimited."""
        return self._store(name, get_setting(name, for_project=project is not None).encode(value), project)

    def reset_setting(self, name: str, project: str | None = None) -> Operation[bool]:
        """Restore a setting's default, or remove a project's override."""
        return self._store(get_setting(name, for_project=project is not None).name, "", project)

    def _store(self, name: str, stored: str, project: str | None) -> Operation[bool]:
        if project is None:
            return self._change("setting_set", name, stored)
        return self._change("setting_set", name, stored, check_name("project", project, empty=True))
