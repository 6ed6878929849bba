"""The requirements that a server must meet, checked when a client connects."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from shampoo_queue.contract.errors import EngineError
from shampoo_queue.storage.codec import decode_hash, decode_info

DESCRIBE_SERVER: list[tuple[str, ...]] = [("INFO",), ("HELLO",), ("CONFIG", "GET", "maxmemory-policy", "save")]


def decode_server(info: Any, hello: Any) -> dict[str, str]:
    """Return the fields of INFO or, if that was denied, the version and role from HELLO, which no ACL can deny."""
    if fields := decode_info(info):
        return fields
    greeting = decode_hash(hello)
    return {f"{greeting.get('server')}_version": greeting.get("version", ""), "role": greeting.get("role", "")}


@lru_cache(maxsize=256)
def warn_once(warning: str) -> None:
    """Log a warning once per process, however many clients connect to the server."""
    logging.getLogger("shampoo_queue").warning(warning)


def check_server(name: str, info: Mapping[str, str], settings: Mapping[str, str]) -> list[str]:
    """Return warnings about unsafe settings, or raise `EngineError` if the server is too old.

    ``info`` comes from `decode_server`. ``settings`` is the reply to CONFIG GET, and empty if that was denied.
    """
    product, version, minimum = "Redis", info.get("redis_version", ""), (7, 0)
    if "valkey_version" in info:
        product, version, minimum = "Valkey", info["valkey_version"], (8, 0)
    if version and tuple(int(part) for part in re.findall(r"\d+", version)[:2]) < minimum:
        raise EngineError(f"{name} is {product} {version}, too old: Redis 7.0 or Valkey 8 is needed")
    warnings = []
    policy = info.get("maxmemory_policy") or settings.get("maxmemory-policy")
    if not policy:
        warnings.append(
            f"cannot check the eviction policy of {name}, because neither INFO nor CONFIG GET reveals it: "
            "make sure that maxmemory-policy is noeviction, or jobs can vanish"
        )
    elif policy != "noeviction":
        warnings.append(
            f"{name} evicts keys when memory is full (maxmemory-policy {policy}), so jobs can vanish: "
            "set maxmemory-policy noeviction, with CONFIG SET or in your provider's settings"
        )
    if info.get("aof_enabled") == "0" and settings.get("save") == "":
        warnings.append(f"{name} keeps nothing on disk, so a restart loses every job: CONFIG SET appendonly yes")
    if info.get("role") in ("slave", "replica"):
        warnings.append(f"{name} is a replica and takes no writes: connect to its primary, or through Sentinel")
    return warnings
