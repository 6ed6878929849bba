"""The requirements that a server must meet, checked when a client connects."""

from __future__ import annotations

import re
from collections.abc import Mapping

from shampoo_queue.contract.errors import EngineError
from shampoo_queue.storage import keys

READ_SETTINGS: tuple[str, ...] = ("CONFIG", "GET", "maxmemory-policy", "save")


def check_server(name: str, info: Mapping[str, str], settings: Mapping[str, str]) -> list[str]:
    """Return warnings about unsafe settings, or raise `EngineError` if the server is too old.

    Args:
        name: The server's name in messages.
        info: Its INFO fields.
        settings: Its reply to `READ_SETTINGS`; empty if it rejected the command.
    """
    product, version, minimum = "Redis", info.get("redis_version", "0"), (7, 0)
    if "valkey_version" in info:
        product, version, minimum = "Valkey", info["valkey_version"], (8, 0)
    if tuple(int(part) for part in re.findall(r"\d+", version)[:2]) < minimum:
        raise EngineError(f"{name} is {product} {version}, too old: Redis 7.0 or Valkey 8 is needed")
    warnings = []
    if (policy := settings.get("maxmemory-policy", "noeviction")) != "noeviction":
        warnings.append(
            f"{name} evicts keys when memory is full (maxmemory-policy {policy}), so jobs can vanish: "
            "CONFIG SET maxmemory-policy noeviction"
        )
    if info.get("aof_enabled") == "0" and settings.get("save") == "":
        warnings.append(f"{name} keeps nothing on disk, so a restart loses every job: CONFIG SET appendonly yes")
    if info.get("role") in ("slave", "replica"):
        warnings.append(f"{name} is a replica and takes no writes: connect to its primary, or through Sentinel")
    return warnings


def check_schema(name: str, profile: str, stored: int) -> None:
    """Raise `EngineError` unless the profile is new (``stored`` is 0) or has this version's schema."""
    if stored and stored != keys.SCHEMA:
        raise EngineError(
            f"{name}: profile {profile} has schema {stored}, but this version of shampoo_queue supports only schema "
            f"{keys.SCHEMA}: install the version that wrote it, or use another profile"
        )
