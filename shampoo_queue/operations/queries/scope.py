"""What every query starts with: a scope, and checked filters.

A principal sees only what its grants cover: a hidden entry looks like a missing one and leaves no gap in a page. An
operator sees everything. Any query can raise `Unauthenticated`, `Unavailable` or `InvalidArgument`.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from shampoo_queue import contract
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.calls.arguments import check_name, is_unicode
from shampoo_queue.operations.calls.caller import Caller, CallHeader, Operator
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.storage.codec import decode_int, decode_text, decode_timestamp
from shampoo_queue.storage.protocol import Operation, ScriptCall

Scope = Caller | Operator
MAX_QUEUE_PAGES = 20
"""Queries read 250 combinations of project and kind per call, and stop after this many calls unless thorough."""


def run_query(scope: Scope, script: str, *arguments: str) -> Operation[Any]:
    """Run a repeatable script whose first argument selects principal or operator scope."""
    if isinstance(scope, Operator):
        return (yield ScriptCall(script, (*CallHeader(scope.operator), "operator", *arguments)))
    return (yield from scope.run_script(script, "", *arguments))


@remote("grant.list.v1", "lane_list")
def list_grants(caller: Caller) -> Operation[list[str]]:
    """Return the caller's own grants, sorted."""
    _is_complete, projects = yield from run_query(caller, "grant_list")
    return sorted(map(decode_text, projects))


class KnownGrants(NamedTuple):
    """Some of a principal's grants, and whether those are all."""

    projects: list[str]
    is_complete: bool


@remote("grant.find.v1", "lane_list")
def find_grants(caller: Caller, projects: Sequence[str] = ()) -> Operation[KnownGrants]:
    """Like `list_grants`, at a bounded cost: of over 1,000 grants, return only `*` and those among ``projects``."""
    names = {"*", *(check_name("project", project, empty=True) for project in projects)}
    is_complete, found = yield from run_query(caller, "grant_list", *sorted(names))
    return KnownGrants(sorted(map(decode_text, found)), bool(is_complete))


class Rights(NamedTuple):
    """What decides which entries a principal sees. ``version`` also tells of a change that has been undone."""

    conductor: bool
    grants: list[str]
    version: int


def read_rights(caller: Caller) -> Operation[tuple[Rights, str]]:
    """Return the caller's rights, with the grants sorted, and the server's time."""
    now, last_event, conductor, grants = yield from run_query(caller, "rights_get")
    return Rights(bool(conductor), sorted(map(decode_text, grants)), decode_int(last_event)), decode_timestamp(now)


def check_filters(**filters: Any) -> dict[str, str]:
    """Validate text filters, and return those that are not None as the scripts expect them."""
    given = {name: value for name, value in filters.items() if value is not None}
    for name, value in given.items():
        max_length = contract.limit("group" if name == "group" else "project")
        # Reject an empty filter, so that an unset shell variable cannot widen a query. An empty project is valid:
        # it selects untagged work.
        if value == "" and name != "project":
            raise InvalidArgument(f"{name} must not be empty; omit it to match everything")
        if not is_unicode(value) or len(value) > max_length:
            raise InvalidArgument(f"{name} must be a string of at most {max_length} characters")
    return given | {name: encode_id(given[name]) for name in ("lane_id", "batch_id", "quorum_id") if name in given}


def check_choice(name: str, value: str | None, choices: Sequence[str]) -> None:
    """Raise `InvalidArgument` unless a filter is None or one of the choices."""
    if value is not None and value not in choices:
        raise InvalidArgument(f"{name} must be {', '.join(choices[:-1])} or {choices[-1]}")
