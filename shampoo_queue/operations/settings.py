"""What an operator sets for a whole profile, or for one project of it: how much is taken in, how long it is kept.

A setting is a field of the profile's hash; one that was never set, or was given back, has its default.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.operating import Operating
from shampoo_queue.operations.registry import _name
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation

# Spells a setting that bounds nothing.
NONE = "none"


@dataclass(frozen=True, slots=True)
class Setting:
    """One setting: its unit, its default (None bounds nothing), the least and the most it takes, and its meaning."""

    name: str
    unit: str
    default: int | None
    least: int
    most: int
    meaning: str
    bounded: bool = True  # whether it must be a number


@dataclass(frozen=True, slots=True)
class Value:
    """What a setting is now: a number, or None where nothing is bounded; and whether an operator set it."""

    name: str
    value: int | None
    unit: str
    is_set: bool
    default: int | None
    meaning: str


_DAY = 86_400
_MANY, _LARGE, _LONG = 10**9, 2**40, 3_650 * _DAY

SETTINGS = {
    setting.name: setting
    for setting in (
        Setting("payload_max", "bytes", limit("payload"), 0, limit("payload"), "the largest payload that is taken"),
        Setting("max_jobs", "jobs", None, 0, _MANY, "jobs without an outcome in one project", False),
        Setting("max_bytes", "bytes", None, 0, _LARGE, "payloads of one project's jobs without an outcome", False),
        Setting("keep_jobs_seconds", "seconds", 7 * _DAY, 0, _LONG, "how long a job is kept after it ended", False),
        Setting("keep_jobs", "jobs", 100_000, 0, _MANY, "how many jobs that ended are kept", False),
        Setting("keep_jobs_bytes", "bytes", 256 * 2**20, 0, _LARGE, "payloads of the ended jobs that are kept", False),
        Setting("keep_history_seconds", "seconds", 30 * _DAY, 0, _LONG, "how long events are kept", False),
        Setting("keep_history", "events", 1_000_000, 1, _MANY, "how many events are kept", False),
        Setting("keep_history_bytes", "bytes", 512 * 2**20, 0, _LARGE, "events that are kept, by their facts", False),
        Setting(
            "replay_seconds",
            "seconds",
            limit("replay_caller") // 1000,
            60,
            _DAY,
            "how long a caller's request ids are remembered",
        ),
    )
}
# Those that a project may have of its own.
OF_PROJECT = ("max_jobs", "max_bytes")


class SettingsOperations(Operating):
    """Read and change settings; each change is an event and holds from the next call on."""

    def settings(self) -> Operation[dict[str, Value]]:
        """Give every setting by name, as it is now."""
        reply = yield Command(("HMGET", keys.build_key(self._profile, "profile"), *SETTINGS))
        return {name: _value(SETTINGS[name], stored) for name, stored in zip(SETTINGS, reply, strict=True)}

    def change_setting(self, name: str, value: int | None) -> Operation[bool]:
        """Set one setting, None for no bound; give whether that changed anything. Raises `InvalidArgument`."""
        return bool((yield from self._operator.run_script("profile_set", *_checked(name, value))))

    def reset_setting(self, name: str) -> Operation[bool]:
        """Give one setting its default back; give whether that changed anything. Raises `InvalidArgument`."""
        return bool((yield from self._operator.run_script("profile_set", _known(name).name, "")))

    def project_settings(self, project: str) -> Operation[dict[str, Value]]:
        """Give what bounds one project: its own settings, or else the profile's."""
        key = keys.build_key(self._profile, "project", _name("project", project, empty=True))
        own = yield Command(("HMGET", key, *OF_PROJECT))
        of_all = yield from self.settings()
        found = dict(zip(OF_PROJECT, own, strict=True))
        return {name: of_all[name] if found[name] is None else _value(SETTINGS[name], found[name]) for name in found}

    def change_project_setting(self, project: str, name: str, value: int | None) -> Operation[bool]:
        """Set ``max_jobs`` or ``max_bytes`` of one project, None for no bound; give whether that changed anything."""
        return (yield from self._of_project(project, *_checked(name, value)))

    def reset_project_setting(self, project: str, name: str) -> Operation[bool]:
        """Let the profile's setting hold for a project again; give whether that changed anything."""
        return (yield from self._of_project(project, name, ""))

    def _of_project(self, project: str, name: str, value: str) -> Operation[bool]:
        _known_of_project(name)
        checked = _name("project", project, empty=True)
        return bool((yield from self._operator.run_script("project_limit", checked, name, value)))


def check(name: str, value: int | str | None = NONE, *, of_project: bool = False) -> None:
    """Check one of several changes before any is made; without a value only the name. Raises `InvalidArgument`."""
    if of_project:
        _known_of_project(name)
    if value == NONE:
        _known(name)
    else:
        _checked(name, value)


def _known_of_project(name: Any) -> Setting:
    if name not in OF_PROJECT:
        raise InvalidArgument(f"a project has settings of its own for {' and '.join(OF_PROJECT)} only")
    return SETTINGS[name]


def _known(name: Any) -> Setting:
    if name not in SETTINGS:
        raise InvalidArgument(f"a setting is one of {', '.join(SETTINGS)}")
    return SETTINGS[name]


def _checked(name: Any, value: Any) -> tuple[str, str]:
    """Check a setting and its value; give both as they are stored."""
    setting = _known(name)
    if value is None and not setting.bounded:
        return name, NONE
    if isinstance(value, bool) or not isinstance(value, int) or not setting.least <= value <= setting.most:
        unbounded = "" if setting.bounded else ", or none for no bound"
        raise InvalidArgument(
            f"{name} must be a whole number of {setting.unit} from {setting.least:,} to {setting.most:,}{unbounded}"
        )
    return name, str(value)


def _value(setting: Setting, stored: Any) -> Value:
    """Read one stored setting; what was edited to no number bounds nothing, as the scripts read it."""
    if stored is None:
        value = setting.default
    else:
        value = int(decode_text(stored)) if decode_text(stored).isdigit() else None
    return Value(setting.name, value, setting.unit, stored is not None, setting.default, setting.meaning)
