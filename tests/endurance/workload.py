"""What the fleet is asked to do, and when its processes are killed."""

import random
from collections.abc import Sequence

from shampoo_queue.contract.limits import limit
from tests.support.long_run.schedule import Entry, spread

PROJECTS = ("shop", "billing", "search", "mail")
PROBE_PROJECT = "probes"
SCHEDULES = ("in-code", "stored")
# The share of each stream of jobs, which is also a kind. `remote` is enqueued and run over HTTP.
SHARES = {"direct": 0.90, "threaded": 0.03, "remote": 0.05, "delivery": 0.02}
HEADROOM = 1.05  # producers offer this much more than the required rate, because they do not resend rejected jobs

PRIMARY = "primary"  # as a target: whichever server is the primary then
# Parts of the run, as fractions of its duration.
EARLY_KILLS = (0.05, 0.25)
FAILOVERS = (0.32, 0.44, 0.56, 0.68)
LATE_KILLS = (0.78, 0.92)
FULL_PLAN_SECONDS = 1200


def plan_retention(scale: float) -> dict[str, int]:
    """Return the amount at which each setting stops Redis from growing. A run sets these unless `scale` is 1.

    The servers have a `maxmemory` and room to spare, so by default they keep more failed jobs than `keep_failed`.
    """
    limits = {name: round(limit(name) * scale) for name in ("keep_jobs", "keep_failed", "keep_history")}
    if scale == 1:
        limits["keep_jobs"] = limits["keep_failed"] = limit("keep_with_room")
    return limits


def plan_kills(names: Sequence[str], seconds: float, seed: int) -> list[Entry]:
    """Return the time and the target of each kill, in order.

    Every process dies early and again late. The life in between is over half of the run and spans the failovers, so a
    leak has time to show. A short run has no time for the late kills or for more than two of these failovers.
    """
    rng = random.Random(seed)
    is_full = seconds >= FULL_PLAN_SECONDS
    plan = [(share * seconds, PRIMARY) for share in (FAILOVERS if is_full else FAILOVERS[1::2])]
    for first, last in (EARLY_KILLS, LATE_KILLS) if is_full else (EARLY_KILLS,):
        plan += spread(rng, names, first * seconds, last * seconds)
    return sorted(plan)
