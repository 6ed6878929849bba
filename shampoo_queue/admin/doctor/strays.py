"""Find keys that are in no table, of another type than it says, or with a time to live that they should not have."""

from __future__ import annotations

from shampoo_queue.admin.doctor.looking import Check, Drift, Write
from shampoo_queue.admin.doctor.names import split
from shampoo_queue.storage import keys

_KEPT_MS = 600_000


def check_name(name: str) -> Check:
    """Find a key that is in no table, or of another type than the table says."""
    found = split(name)
    (is_,) = yield [("TYPE", name)]
    if is_ == "none":
        return []
    if found is None:
        beyond = f"nobody here made it: rename it out of the profile, or UNLINK it (a {is_})"
        return [Drift("foreign_key", name, "is in no table of keys", beyond=beyond)]
    wanted = keys.BY_NAME[found[0]].type
    if is_ == wanted:
        return []
    says = f"is a {is_}, not a {wanted}"
    return [Drift("another_type", name, says, "removed", writes=(("UNLINK", name),))]


def check_ttl(name: str, passing: bool) -> Check:
    """Find a key that would vanish, or a passing one that never does."""
    (expires,) = yield [("EXPIRES", name)]
    if expires != ("no" if passing else "yes"):
        return []
    if passing:
        writes: tuple[Write, ...] = (("PEXPIRE", name, str(_KEPT_MS)),)
        return [Drift("never_expires", name, "expires never, and should", "given a time to live", writes=writes)]
    writes = (("PERSIST", name),)
    says = "will vanish by itself, and what it holds with it"
    return [Drift("expires", name, says, "its time to live taken away", writes=writes)]
