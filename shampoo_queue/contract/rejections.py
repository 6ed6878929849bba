"""Why a queue that can be read may reject all new work, and what to do about it."""

from typing import NamedTuple


class Rejection(NamedTuple):
    """``cause`` is a fixed word for programs. ``reason`` and ``advice`` are for people."""

    cause: str
    reason: str
    advice: str


# Maps the code of a Redis error to its explanation.
REJECTIONS = {
    "OOM": Rejection(
        "memory",
        "it is out of memory",
        "to free some, lower the limits with `shampoo settings keep_jobs=N keep_history=N`, run "
        "`shampoo prune`, and let workers finish the backlog; as a last resort, drop work with "
        "`shampoo job cancel --kind KIND --status queued` (or retrying), and run `shampoo prune` again; "
        "only if that is not enough, delete failures with `shampoo settings keep_failed=N` and `shampoo prune`",
    ),
    "EVICTING": Rejection(
        "eviction",
        "it may evict any key when it is full",
        "run CONFIG SET maxmemory-policy noeviction, and put that setting in the server's configuration or the "
        "provider's settings; to accept that jobs can vanish, set SHAMPOO_ALLOW_EVICTION=1",
    ),
    "MISCONF": Rejection(
        "disk",
        "it cannot save to disk and takes no writes",
        "free space on the disk of Redis, or fix the error in its log",
    ),
    "NOREPLICAS": Rejection(
        "replicas",
        "too few replicas are connected",
        "start or reconnect replicas until min-replicas-to-write is met",
    ),
    "READONLY": Rejection(
        "read_only",
        "this node is a replica and takes no writes",
        "connect to its primary, or through Sentinel",
    ),
    "PAUSED": Rejection(
        "paused",
        "an operator paused this profile",
        "to end the pause, run `shampoo resume --whole-profile`",
    ),
}
