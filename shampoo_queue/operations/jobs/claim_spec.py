"""What a claim asks for. The server chooses the jobs; see `lua/engine/claim/claims.lua`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import orjson

from shampoo_queue.contract import BY_NAME, limit, validate_arguments
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.operations.calls.arguments import ScriptArgs, check_name

ANY_KIND = ""


@dataclass(slots=True)
class ClaimSpec:
    """The jobs that a caller has room for.

    Attributes:
        count: The most jobs to claim for free slots, from 1 to 100. With ``ahead`` it may be 0.
        kinds: Up to 1,000 different kinds, or only `ANY_KIND`.
        lease_seconds: The lease duration of each kind.
        free: The most jobs to claim of each kind. By default only `count` limits them.
        pooled: How many of the kinds, counted from the first, share a pool of slots.
        pool_free: The most jobs to claim of those kinds together.
        projects: Claim only from these projects. By default from all that the caller's grants cover.
        suspect_delay: What to do with suspects, the jobs whose lease has expired twice. With 0, claim one at most.
            With more, claim none, and defer those that are next for that many seconds. By default they are claimed
            like any other job.
        ahead: How many more jobs of each kind to claim without a slot, within a batch of 100. It needs ``free``.
        max_attempts: By kind, the `max_attempts` for the claimed jobs that have none.
    """

    count: int
    kinds: tuple[str, ...]
    lease_seconds: tuple[int, ...]
    free: tuple[int, ...] | None = None
    pooled: int | None = None
    pool_free: int | None = None
    projects: tuple[str, ...] | None = None
    suspect_delay: int | None = None
    ahead: tuple[int, ...] | None = None
    max_attempts: Mapping[str, int] | None = None

    @classmethod
    def for_kind(cls, count: int, kind: str | None, lease_seconds: int) -> ClaimSpec:
        """Return the spec for jobs of one kind, or of any."""
        return cls(count, (kind or ANY_KIND,), (lease_seconds,))

    @property
    def has_full_kinds(self) -> bool:
        """Whether the caller has no room for one of its kinds."""
        return 0 in (self.free or ()) or (bool(self.pooled) and self.pool_free == 0)

    def check(self) -> None:
        """Raise `InvalidArgument` if a name or the length of a list is invalid. The script checks the numbers."""
        if self.kinds != (ANY_KIND,):
            check_kinds(self.kinds)
        if self.projects is not None:
            check_projects(self.projects)
        if self.max_attempts:
            check_kinds(tuple(self.max_attempts))
        for numbers in (self.lease_seconds, self.free, self.ahead):
            if numbers is not None and len(numbers) != len(self.kinds):
                raise InvalidArgument("invalid claim spec: lease_seconds, free and ahead need one number per kind")

    def encode(self, waiter: str | None = None, cursor: str = "") -> ScriptArgs:
        """Return the script arguments. A `waiter` is registered for a wake-up if there are fewer jobs than wanted."""
        fields: dict[str, Any] = {"kinds": self.kinds, "lease_seconds": self.lease_seconds}
        for name in ("free", "pooled", "pool_free", "projects", "suspect_delay", "max_attempts"):
            value = getattr(self, name)
            if value is not None:
                fields[name] = value
        if waiter:
            fields["waiter"] = waiter
        total = self.count
        if self.ahead is not None:
            fields |= {"ahead": self.ahead, "slots": self.count}
            total = min(self.count + sum(self.ahead), limit("chunk_jobs"))
        try:
            return str(total), orjson.dumps(fields).decode(), cursor
        except orjson.JSONEncodeError as error:  # a huge integer or a lone surrogate
            raise InvalidArgument(f"invalid claim spec: {error}") from None

    def lease_seconds_of(self, kind: str) -> int:
        """Return the lease duration of a claimed job."""
        if kind in self.kinds:
            return self.lease_seconds[self.kinds.index(kind)]
        return self.lease_seconds[0]  # the claim was for any kind


@lru_cache(maxsize=32)  # a worker sends the same names with every claim
def check_kinds(kinds: tuple[str, ...]) -> None:
    """Raise `InvalidArgument` unless one claim can ask for these kinds."""
    _check_count("kinds", kinds, limit("claim_kinds"))
    for kind in kinds:
        validate_arguments(BY_NAME["job_claim"], {"kind": kind})


@lru_cache(maxsize=32)
def check_projects(projects: tuple[str, ...]) -> None:
    """Raise `InvalidArgument` unless one claim can ask for these projects."""
    _check_count("projects", projects, limit("listed_projects"))
    for project in projects:
        check_name("project", project, empty=True)
    if "*" in projects:
        raise InvalidArgument("'*' means every project, so it cannot be listed with others")


def _check_count(label: str, names: Sequence[str], maximum: int) -> None:
    if not 1 <= len(names) <= maximum or len(set(names)) < len(names):
        raise InvalidArgument(f"a claim takes from 1 to {maximum:,} different {label}")
