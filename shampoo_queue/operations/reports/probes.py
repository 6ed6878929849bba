"""Find out whether the queue takes writes, without writing.

A probe calls a real script as nobody. The server rejects it exactly when it would reject a real call. If the script
runs, it fails authentication before its first write, so a read-only Redis user can send a probe too.
"""

from __future__ import annotations

from shampoo_queue.contract.rejections import REJECTIONS, Rejection
from shampoo_queue.operations.calls.caller import CallHeader
from shampoo_queue.storage.steps import Operation, ScriptCall

CREATE_PROBE = ScriptCall("job_create", CallHeader(identity=""), is_probe=True)
CLAIM_PROBE = ScriptCall("finish_and_claim", CallHeader(identity=""), is_probe=True)  # passes on a full server


def find_rejection(probe: ScriptCall = CREATE_PROBE) -> Operation[Rejection | None]:
    """Return why the queue rejects such calls now, or None. Of several causes, the server names only one."""
    return REJECTIONS.get((yield probe))
