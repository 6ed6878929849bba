"""The scanner behind ``doctor``: it pages through keys, runs checks in chunks and collects findings."""

import json
import logging
import time
from collections import defaultdict, deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from typing import Any, NamedTuple

from shampoo_queue.admin.checks.reads import WRONG_TYPE, Check, Read, decode
from shampoo_queue.admin.checks.replay import Fields
from shampoo_queue.admin.checks.scan_state import RESTORE, Finding, ScanState, quote
from shampoo_queue.client import Shampoo
from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError, ShampooError, Unavailable
from shampoo_queue.operations.calls.arguments import is_unicode
from shampoo_queue.operations.calls.caller import CallHeader
from shampoo_queue.operations.manage.retention import Retention
from shampoo_queue.operations.queries.probes import takes_writes
from shampoo_queue.operations.reports.stats import read_info
from shampoo_queue.storage import keys
from shampoo_queue.storage.protocol import Command, ScriptCall, run_step

LOCK_SECONDS = 25.0
LOCK_WAIT_SECONDS = 30  # long enough for the lock of a killed `shampoo doctor` process to expire
SCAN_COUNT = 300
CHECKS_PER_CALL = 100

_LARGE_CHECKS_PER_CALL = 10
_COLLECTIONS_PER_PAGE = 20
_SCAN_COMMANDS = {"zset": "ZSCAN", "hash": "HSCAN", "set": "SSCAN"}
_to_json = json.JSONEncoder(ensure_ascii=False).encode


log = logging.getLogger(__name__)


class IndexCheck(NamedTuple):
    """A check from lua/engine/doctor/checks.lua.

    ``request`` is its name and arguments. Its fixes are withheld if the key ``record`` is known to be lost or edited.
    """

    request: tuple[str, ...]
    record: str = ""


class Scanner:
    """Performs the I/O of one pass over a profile. Key names exclude the profile's prefix."""

    def __init__(self, queue: Shampoo, state: ScanState, *, repair: bool) -> None:
        self.queue = queue
        self.state = state
        self.repair = repair
        self._retention = Retention(queue.operator, queue.profile)
        self._lock_forbidden = False  # set once locking fails permanently, as it does for a read-only Redis user
        # Records recently rebuilt from their history events, by type (such as job) and ID. This is only a cache, so it
        # is not saved in `state`.
        self.replayed: dict[str, dict[str, Fields]] = defaultdict(dict)
        self._prefix = keys.prefix(queue.profile)
        self._findings: dict[Finding, None] = {}  # an ordered set

    def command(self, command: str, key: str, *arguments: str | int) -> Any:
        """Run a plain command on one key and return its raw reply."""
        return self.queue.execute(run_step(Command((command, _encode(self._prefix + key), *arguments))))

    def read(self, *reads: Read) -> list[Any]:
        """Run reads atomically, and equal ones only once. A key of the wrong type yields `WRONG_TYPE`."""
        distinct = dict.fromkeys(reads)
        requests = (_encode(_to_json(read)) for read in distinct)
        call = ScriptCall("inspect", (*CallHeader(self.queue.operator.operator), "operator", *requests))
        values = dict(zip(distinct, decode(self.queue.execute(run_step(call))), strict=True))
        return [values[read] for read in reads]

    def renew_lock(self) -> None:
        """Acquire or extend the maintenance lock, so that pruning and other repairs do not invalidate the counts.

        A repair waits for the lock. A read-only scan continues without it if necessary.
        """
        (holder,) = self.read(("GET", "maintenance"))
        if holder == WRONG_TYPE:
            return  # no process can take the lock until that key is repaired
        if self.repair:
            problem = f"the maintenance lock is held by {quote(holder or 'another process')}"
            waited = 0
            while not self.queue.execute(self._retention.acquire_lock(self.state.lock_name, LOCK_SECONDS)):
                if not waited:
                    log.warning("waiting: %s", problem)
                if waited >= LOCK_WAIT_SECONDS:
                    raise Unavailable(f"{problem}: try again in a minute")
                time.sleep(1)
                waited += 1
        elif not self._lock_forbidden and self._takes_writes():
            try:
                self.queue.execute(self._retention.acquire_lock(self.state.lock_name, LOCK_SECONDS))
            except CallError as error:
                self._lock_forbidden = not error.retryable

    def release_lock(self) -> None:
        """Release the lock if this scan holds it. Errors are ignored, because the lock expires anyway."""
        with suppress(ShampooError):
            if self.read(("GET", "maintenance")) == [self.state.lock_name] and self._takes_writes():
                self.queue.execute(self._retention.release_lock(self.state.lock_name))

    def _takes_writes(self) -> bool:
        """Return whether the queue accepts writes.

        Check this before an optional write, because a rejected write would be retried for ``retry_seconds``.
        """
        return self.queue.execute(takes_writes())

    def check_type(self, name: str) -> bool:
        """Report a key of the wrong type. Return whether the key is usable."""
        usable = decode(self.command("TYPE", name)) in ("none", expected_type(name))
        if not usable:
            self.report_damage("wrong_type", name, f"is not a {expected_type(name)}")
        return usable

    def server_id(self) -> str:
        """Return the server's run ID, or "" if INFO is unavailable. A new ID invalidates SCAN cursors."""
        return self.queue.execute(read_info("server")).get("run_id", "")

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
        for name in names:
            cursor = cursors.pop(name)
            command = _SCAN_COMMANDS[expected_type(name)]
            if not self.check_type(name):
                continue
            cursor, page = decode(self.command(command, name, cursor, "COUNT", SCAN_COUNT))
            if command != "SSCAN":
                page = page[::2]  # without the scores or values
            members += [(name, member) for member in page]
            if cursor != "0":
                cursors[name] = cursor
        self.state.scanned += len(members)
        return members

    def run(self, checks: Iterable[Check]) -> None:
        """Run checks to completion, sharing script calls between them.

        A check that reads a key of the wrong type is abandoned, and that key is reported instead.
        """
        waiting: deque[tuple[Check, list[Read]]] = deque()
        for check in checks:
            reads = next(check, None)
            if reads:
                waiting.append((check, reads))
        while waiting:
            chunk = [waiting.popleft() for _ in range(min(len(waiting), CHECKS_PER_CALL))]
            replies = iter(self.read(*(read for _, reads in chunk for read in reads)))
            for check, reads in chunk:
                values = list(islice(replies, len(reads)))
                if WRONG_TYPE in values:
                    _, name, *_ = reads[values.index(WRONG_TYPE)]
                    self.check_type(name)
                else:
                    with suppress(StopIteration):
                        waiting.append((check, check.send(values)))

    def check_indexes(self, checks: Iterable[IndexCheck]) -> None:
        """Run checks on the server and report their findings. A repair also applies their fixes."""
        chunk: list[IndexCheck] = []
        for check in dict.fromkeys(checks):
            chunk.append(check)
            # Use smaller chunks for slow checks. A quorum can have 1,000 participants, and a principal more grants.
            large = check.record.startswith(("quorum:", "principal:"))
            large |= check.request[0] in ("log", "log_total")
            if len(chunk) >= CHECKS_PER_CALL or (large and len(chunk) >= _LARGE_CHECKS_PER_CALL):
                self.check_chunk(chunk)
                chunk = []
        if chunk:
            self.check_chunk(chunk)

    def check_chunk(self, checks: list[IndexCheck]) -> str:
        """Run index checks in one script call. Return the number of the `profile.repaired` event, or "" if none."""
        to_repair: dict[str, list[Finding]] = {}
        replies = self.read(*(check.request for check in checks))
        for check, rows in zip(checks, replies, strict=True):
            if rows == WRONG_TYPE:
                continue
            for row in rows:
                finding = self._parse_finding(check, *row)
                if self.repair and finding.fix:
                    to_repair.setdefault(_to_json(check.request), []).append(finding)
                else:
                    self.report(finding)
        if not to_repair:
            return ""
        return self._repair(to_repair)

    def _parse_finding(self, check: IndexCheck, code: str, key: str, message: str, *fix: str) -> Finding:
        # Withhold the fix if it is based on a record that was edited or lost. Repairing to match an edited record could
        # give a job a second owner, and repairing to match a lost one would delete what is left of the job.
        if check.record in self.state.untrusted_records:
            return Finding(code, key, message, advice=f"restore {check.record} from a backup, then repair again")
        if not is_unicode("".join((key, *check.request, *fix))):
            return Finding(code, key, message, advice="fix it by hand: a name is not valid UTF-8")
        if not fix and code.startswith("orphan_"):
            return Finding(code, key, message, advice=f"restore {check.record} from a backup, or UNLINK its payload")
        if not fix:
            return Finding(code, key, message, advice=RESTORE)
        return Finding(code, key, message, fix)

    def _repair(self, findings: dict[str, list[Finding]]) -> str:
        """Apply the fixes for findings, grouped by their encoded check. Drop those that no longer reproduce."""
        reasons = dict.fromkeys(f"{finding.key}: {finding.code}" for group in findings.values() for finding in group)
        reason = "; ".join(reasons)[: limit("reason")]
        _, result = self.queue.execute(self.queue.operator.run_script("repair", reason, *findings))
        event, digits = decode(result).split()
        for group, fixed in zip(findings.values(), digits, strict=True):
            if fixed == "1":
                for finding in group:
                    self.report(replace(finding, repaired=True))
        self.state.needs_another_pass = True
        if event == "0":
            return ""
        return str(event)

    def report(self, finding: Finding) -> None:
        """Add a finding to the current page and to the totals."""
        state = self.state
        if finding in self._findings:
            return
        if finding.code == "wrong_type":
            if finding.key in state.wrong_type_keys and not finding.repaired:
                return
            state.wrong_type_keys.add(finding.key)
        if finding.code in ("record_lost", "record_altered"):
            state.untrusted_records.add(finding.key)
        state.found += 1
        state.repaired += finding.repaired
        state.unrepairable += not finding.fix
        self._findings[finding] = None

    def report_damage(self, code: str, key: str, message: str, advice: str = RESTORE) -> None:
        """Report a finding that has no automatic repair."""
        self.report(Finding(code, key, message, advice=advice))

    def take_findings(self) -> list[Finding]:
        """Return the findings reported since the last call."""
        findings = list(self._findings)
        self._findings = {}
        return findings


def expected_type(name: str) -> str:
    """Return the Redis type that a key of the storage layout must have."""
    return keys.BY_NAME[name.partition(":")[0]].type


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
