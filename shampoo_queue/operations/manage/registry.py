"""Manage the records that the tools authorize against: principals, tokens, quorums and tasks.

Each change is atomic and recorded in the history. A call that changes nothing succeeds and records no event.
"""

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import batched
from typing import Any

from shampoo_queue.contract import limit, tokens
from shampoo_queue.contract.errors import CallError, InvalidArgument, PrincipalExists, UnknownToken
from shampoo_queue.contract.text import INVALID_ID, encode_id
from shampoo_queue.contract.tokens import TokenScope
from shampoo_queue.contract.validation import advise_on_decimal_point
from shampoo_queue.operations.calls.arguments import check_integer, check_name, is_integer, new_id
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.calls.global_keys import write_global_key
from shampoo_queue.operations.calls.request_ids import is_final
from shampoo_queue.operations.manage.controls import ProfileOperations
from shampoo_queue.operations.manage.registry_records import IssuedToken, Principal, Quorum, Task, Token, decode_record
from shampoo_queue.operations.queries.paging import encode_cursor
from shampoo_queue.operations.queries.scope import run_query
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash, decode_text, decode_timestamp
from shampoo_queue.storage.protocol import Command, Operation

log = logging.getLogger("shampoo_queue")

_PAGE_SIZE = 100
_CHUNK_SIZE = limit("listed_projects")
_REVOKE_ON_COPY = "The profile is paused. If you are moving it, revoke this access on the copy too."


class RegistryOperations(ProfileOperations):
    """The operations behind `Shampoo.registry`. ``warn`` is called when access is revoked on a paused profile."""

    def __init__(self, operator: Operator, profile: str, warn: Callable[[str], None] = log.warning) -> None:
        super().__init__(operator, profile)
        self._warn = warn

    def add_principal(self, principal: str, *, conductor: bool = False, grants: Iterable[str] = ()) -> Operation[bool]:
        """Register a principal and return whether it is new.

        Args:
            principal: The principal's name, up to 128 characters.
            conductor: Whether it may create jobs and manage lanes.
            grants: Up to 100,000 projects. `""` covers untagged work and `"*"` covers every project. They are added
                1,000 at a time. If that is interrupted, repeat the call.

        Raises:
            PrincipalExists: The principal exists with a different role or different grants.
        """
        role = _encode_conductor(conductor)
        projects = _check_names("grant", grants, limit("grants"), empty=True)
        first, rest = projects[:_CHUNK_SIZE], projects[_CHUNK_SIZE:]
        try:
            is_new = yield from self._change("principal_add", check_name("principal", principal), role, *first)
        except PrincipalExists:
            if not rest:
                raise
            existing = decode_record(Principal, principal, (yield from self._read_hash("principal", principal)))
            is_begun = existing.grants == tuple(projects[: max(len(existing.grants), _CHUNK_SIZE)])
            if not (is_begun and existing.live and existing.conductor == conductor):
                raise
            is_new = False
        yield from self._grant_all(principal, rest)
        return is_new

    def add_first_principal(self, principal: str, grants: list[str]) -> Operation[bool]:
        """Register a conductor if the profile has no principal at all, and return whether it had none."""
        projects = _check_names("grant", grants, _CHUNK_SIZE, empty=True)
        return self._change("principal_add_first", check_name("principal", principal), *projects)

    def ensure_principal(self, principal: str, *, conductor: bool, grants: list[str]) -> Operation[bool]:
        """Register a principal, or add the role and grants that it lacks. Return whether anything changed.

        Concurrent calls are safe. No right is removed, and a disabled principal stays disabled.
        """
        with suppress(PrincipalExists):
            return (yield from self.add_principal(principal, conductor=conductor, grants=grants))
        # Add the grants first, so that the principal does not become a conductor if a grant is rejected.
        changed = yield from self._grant_all(principal, sorted(set(grants)))
        if conductor:
            changed |= yield from self.set_conductor(principal)
        return changed

    def grant(self, principal: str, project: str) -> Operation[bool]:
        """Grant a project (`""` for untagged work, `"*"` for all) and return whether the grant is new.

        Raises:
            UnknownPrincipal: The principal does not exist.
            LimitReached: The principal already has 100,000 grants.
        """
        check_name("project", project, empty=True)
        return self._change("grant_add", check_name("principal", principal), project)

    def _grant_all(self, principal: str, projects: list[str]) -> Operation[bool]:
        changed = False
        for chunk in batched(projects, _CHUNK_SIZE, strict=False):
            changed |= yield from self._change("grant_add", principal, *chunk)
        return changed

    def revoke(self, principal: str, project: str) -> Operation[bool]:
        """Remove a grant and return whether the principal had it."""
        check_name("project", project, empty=True)
        return self._change("grant_remove", check_name("principal", principal), project)

    def set_conductor(self, principal: str, conductor: bool = True) -> Operation[bool]:
        """Add or remove the conductor role and return whether it changed."""
        check_name("principal", principal)
        return self._change("registry_set", "principal", principal, "conductor", _encode_conductor(conductor))

    def disable_principal(self, principal: str) -> Operation[bool]:
        """Reject all of a principal's calls as unauthenticated. Return whether it was enabled."""
        return self._change("registry_set", "principal", check_name("principal", principal), "state", "disabled")

    def enable_principal(self, principal: str) -> Operation[bool]:
        """Accept a principal's calls again. Return whether it was disabled."""
        return self._change("registry_set", "principal", check_name("principal", principal), "state", "live")

    def principals(self) -> Operation[list[Principal]]:
        """Return all principals, oldest first."""
        return self._read_all(Principal)

    def quorum_open(self, project: str, participants: Iterable[str] = ()) -> Operation[str]:
        """Open a quorum and return its ID.

        Args:
            project: The project of its lanes, or `""` for untagged work.
            participants: Up to 1,000 principals.

        Raises:
            UnknownPrincipal: A participant does not exist.
        """
        if check_name("project", project, empty=True) == "*":
            raise InvalidArgument("project must not be '*'")
        principals = _check_names("participant", participants, limit("participants"))
        quorum_id = new_id()
        yield from self._operator.run_script("quorum_open", "operator", quorum_id, project, *principals)
        return quorum_id

    def quorum_close(self, quorum_id: str) -> Operation[bool]:
        """Close a quorum to new lanes and return whether it was open."""
        return self._change("quorum_change", "operator", encode_id(quorum_id), "close")

    def quorum_set_participant(self, quorum_id: str, principal: str, *, participant: bool = True) -> Operation[bool]:
        """Add a principal to a quorum, or remove it. Return whether that changed the quorum."""
        check_name("principal", principal)
        change = "add" if participant else "remove"
        return self._change("quorum_change", "operator", encode_id(quorum_id), change, principal)

    def quorums(self) -> Operation[list[Quorum]]:
        """Return all quorums, oldest first."""
        return self._read_all(Quorum)

    def add_task(self, task_id: str | None = None) -> Operation[str]:
        """Register a task and return its ID, which defaults to a new UUID.

        Raises:
            UnknownTask: A task with this ID was closed.
        """
        if task_id is None:
            task_id = new_id()
        yield from self._change("task_add", check_name("task_id", task_id))
        return task_id

    def close_task(self, task_id: str) -> Operation[bool]:
        """Close a task to new lanes and return whether it was open."""
        return self._change("registry_set", "task", check_name("task_id", task_id), "state", "closed")

    def tasks(self) -> Operation[list[Task]]:
        """Return all tasks, oldest first."""
        return self._read_all(Task)

    def issue_token(
        self, principal: str, *, scope: TokenScope = "tools", expires_seconds: int | None = None
    ) -> Operation[IssuedToken]:
        """Issue an access token. Only its hash is stored, so the token cannot be shown again.

        Args:
            principal: The principal whose role and grants the token has.
            scope: `tools`, `tools:read`, `ops:read`, `ops:write` or `metrics`.
            expires_seconds: The token's lifetime, up to ten years. By default it never expires.

        Raises:
            UnknownPrincipal: The principal does not exist.
        """
        if scope not in tokens.SCOPES:
            raise InvalidArgument(f"scope must be one of {', '.join(tokens.SCOPES)}")
        return self._issue(check_name("principal", principal), scope, _encode_ttl(expires_seconds))

    def rotate_token(
        self, token_id: str, *, overlap_seconds: int = 86_400, expires_seconds: int | None = None
    ) -> Operation[IssuedToken]:
        """Replace a token with a new one for the same principal and scope.

        Args:
            token_id: The token to replace.
            overlap_seconds: How long the old token stays valid, unless it expires sooner.
            expires_seconds: The new token's lifetime. Defaults to that of the old one.

        Raises:
            UnknownToken: The token does not exist.
            TokenNotLive: The token is revoked or expired.
        """
        if not is_integer(overlap_seconds) or overlap_seconds < 0:
            advice = advise_on_decimal_point(overlap_seconds)
            raise InvalidArgument(f"overlap_seconds must be a whole number, 0 or more{advice}")
        overlap_ms = min(overlap_seconds, limit("token_ttl")) * 1000
        ttl_ms = _encode_ttl(expires_seconds)
        key = keys.build_key(self._profile, "token", _encode_token_id(token_id))
        principal, scope = yield Command(("HMGET", key, "client_id", "scope"))
        if principal is None or scope is None:
            raise UnknownToken
        return (yield from self._issue(decode_text(principal), decode_text(scope), ttl_ms, token_id, overlap_ms))

    def revoke_token(self, token_id: str) -> Operation[bool]:
        """Revoke a token immediately. Return false if it was already revoked.

        Raises:
            UnknownToken: The token does not exist.
        """
        return self._change("token_revoke", _encode_token_id(token_id))

    def tokens(self) -> Operation[list[Token]]:
        """Return all tokens, including revoked and expired ones, oldest first."""
        return self._read_all(Token)

    def read_page[T](self, record_type: type[T], cursor: str = "") -> Operation[tuple[list[T], str]]:
        """Return up to 100 records of one type, and the next page's cursor, which is empty at the end."""
        rows, cursor = yield from self._read_rows(record_type.__name__.lower(), cursor)
        return [decode_record(record_type, name, fields) for name, fields in rows], cursor

    def read_brief_principals(self, cursor: str = "") -> Operation[tuple[list[tuple[Principal, int]], str]]:
        """Like `read_page`, but of over 1,000 grants list only `*`. Each principal comes with how many are left out."""
        rows, cursor = yield from self._read_rows("principal", cursor, "brief")
        return [(decode_record(Principal, name, each), int(each.get("unlisted", 0))) for name, each in rows], cursor

    def _read_rows(
        self, family: str, cursor: str, *options: str
    ) -> Operation[tuple[list[tuple[str, dict[str, str]]], str]]:
        start = encode_cursor(cursor) or "0"
        rows = yield from run_query(self._operator, "registry_list", family, start, str(_PAGE_SIZE), *options)
        next_cursor = decode_text(rows[-1][0]) if len(rows) == _PAGE_SIZE else ""
        return [(decode_text(name), decode_hash(fields)) for _, name, fields in rows], next_cursor

    def _change(self, script: str, *arguments: str) -> Operation[bool]:
        """Run a script and return whether it changed anything."""
        _effect, changed, *is_paused = yield from self._operator.run_script(script, *arguments)
        if any(is_paused):  # only the scripts that revoke access report it
            self._warn(_REVOKE_ON_COPY)
        return bool(changed)

    def _issue(
        self, principal: str, scope: str, ttl_ms: str, replaces: str = "", overlap_ms: int = 0
    ) -> Operation[IssuedToken]:
        token = tokens.mint()
        credential = tokens.read(token)
        assert credential is not None
        # Write the global lookup key separately, because it is in another hash slot than the script's keys. Writing it
        # first is safe: the key grants nothing until the script has created the token's record.
        lookup_key = keys.build_key(keys.GLOBAL_PROFILE, "token", credential.token_id)
        yield from write_global_key("SET", lookup_key, f"{scope} {self._profile} {principal}")
        yield from write_global_key("SADD", keys.build_key(keys.GLOBAL_PROFILE, "profiles"), self._profile)
        arguments = (credential.token_id, principal, scope, credential.digest, ttl_ms, replaces, str(overlap_ms))
        try:
            _effect, expires_at_ms = yield from self._operator.run_script("token_issue", *arguments)
        except CallError as error:
            if is_final(error):
                yield Command(("DEL", lookup_key), outside=True)
            raise
        return IssuedToken(token, credential.token_id, principal, scope, decode_timestamp(expires_at_ms))

    def _read_all[T](self, record_type: type[T]) -> Operation[list[T]]:
        records, cursor = yield from self.read_page(record_type)
        while cursor:
            page, cursor = yield from self.read_page(record_type, cursor)
            records += page
        return records


def _check_names(label: str, values: Iterable[str], maximum: int, empty: bool = False) -> list[str]:
    if isinstance(values, str):
        raise InvalidArgument(f"{label}s must be a list, not a string")
    names = sorted({check_name(label, value, empty) for value in values})
    if len(names) > maximum:
        raise InvalidArgument(f"at most {maximum:,} {label}s")
    return names


def _encode_conductor(conductor: Any) -> str:
    if not isinstance(conductor, bool):
        raise InvalidArgument("conductor must be true or false")
    return "1" if conductor else "0"


def _encode_token_id(token_id: Any) -> str:
    if isinstance(token_id, str) and tokens.TOKEN_ID.fullmatch(token_id):
        return token_id
    return INVALID_ID


def _encode_ttl(seconds: Any) -> str:
    """Validate a token's lifetime, and return it in milliseconds. None becomes an empty string."""
    if seconds is None:
        return ""
    return str(check_integer("expires_seconds", seconds, 1, limit("token_ttl")) * 1000)
