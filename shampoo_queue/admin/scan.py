"""The scanner behind ``doctor`` and ``verify``: it pages through keys, runs checks in batches and collects findings."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable
from itertools import islice
from typing import Any

from shampoo_queue.admin.findings import Finding
from shampoo_queue.admin.reads import WRONG_TYPE, Check, KeyBusy, Read, decode, encode, encode_commands, split_key
from shampoo_queue.admin.repair import CheckResult, apply_fixes
from shampoo_queue.admin.state import ScanState
from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import ToolError
from shampoo_queue.operations.replay import Fields
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_info
from shampoo_queue.storage.commands import Command, ScriptCall, run_step

SCAN_COUNT = 300
# Changes with every prune, trim and repair. A recount is valid only while this stays the same.
COUNTER_GUARD: Read = ("HMGET", "profile", "pruned", "checkpoint", "last_event")

_READS_PER_CALL = 300
_COLLECTIONS_PER_PAGE = 20
_UNTRUSTED_RECORD_CODES = ("record_lost", "record_altered", "content_altered")


class Scanner:
    """Performs the I/O of one pass over a profile. Key names exclude the profile's prefix."""

    def __init__(self, queue: Shampoo, state: ScanState, *, repair: bool) -> None:
        self.queue = queue
        self.state = state
        self.repair = repair
        self.lock_forbidden = False  # set once the Redis user turns out to be read-only
        # Recently replayed entities, by family and ID. This is only a cache, so it is not part of the state.
        self.replayed: dict[str, dict[str, Fields]] = defaultdict(dict)
        self._prefix = keys.prefix(queue.profile)
        self._findings: list[Finding] = []

    def command(self, command: str, key: str, *arguments: str | int) -> Any:
        """Run a plain command on one key and return its raw reply."""
        return self.queue.execute(run_step(Command((command, encode(self._prefix + key), *arguments))))

    def read(self, *reads: Read) -> list[Any]:
        """Run reads atomically. A key of the wrong type yields `WRONG_TYPE`."""
        no_caller = ("",) * 6  # every script starts with six arguments that identify the call
        call = ScriptCall("doctor_read", (*no_caller, *map(encode, encode_commands(reads))))
        return [decode(value) for value in self.queue.execute(run_step(call))]

    def server_id(self) -> str:
        """Return the server's run ID, or "" if INFO is unavailable. A new ID invalidates SCAN cursors."""
        if self.queue.in_memory:
            return ""
        try:
            return decode_info(self.queue.execute(run_step(Command(("INFO", "server"))))).get("run_id", "")
        except ToolError as error:
            if error.retryable:
                raise
            return ""

    @property
    def has_more_keys(self) -> bool:
        """Whether `next_keys` has pages left in this stage."""
        return self.state.key_cursor != "0"

    def next_keys(self, pattern: str = "*") -> list[str]:
        """Return the next page of keys. As with any SCAN, a key can appear on several pages."""
        command = ("SCAN", self.state.key_cursor or "0", "MATCH", self._prefix + pattern, "COUNT", SCAN_COUNT)
        self.state.key_cursor, names = decode(self.queue.execute(run_step(Command(command))))
        self.state.scanned += len(names)
        return sorted({name.removeprefix(self._prefix) for name in names})

    def next_members(self) -> list[tuple[str, str]]:
        """Return the next page of (key, member) pairs from the collections in ``state.member_cursors``."""
        cursors = self.state.member_cursors
        names = list(islice(cursors, _COLLECTIONS_PER_PAGE))
        members = []
        for name, key_type in zip(names, self.read(*(("TYPE", name) for name in names)), strict=True):
            cursor = cursors.pop(name)
            if key_type != expected_type(name):
                continue
            command = "ZSCAN" if key_type == "zset" else "HSCAN"
            cursor, pairs = decode(self.command(command, name, cursor, "COUNT", SCAN_COUNT))
            members += [(name, member) for member in pairs[::2]]
            if cursor != "0":
                cursors[name] = cursor
        self.state.scanned += len(members)
        return members

    def run(self, checks: Iterable[Check]) -> None:
        """Run checks to completion, sharing script calls between them, and report their findings.

        A check that reads a key of the wrong type is abandoned, and that key is reported instead.
        """
        started = [(check, CheckResult()) for check in checks]
        waiting = deque((check, result) for check, result in started if self._advance(check, result))
        while waiting:
            batch: list[tuple[Check, CheckResult]] = []
            reads: list[Read] = []
            while waiting and len(reads) < _READS_PER_CALL:
                check, result = waiting.popleft()
                batch.append((check, result))
                reads += result.reads
            values = iter(self.read(*reads))
            for check, result in batch:
                result.values = list(islice(values, len(result.reads)))
                if self._advance(check, result):
                    waiting.append((check, result))
        self.resolve([result for _, result in started if result.findings])

    def _advance(self, check: Check, result: CheckResult) -> bool:
        """Resume a check with the values that it asked for. Return whether it needs more reads."""
        if WRONG_TYPE in result.values:
            _, name, *_ = result.reads[result.values.index(WRONG_TYPE)]
            message = f"is not a {expected_type(name)}"
            result.findings = [Finding("wrong_type", name, message, advice="run shampoo doctor")]
            return False
        try:
            result.reads = check.send(result.values) if result.reads else next(check)
        except StopIteration as stop:
            result.findings = stop.value
            return False
        except KeyBusy:
            self.state.inconclusive += 1
            return False
        return True

    def resolve(self, results: list[CheckResult]) -> None:
        """Apply the fixes of finished checks if this is a repair, and report their findings."""
        for result in results:
            # Following an edited record could give a job a second owner; following a lost one would delete its payload.
            if untrusted := self.state.untrusted_records.intersection(name for _, name, *_ in result.reads):
                result.withhold_fixes(f"restore {min(untrusted)} from a backup, then repair again")
        if self.repair:
            apply_fixes(self.queue, results)
        for result in results:
            for finding in result.findings:
                self.report(finding)

    def report(self, finding: Finding) -> None:
        """Add a finding to the current page and to the totals."""
        state = self.state
        if finding.code == "wrong_type":
            if finding.key in state.wrong_type_keys and not finding.repaired:
                return
            state.wrong_type_keys.add(finding.key)
        # The profile hash also holds the counters, which stay repairable when a setting was edited.
        if finding.code in _UNTRUSTED_RECORD_CODES and finding.key != "profile":
            state.untrusted_records.add(finding.key)
        state.affected_families.add(split_key(finding.key)[0])
        state.found += 1
        state.repaired += finding.repaired
        state.unrepairable += not finding.fix
        state.needs_another_pass |= finding.repaired
        self._findings.append(finding)

    def take_findings(self) -> list[Finding]:
        """Return the findings reported since the last call."""
        findings, self._findings = self._findings, []
        return findings


def expected_type(name: str) -> str:
    """Return the Redis type that a key of the storage layout must have."""
    return keys.BY_NAME[name.partition(":")[0]].type
