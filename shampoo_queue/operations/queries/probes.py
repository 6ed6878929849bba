"""Find out whether the queue takes writes, without writing.

A probe calls a real script with an empty client ID. The server rejects it exactly when it would reject a real call.
If the script runs, it fails authentication before its first write, so a read-only Redis user can send a probe too.
"""

from collections.abc import Mapping

from shampoo_queue.contract.rejections import REJECTIONS, Rejection
from shampoo_queue.operations.calls.caller import CallHeader
from shampoo_queue.storage.codec import decode_info, decode_int
from shampoo_queue.storage.protocol import Command, Operation, ScriptCall

_CREATE_PROBE = ScriptCall("job_create", CallHeader(identity=""), is_probe=True)
# Unlike `_CREATE_PROBE`, this probe passes when Redis is out of memory, because claims are still allowed then.
CLAIM_PROBE = ScriptCall("finish_and_claim", CallHeader(identity=""), is_probe=True)

# Redis counts as almost full when its free memory is below both this size and this share of maxmemory.
_MIN_FREE_BYTES = 2**20
_MIN_FREE_SHARE = 0.1


def takes_writes() -> Operation[bool]:
    """Return whether the queue takes at least the writes that work on a full server, such as claims."""
    return (yield CLAIM_PROBE) not in REJECTIONS


def find_rejection() -> Operation[Rejection | None]:
    """Return why the queue rejects new work, or None. Of several causes, the server names only one."""
    code = yield _CREATE_PROBE
    if code in REJECTIONS:
        return REJECTIONS[code]
    # Check the free memory too. A request itself takes memory, so a server that rejects jobs of 40 kB often still
    # accepts the tiny probe.
    memory = decode_info((yield Command(("INFO", "memory"), optional=True)))
    return REJECTIONS["OOM"] if _is_almost_full(memory) else None


def _is_almost_full(memory: Mapping[str, str]) -> bool:
    maximum = decode_int(memory.get("maxmemory", ""))
    if not maximum or memory.get("maxmemory_policy") != "noeviction":
        return False
    used = decode_int(memory.get("used_memory", "")) - decode_int(memory.get("mem_not_counted_for_evict", ""))
    return maximum - used < min(_MIN_FREE_BYTES, maximum * _MIN_FREE_SHARE)
