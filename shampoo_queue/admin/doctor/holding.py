"""What a long walk holds and remembers, so that nothing that moves meanwhile is taken for a drift.

While it walks it keeps the lease of the profile's maintenance: nothing is pruned or trimmed then, and no second doctor
mends. Without the lease, and behind the back of who holds it, what pruning may have moved shows in the profile.
"""

from __future__ import annotations

import uuid
from contextlib import suppress
from typing import Any

from shampoo_queue.admin.doctor.looking import ANOTHER_TYPE, Look, Shown, look_at
from shampoo_queue.admin.doctor.names import key
from shampoo_queue.contract.errors import CallError, ShampooError, ToolError, Unavailable
from shampoo_queue.operations.caller import Operator
from shampoo_queue.operations.retention import Retention
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import Command, Operation, OperationCancelled, T

LEASE_SECONDS = 25.0  # a little less than a caller waits for it, so that a walk that was killed is waited out

STILL: Look = ("HMGET", key("profile"), "pruned", "checkpoint", "last_event")
"""What a count rests on: what is gone, and the newest event of the profile itself, which every mend is."""
EDGES: Look = ("HMGET", key("profile"), "pruned", "checkpoint")


class Held(Unavailable):
    """Somebody else prunes, mends or migrates this profile."""


def new_lease() -> str:
    """Give a name under which one walk holds the lease."""
    return f"doctor {uuid.uuid4().hex}"


def hold(operator: Operator, profile: str, cursor: dict[str, Any], required: bool) -> Operation[None]:
    """Take the lease under the cursor's name, or keep it for longer.

    Where it is not ``required``, a paused profile, a Redis user that may only read, and another holder let the walk go
    on without. Raises `Held`, or `Unavailable`.
    """
    if not cursor["lease"] or not (required or (yield from _runs(operator))):
        return
    try:
        taken = yield from Retention(operator, profile).acquire_lock(cursor["lease"], LEASE_SECONDS)
    except CallError as refusal:
        if required or refusal.retryable:
            raise
        cursor["lease"] = ""
        return
    if required and not taken:
        (holder,) = yield from look_at(operator, [("GET", key("maintenance"))])
        raise Held(
            f"{str(holder or 'another')[:60]} keeps this profile's maintenance at the moment: try again in a minute"
        )


def held(operator: Operator, cursor: dict[str, Any], step: Operation[T]) -> Operation[T]:
    """Take one step, and give the lease back where it fails; what is away is not asked once more for that."""
    try:
        return (yield from step)
    except OperationCancelled:  # which may send one move more
        yield from _leave(operator, cursor)
        raise
    except Exception as error:
        if not getattr(error, "retryable", False):
            yield from leave(operator, cursor)
        raise


def leave(operator: Operator, cursor: dict[str, Any]) -> Operation[None]:
    """Give the lease back; what stands against that is no matter, for it expires by itself."""
    if (yield from _runs(operator)):
        yield from _leave(operator, cursor)


def _leave(operator: Operator, cursor: dict[str, Any]) -> Operation[None]:
    if cursor.get("lease"):
        with suppress(ShampooError):
            yield from operator.run_script("maintenance_leave", cursor["lease"])


def _runs(operator: Operator) -> Operation[bool]:
    (shown,) = yield from look_at(operator, [("HMGET", key("profile"), "paused")])
    return bool(shown == [None])


def edges(operator: Operator) -> Operation[list[Shown]]:
    """Give up to where jobs and events are gone."""
    (shown,) = yield from look_at(operator, [EDGES])
    return [None, None] if shown == ANOTHER_TYPE else list(shown)


def server() -> Operation[str]:
    """Give which run of which server answers; '' where a Redis user may not ask.

    A cursor of SCAN means nothing to another run.
    """
    try:
        reply = yield Command(("INFO", "server"))
    except ToolError as refusal:
        if refusal.retryable:
            raise
        return ""
    lines = dict(line.split(":", 1) for line in decode_text(reply).splitlines() if ":" in line)
    return lines.get("run_id", "")
