"""``doctor`` as a sequence of scan stages."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from shampoo_queue.admin.checks import (
    check_counters,
    check_cycles,
    check_history,
    check_indexes,
    check_records,
    check_retention,
)
from shampoo_queue.admin.checks.scan import Scanner
from shampoo_queue.admin.checks.scan_state import Finding, ScanState
from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import InvalidArgument, Unavailable

_MAX_PASSES = 6
_DONE = "done"

# The stages of a scan, in order. A stage's function does one page of work per call, and returns whether more is left.
# Records are checked before indexes, so that no index is repaired to match a corrupt record.
_STAGES: dict[str, Callable[[Scanner], bool]] = {
    "history": check_history.find_bounds,
    "limits": check_retention.check_limits,
    "keys": check_indexes.scan_keys,
    "journal": check_history.scan_journal,
    "events": check_history.scan_events,
    "absent": check_records.scan_absent_records,
    "holders": check_records.check_paused_holders,
    "indexes": check_indexes.scan_indexes,
    "batches": check_indexes.scan_batches,
    "cycles": check_cycles.check_cycles,
    "counters": check_counters.read_counters,
    "recount": check_counters.recount,
}
# These stages try to take the maintenance lock, which stops retention from deleting jobs while they are counted. The
# other stages tolerate deletions, and take the lock only when repairing.
_COUNTING_STAGES = ("counters", "recount")
_ORDER = {"doctor": (*_STAGES, _DONE), "verify": ("history", "journal", "events", "absent", "holders", _DONE)}


@dataclass(frozen=True, slots=True)
class ScanPage:
    """The findings of one step, and the state to resume from. The next step updates ``state`` in place."""

    findings: list[Finding]
    state: ScanState


def doctor(queue: Shampoo, *, repair: bool = False, history_only: bool = False) -> list[Finding]:
    """Compare the records with the history, and check all keys, indexes, counters and retention limits.

    Retention deletes nothing during the last stage, which recounts the jobs, or at any time during a repair.

    Args:
        queue: The profile to check.
        repair: Fix indexes and counters, recording ``profile.repaired`` events. A lost or edited record is only
            reported and must be restored from a backup.
        history_only: Only compare the records with the history. This writes nothing and does not delay deletion.

    Returns:
        The findings that were repaired, followed by those that remain.

    Raises:
        Unavailable: The server is unreachable. With ``repair``, also if the profile is paused, or if another process
            is still checking or repairing it after 30 seconds.
    """
    findings: list[Finding] = []
    current_pass = 1
    state = ScanState("verify" if history_only else "doctor")
    for page in scan_pages(queue, state, repair=repair):
        if page.state.passes != current_pass:
            current_pass = page.state.passes
            findings = [finding for finding in findings if finding.repaired]
        findings += page.findings
    return findings


def scan_pages(queue: Shampoo, state: ScanState, *, repair: bool = False) -> Iterator[ScanPage]:
    """Run `doctor` one bounded step per iteration, for callers that show progress or resume later.

    Raises:
        InvalidArgument: The state is invalid, or ``repair`` is set for ``verify``.
        Unavailable: As for `doctor`.
    """
    if state.stage not in _ORDER[state.command]:
        raise InvalidArgument("cannot resume: the saved state has an unknown stage")
    if repair and state.command != "doctor":
        raise InvalidArgument("a check of only the history cannot repair")
    yield from _run_pass(Scanner(queue, state, repair=repair))
    # Scan again after a repair. Some indexes are derived from other indexes, so one fix can reveal another problem.
    while state.needs_another_pass and state.passes < _MAX_PASSES:
        state = ScanState(state.command, state.passes + 1, state.repaired, over_limits=state.over_limits)
        yield from _run_pass(Scanner(queue, state, repair=repair))


def _run_pass(scanner: Scanner) -> Iterator[ScanPage]:
    state = scanner.state
    order = _ORDER[state.command]
    # Stop if either of these keys has the wrong type, because the checks depend on both.
    if not all(scanner.check_type(name) for name in ("profile", "history")):
        state.stage = _DONE
        yield ScanPage(scanner.take_findings(), state)
        return
    uses_lock = state.command == "doctor"
    if uses_lock and not state.server_id:
        state.server_id = scanner.server_id()
    try:
        while state.stage != _DONE:
            if scanner.repair or state.stage in _COUNTING_STAGES:
                scanner.renew_lock()
            if not _STAGES[state.stage](scanner):
                state.stage = order[order.index(state.stage) + 1]
                state.key_cursor = None
            yield ScanPage(scanner.take_findings(), state)
    except Unavailable:
        uses_lock = False  # let the lock expire instead of waiting for the server a second time
        raise
    finally:
        if uses_lock:
            scanner.release_lock()
