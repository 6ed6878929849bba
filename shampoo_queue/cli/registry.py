"""Commands that manage principals, quorums, tasks and access tokens."""

from __future__ import annotations

import re
from dataclasses import asdict

import click

from shampoo_queue import Shampoo
from shampoo_queue.cli import streams
from shampoo_queue.cli.options import Command, Group, caller_options, current
from shampoo_queue.cli.output import emit, emit_list
from shampoo_queue.contract.errors import CallError, InvalidArgument, Unauthenticated
from shampoo_queue.contract.tokens import SCOPES
from shampoo_queue.operations.registry import IssuedToken

UNIT_SECONDS = {"": 1, "s": 1, "m": 60, "h": 3_600, "d": 86_400}


def _emit_change(changed: bool, **identity: str) -> None:
    emit({**identity, "changed": changed}, committed=True)


@click.command(cls=Command, params=caller_options()[:1])
@click.option("--project", metavar="NAME", help="Project to grant. Default: SHAMPOO_PROJECT, or else 'default'.")
@click.option("--worker-only", is_flag=True, help="Do not add the right to create and cancel jobs.")
def init(project: str | None, worker_only: bool) -> None:
    """Set up a principal that can create and run a project's jobs.

    Applications and workers with the same environment then need no further configuration. It is safe to repeat, and
    only ever adds rights.
    """
    current().project = project
    with current().connect() as queue:
        changed = queue.registry.ensure_principal(queue.principal, conductor=not worker_only, grants=[queue.project])
        try:
            queue.client(queue.principal).grants()
        except Unauthenticated:
            raise Unauthenticated("the principal is disabled; see 'shampoo principal enable --help'") from None
        _emit_change(changed, url=queue.url, profile=queue.profile, client_id=queue.principal, project=queue.project)


@click.group(cls=Group)
def principal() -> None:
    """Manage principals, the identities that call the tools.

    A grant is a project name, '' for untagged work, or '*' for all projects. Changes apply from the next call.
    """


@principal.command("add")
@click.argument("client_id")
@click.option("--conductor", is_flag=True, help="Assign the conductor role.")
@click.option("--grant", "grants", multiple=True, metavar="PROJECT", help="Grant access to a project. Repeatable.")
def principal_add(client_id: str, conductor: bool, grants: tuple[str, ...]) -> None:
    """Register a principal."""
    with current().connect() as queue:
        _emit_change(queue.registry.add_principal(client_id, conductor=conductor, grants=grants), client_id=client_id)


@principal.command("grant")
@click.argument("client_id")
@click.argument("project")
def principal_grant(client_id: str, project: str) -> None:
    """Grant access to a project."""
    with current().connect() as queue:
        _emit_change(queue.registry.grant(client_id, project), client_id=client_id)


@principal.command("revoke")
@click.argument("client_id")
@click.argument("project")
def principal_revoke(client_id: str, project: str) -> None:
    """Revoke access to a project."""
    with current().connect() as queue:
        _emit_change(queue.registry.revoke(client_id, project), client_id=client_id)


@principal.command("conductor")
@click.argument("client_id")
@click.argument("role", type=click.Choice(["on", "off"]))
def principal_conductor(client_id: str, role: str) -> None:
    """Assign or remove the conductor role."""
    with current().connect() as queue:
        _emit_change(queue.registry.set_conductor(client_id, role == "on"), client_id=client_id)


@principal.command("disable")
@click.argument("client_id")
def principal_disable(client_id: str) -> None:
    """Reject all further calls from a principal."""
    with current().connect() as queue:
        _emit_change(queue.registry.disable_principal(client_id), client_id=client_id)


@principal.command("enable")
@click.argument("client_id")
def principal_enable(client_id: str) -> None:
    """Re-enable a disabled principal."""
    with current().connect() as queue:
        _emit_change(queue.registry.enable_principal(client_id), client_id=client_id)


@principal.command("list")
def principal_list() -> None:
    """List principals, oldest first."""
    with current().connect() as queue:
        emit_list("principals", [asdict(entry) for entry in queue.registry.principals()])


@click.group(cls=Group)
def quorum() -> None:
    """Manage quorums, the groups that lanes belong to."""


@quorum.command("open")
@click.argument("project")
@click.option("--participant", "participants", multiple=True, metavar="CLIENT", help="Add a participant. Repeatable.")
def quorum_open(project: str, participants: tuple[str, ...]) -> None:
    """Open a quorum for PROJECT ('' for untagged work) and print its id."""
    with current().connect() as queue:
        quorum_id = queue.registry.open_quorum(project, participants)
        emit({"quorum_id": quorum_id, "project": project, "open": True}, committed=True)


@quorum.command("close")
@click.argument("quorum_id")
def quorum_close(quorum_id: str) -> None:
    """Close a quorum to new lanes."""
    with current().connect() as queue:
        _emit_change(queue.registry.close_quorum(quorum_id), quorum_id=quorum_id)


@quorum.command("add")
@click.argument("quorum_id")
@click.argument("client_id")
def quorum_add(quorum_id: str, client_id: str) -> None:
    """Add a participant."""
    with current().connect() as queue:
        _emit_change(queue.registry.add_participant(quorum_id, client_id), quorum_id=quorum_id)


@quorum.command("remove")
@click.argument("quorum_id")
@click.argument("client_id")
def quorum_remove(quorum_id: str, client_id: str) -> None:
    """Remove a participant."""
    with current().connect() as queue:
        _emit_change(queue.registry.remove_participant(quorum_id, client_id), quorum_id=quorum_id)


@quorum.command("list")
def quorum_list() -> None:
    """List quorums, oldest first."""
    with current().connect() as queue:
        emit_list("quorums", [asdict(entry) for entry in queue.registry.quorums()])


@click.group(cls=Group)
def task() -> None:
    """Manage the tasks that lanes can refer to."""


@task.command("add")
@click.argument("task_id", required=False)
def task_add(task_id: str | None) -> None:
    """Register a task and print its id (by default a new UUID)."""
    with current().connect() as queue:
        emit({"task_id": queue.registry.add_task(task_id), "live": True}, committed=True)


@task.command("close")
@click.argument("task_id")
def task_close(task_id: str) -> None:
    """Close a task to new lanes."""
    with current().connect() as queue:
        _emit_change(queue.registry.close_task(task_id), task_id=task_id)


@task.command("list")
def task_list() -> None:
    """List tasks, oldest first."""
    with current().connect() as queue:
        emit_list("tasks", [asdict(entry) for entry in queue.registry.tasks()])


def _parse_duration(_context: click.Context, option: click.Parameter, text: str | None) -> int | None:
    """Convert a duration such as "90d" to seconds."""
    if text is None:
        return None
    match = re.fullmatch("([0-9]{1,12})([smhd]?)", text)
    if match is None:
        raise InvalidArgument(f"{option.opts[0]} must be a duration such as 90d, 12h, 30m or 45s")
    return int(match[1]) * UNIT_SECONDS[match[2]]


_expires_option = click.option(
    "--expires", metavar="DURATION", callback=_parse_duration, help="Token lifetime, such as 90d. Default: no expiry."
)


@click.group(cls=Group)
def token() -> None:
    """Manage access tokens for HTTP and MCP.

    Only a digest is stored, so a token is shown just once. Roles and grants come from the token's principal.
    """


@token.command("issue")
@click.argument("client_id", metavar="CLIENT")
@click.option("--scope", type=click.Choice(list(SCOPES)), default="tools", show_default=True, help="Access to allow.")
@_expires_option
def token_issue(client_id: str, scope: str, expires: int | None) -> None:
    """Issue a token for a principal.

    Prints the token to stdout and its details to stderr, or both as one object with --json.
    """
    with current().connect() as queue:
        _print_token(queue, queue.registry.issue_token(client_id, scope=scope, expires_seconds=expires))


@token.command("rotate")
@click.argument("token_id")
@click.option(
    "--overlap",
    metavar="DURATION",
    default="24h",
    show_default=True,
    callback=_parse_duration,
    help="How long the old token stays valid.",
)
@_expires_option
def token_rotate(token_id: str, overlap: int, expires: int | None) -> None:
    """Replace a valid token with a new one."""
    with current().connect() as queue:
        issued = queue.registry.rotate_token(token_id, overlap_seconds=overlap, expires_seconds=expires)
        _print_token(queue, issued, error_suffix=f"; {token_id} still expires after the overlap")


@token.command("revoke")
@click.argument("token_id")
def token_revoke(token_id: str) -> None:
    """Revoke a token immediately."""
    with current().connect() as queue:
        _emit_change(queue.registry.revoke_token(token_id), token_id=token_id)


@token.command("list")
def token_list() -> None:
    """List issued tokens, without their secrets."""
    with current().connect() as queue:
        emit_list("tokens", [asdict(entry) for entry in queue.registry.tokens()])


def _print_token(queue: Shampoo, issued: IssuedToken, error_suffix: str = "") -> None:
    """Print a new token. If stdout fails, revoke it: the usual fallback would leak the secret to stderr."""
    details = asdict(issued)
    try:
        if current().json:
            streams.write_json(details)
        else:
            streams.write_text(details.pop("token") + "\n")
            streams.log(*(f"{name}: {value or 'never'}" for name, value in details.items()))
    except (streams.OutputClosed, streams.OutputError):
        try:
            queue.registry.revoke_token(issued.token_id)
            outcome = "has been revoked"
        except CallError:
            outcome = "must be revoked"
        raise streams.OutputError(f"token {issued.token_id} was not shown and {outcome}{error_suffix}") from None
