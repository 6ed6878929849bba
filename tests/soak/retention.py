"""Limits so low that deletion never stops, and the checks that the writers alone keep the profile within them."""

from collections import Counter
from collections.abc import Iterator

from shampoo_queue.storage.keys import build_key, prefix
from tests.support.servers import Server

LIMITS = {"keep_jobs": 100, "keep_failed": 30, "keep_history": 500}
KEEP_BATCHES = 100  # more than a round creates, because their counts are checked at its end
# A step follows every hundredth event. Each of those jobs can free three held parents, and a trim leaves whole nodes.
MAX_EXCESS = 400
MAX_BYTES = 2**20
FAILED_INDEXES = ("failed", "never_ran")
# Lanes and quorums are never deleted. The others have a lifetime or a cap that a short run does not reach.
GROWING_FAMILIES = ("lane", "lanes", "newest", "quorum", "quorums", "joined", "journal", "rates", "replay")
_MEASURE_KEYS = """
local sizes = {}
for _, key in ipairs(redis.call('KEYS', ARGV[1] .. '*')) do
  local family = key:sub(#ARGV[1] + 1):match('^[^:]*')
  sizes[family] = (sizes[family] or 0) + (redis.call('MEMORY', 'USAGE', key) or 0)
end
local reply = {}
for family, size in pairs(sizes) do reply[#reply + 1] = { family, size } end
return reply
"""


def check_limits(server: Server, profile: str) -> Iterator[str]:
    """Yield a message for each limit that is exceeded by more than can happen between two steps."""
    stored = {
        "keep_jobs": server.call("ZCARD", build_key(profile, "finished", "completed")),
        "keep_failed": sum(server.call("ZCARD", build_key(profile, "finished", index)) for index in FAILED_INDEXES),
        "keep_history": server.call("XLEN", build_key(profile, "history")),
    }
    for setting, limit in LIMITS.items():
        if stored[setting] > limit + MAX_EXCESS:
            yield f"{setting} is {limit}, but {stored[setting]} are stored"
    if error := server.call("HGET", build_key(profile, "profile"), "retention_error"):
        yield f"a step failed: {error}"


def measure_bounded_keys(server: Server, profile: str) -> Counter[str]:
    """Return the bytes of each key family that must stay within `MAX_BYTES` in total once all jobs have finished."""
    sizes = server.call("EVAL", _MEASURE_KEYS, 0, prefix(profile))
    return Counter({family: size for family, size in sizes if family not in GROWING_FAMILIES})
