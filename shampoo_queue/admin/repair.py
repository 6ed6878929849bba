"""Apply fixes by compare-and-set: the script repeats a check's last reads and writes only if nothing has changed."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from shampoo_queue.admin.findings import Finding
from shampoo_queue.admin.reads import Read, encode, encode_commands
from shampoo_queue.client import Shampoo
from shampoo_queue.operations.arguments import is_unicode
from shampoo_queue.storage.codec import decode_text

# Limits for one script call, which writes one `profile.repaired` event.
_MAX_REPAIRS = 40
_MAX_ARGUMENTS = 6_000
_MAX_REASON_LENGTH = 512


@dataclass(slots=True)
class CheckResult:
    """The findings of one check, and the snapshot that they are based on."""

    findings: list[Finding] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    values: list[Any] = field(default_factory=list)

    def withhold_fixes(self, advice: str) -> None:
        """Replace every fix with advice to the operator."""
        self.findings = [
            replace(finding, fix=(), advice=advice) if finding.fix else finding for finding in self.findings
        ]


@dataclass(frozen=True, slots=True)
class _Repair:
    result: CheckResult
    reason: str
    arguments: list[str]


def apply_fixes(queue: Shampoo, results: Iterable[CheckResult]) -> None:
    """Apply each result's fixes, all or none, and mark the applied findings as repaired."""
    for batch in _split(_encode(results)):
        arguments = [argument for repair in batch for argument in repair.arguments]
        reply = queue.execute(queue.operator.run_script("doctor_repair", *arguments))
        for repair, applied in zip(batch, decode_text(reply), strict=True):
            if applied == "1":
                result = repair.result
                result.findings = [replace(finding, repaired=bool(finding.fix)) for finding in result.findings]


def _encode(results: Iterable[CheckResult]) -> Iterator[_Repair]:
    for result in results:
        fixable = [finding for finding in result.findings if finding.fix]
        if not fixable:
            continue
        writes = [(finding.fix[0], finding.key, *finding.fix[1:]) for finding in fixable]
        reason = "; ".join(dict.fromkeys(f"{finding.key}: {finding.code}" for finding in fixable))[:_MAX_REASON_LENGTH]
        digest = hashlib.sha1(b"".join(map(_serialize, result.values)), usedforsecurity=False).hexdigest()
        arguments = [str(len(result.reads)), *encode_commands(result.reads), digest, reason]
        arguments += [str(len(writes)), *encode_commands(writes)]
        if is_unicode("".join(arguments)):
            yield _Repair(result, reason, arguments)
        else:
            result.withhold_fixes("fix it by hand: a name is not valid UTF-8, so the repair cannot be recorded")


def _split(repairs: Iterable[_Repair]) -> Iterator[list[_Repair]]:
    batch: list[_Repair] = []
    for repair in repairs:
        if batch and not _fits([*batch, repair]):
            yield batch
            batch = []
        batch.append(repair)
    if batch:
        yield batch


def _fits(batch: list[_Repair]) -> bool:
    reasons = {f"{repair.reason} ({_MAX_REPAIRS} times)" for repair in batch}
    return (
        len(batch) <= _MAX_REPAIRS
        and sum(len(repair.arguments) for repair in batch) <= _MAX_ARGUMENTS
        and len("; ".join(reasons)) <= _MAX_REASON_LENGTH
    )


def _serialize(value: Any) -> bytes:
    """Serialize a value for the snapshot digest. Must match `flat` in lua/doctor_repair.lua."""
    if value is None:
        return b"-"
    if isinstance(value, list):
        return b"[%b]" % b"".join(map(_serialize, value))
    raw = encode(str(value))
    return b"%d:%b," % (len(raw), raw)
