"""Check whether the server would still have its jobs after a restart."""

from __future__ import annotations

from shampoo_queue.contract.errors import advise_on_setting
from shampoo_queue.operations.reports.stats import read_info
from shampoo_queue.storage.codec import decode_hash, decode_text
from shampoo_queue.storage.keys import build_key
from shampoo_queue.storage.steps import Command, Operation


def check_persistence(profile: str) -> Operation[list[str]]:
    """Return warnings about settings that lose jobs in a restart, as far as the Redis user may read them."""
    warnings = []
    info = yield from read_info("persistence")
    settings = decode_hash((yield Command(("CONFIG", "GET", "appendonly", "save"), optional=True)))
    lacks_file = info.get("aof_enabled") == "0" or settings.get("appendonly") == "no"
    warned_on_connect = bool(info) and settings.get("save") == ""
    if lacks_file and not warned_on_connect:
        warnings.append(
            "Redis keeps no append-only file, so a restart loses whatever is not in a snapshot: "
            + advise_on_setting("appendonly yes")
        )
    write = ("HSET", build_key(profile, "job", "id"), "state", "queued")
    verdict = yield Command(("ACL", "DRYRUN", "default", *write), optional=True)
    if isinstance(verdict, bytes | str) and decode_text(verdict) != "OK":
        warnings.append(
            "the Redis user 'default' may not write jobs, and Redis 7.0 loads its append-only file as that user, "
            "so there a restart loses jobs: give clients other users, and put 'user default off ~* &* +@all' "
            "in the ACL or configuration file before the next restart"
        )
    return warnings
