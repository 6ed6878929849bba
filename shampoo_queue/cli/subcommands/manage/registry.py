"""Commands that manage principals, quorums, tasks and access tokens."""

from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any

import click

from shampoo_queue.cli import streams, values
from shampoo_queue.cli.invocation import Command, Group, current
from shampoo_queue.cli.output import emit, emit_list
from shampoo_queue.cli.shared_options import caller_options, connect
from shampoo_queue.client import Registry, Shampoo
from shampoo_queue.client.environment import DEFAULT_NAME
from shampoo_queue.contract.errors import CallError, Unauthenticated, UnknownPrincipal
from shampoo_queue.contract.tokens import SCOPES, TokenScope
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.operations.manage.registry_records import IssuedToken
from shampoo_queue.storage.protocol import Operation

# The ID of a token has capitals of its own, and that of a task is a name that the user chose.
_ID_TYPES = {"quorum_id": values.pasted_id, "token_id": str.strip}


def _add_change(group: click.Group, usage: str, method: Callable[..., Operation[bool]], summary: str) -> None:
    """Add a command that runs a registry operation with the arguments in `usage`, and prints its result."""
    name, *arguments = usage.lower().split()

    @group.command(name, params=[click.Argument([each], type=_ID_TYPES.get(each)) for each in arguments], help=summary)
    def change(**given: str) -> None:
        queue = connect()
        reply = {arguments[0]: given[arguments[0]]}
        registry = RegistryOperations(queue.operator, queue.profile, lambda warning: reply.update(warning=warning))
        changed = queue.execute(method(registry, *(given[argument] for argument in arguments)))
        _emit_change(changed, **reply)


def _add_list(group: click.Group, method: Callable[[Registry], Sequence[Any]], summary: str) -> None:
    """Add a command that lists the entries that a `Registry` method returns."""

    @group.command("list", help=summary)
    def list_entries() -> None:
        emit_list(f"{group.name}s", [asdict(entry) for entry in method(connect().registry)])


def _warn_of_commas(*projects: str) -> None:
    for project in projects:
        if "," in project:
            streams.log(f"warning: {project!r} is one project with a comma in its name; grant each project separately")


def _grant(registry: RegistryOperations, principal: str, project: str) -> Operation[bool]:
    _warn_of_commas(project)
    return registry.grant(principal, project)


def _emit_change(changed: bool, **identity: str) -> None:
    emit({**identity, "changed": changed}, committed=True)


@click.command(cls=Command, params=caller_options()[:1])
@click.option("--project", metavar="NAME", help="Project to grant. Default: SHAMPOO_PROJECT, or else 'default'.")
@click.option("--worker-only", is_flag=True, help="Do not add the conductor role, which creates jobs and merges lanes.")
@click.option("--issue-token", is_flag=True, help="Print a new token for the principal, as 'token issue' does.")
def init(project: str | None, worker_only: bool, issue_token: bool) -> None:
    """Set up a principal that can create and run a project's jobs.

    Applications and workers with the same environment then need no further configuration. It is safe to repeat, and
    only ever adds rights. With --issue-token, each run issues another token.

    A profile without any principal does not need it: the first call sets up the principal 'default'.
    """
    current().project = project
    queue = connect()
    _warn_of_commas(queue.project)
    existing = next((each for each in queue.registry.principals() if each.name == queue.principal), None)
    if existing and not existing.live:
        raise Unauthenticated("the principal is disabled; see 'shampoo principal enable --help'")
    changed = queue.registry.ensure_principal(queue.principal, conductor=not worker_only, grants=[queue.project])
    is_conductor = not worker_only or (existing and existing.conductor)
    role = "conductor" if is_conductor else "worker"
    if queue.project == "*" and is_conductor:
        grant = queue.default_principal.format_command(["principal", "grant"], [queue.principal, "PROJECT"])
        streams.log(
            "warning: '*' lets the principal run and read the jobs of every project, but not create, cancel or retry "
            f"them. That needs a grant for each project: {grant}"
        )
    if issue_token:
        _print_token(queue, queue.registry.issue_token(queue.principal), role=role)
        return
    _emit_change(
        changed, url=queue.url, profile=queue.profile, principal=queue.principal, project=queue.project, role=role
    )


@click.group(cls=Group)
def principal() -> None:
    """Manage principals, the identities that call the tools.

    A grant is a project name, '' for untagged work, or '*' for all projects. Changes apply from the next call.
    """


@principal.command("add")
@click.argument("principal")
@click.option("--conductor", is_flag=True, help="Assign the conductor role.")
@click.option("--grant", "grants", multiple=True, metavar="PROJECT", help="Grant access to a project. Repeatable.")
def principal_add(principal: str, conductor: bool, grants: tuple[str, ...]) -> None:
    """Register a principal."""
    _warn_of_commas(*grants)
    _emit_change(connect().registry.add_principal(principal, conductor=conductor, grants=grants), principal=principal)


@principal.command("conductor")
@click.argument("principal")
@click.argument("role", type=values.choice(["on", "off"]))
def principal_conductor(principal: str, role: str) -> None:
    """Assign or remove the conductor role."""
    _emit_change(connect().registry.set_conductor(principal, role == "on"), principal=principal)


_add_change(principal, "grant PRINCIPAL PROJECT", _grant, "Grant access to a project.")
_add_change(principal, "revoke PRINCIPAL PROJECT", RegistryOperations.revoke, "Revoke access to a project.")
_add_change(
    principal, "disable PRINCIPAL", RegistryOperations.disable_principal, "Reject all further calls from a principal."
)
_add_change(principal, "enable PRINCIPAL", RegistryOperations.enable_principal, "Re-enable a disabled principal.")
_add_list(principal, Registry.principals, "List principals, oldest first.")


@click.group(cls=Group)
def quorum() -> None:
    """Manage quorums, the groups that lanes belong to."""


@quorum.command("open")
@click.argument("project")
@click.option(
    "--participant", "participants", multiple=True, metavar="PRINCIPAL", help="Add a participant. Repeatable."
)
def quorum_open(project: str, participants: tuple[str, ...]) -> None:
    """Open a quorum for PROJECT ('' for untagged work) and print its id."""
    quorum_id = connect().registry.quorum_open(project, participants)
    emit({"quorum_id": quorum_id, "project": project, "open": True}, committed=True)


_add_change(quorum, "close QUORUM_ID", RegistryOperations.quorum_close, "Close a quorum to new lanes.")
_add_change(quorum, "add QUORUM_ID PRINCIPAL", RegistryOperations.quorum_set_participant, "Add a participant.")
_remove_participant = partial(RegistryOperations.quorum_set_participant, participant=False)
_add_change(quorum, "remove QUORUM_ID PRINCIPAL", _remove_participant, "Remove a participant.")
_add_list(quorum, Registry.quorums, "List quorums, oldest first.")


@click.group(cls=Group)
def task() -> None:
    """Manage the tasks that lanes can refer to."""


@task.command("add")
@click.argument("task_id", required=False)
def task_add(task_id: str | None) -> None:
    """Register a task and print its id (by default a new UUID)."""
    emit({"task_id": connect().registry.add_task(task_id), "live": True}, committed=True)


_add_change(task, "close TASK_ID", RegistryOperations.close_task, "Close a task to new lanes.")
_add_list(task, Registry.tasks, "List tasks, oldest first.")

_duration_option = partial(click.option, type=values.whole_seconds, metavar="DURATION", show_default=True)


@click.group(cls=Group)
def token() -> None:
    """Manage access tokens for HTTP and MCP.

    Only a digest is stored, so a token is shown just once. Roles and grants come from the token's principal.
    """


@token.command("issue")
@click.argument("principal", metavar="PRINCIPAL")
@click.option(
    "--scope",
    type=values.choice(SCOPES),
    default="tools",
    show_default=True,
    help="What the token allows; see above.",
)
@_duration_option("--expires", help="Token lifetime, such as 90d. Default: no expiry.")
def token_issue(principal: str, scope: TokenScope, expires: int | None) -> None:
    """Issue a token for a principal.

    Prints the token to stdout and its details to stderr, or both as one object with --json.

    \b
    A token has one of these scopes:
      tools       call every tool that the principal may call
      tools:read  call only the tools that read, also payloads and results
      ops:read    view the dashboard
      ops:write   view the dashboard and use its actions
      metrics     scrape /metrics

    \b
    Examples, for principals that 'shampoo principal add' has registered:
      shampoo token issue worker-1 --expires 90d
      shampoo token issue ada --scope ops:write
    """
    queue = connect()
    issue = partial(queue.registry.issue_token, principal, scope=scope, expires_seconds=expires)
    try:
        issued = issue()
    except UnknownPrincipal:
        if principal != DEFAULT_NAME:
            raise
        queue.execute(queue.default_principal.set_up())
        if DEFAULT_NAME not in (each.name for each in queue.registry.principals()):
            raise
        issued = issue()
    _print_token(queue, issued)


@token.command("rotate")
@click.argument("token_id", type=_ID_TYPES["token_id"])
@_duration_option("--overlap", default="24h", help="How long the old token stays valid.")
@_duration_option("--expires", help="Lifetime of the new token. Default: that of the old one.")
def token_rotate(token_id: str, overlap: int, expires: int | None) -> None:
    """Replace a valid token with a new one."""
    queue = connect()
    issued = queue.registry.rotate_token(token_id, overlap_seconds=overlap, expires_seconds=expires)
    _print_token(queue, issued, error_suffix=f"; {token_id} still expires after the overlap")


_add_change(token, "revoke TOKEN_ID", RegistryOperations.revoke_token, "Revoke a token immediately.")
_add_list(token, Registry.tokens, "List issued tokens, without their secrets.")


def _print_token(queue: Shampoo, issued: IssuedToken, error_suffix: str = "", **more_details: str) -> None:
    """Print a new token, and revoke it if stdout fails.

    This does not use `emit`, which would print the result, and thus the secret, to stderr in that case.
    """
    details = asdict(issued) | more_details
    try:
        if current().json:
            streams.write_json(details)
        else:
            streams.write_text(details.pop("token") + "\n")
            streams.log(*(f"{name}: {value or 'never'}" for name, value in details.items()))
    except streams.OutputClosed, streams.OutputError:
        try:
            queue.registry.revoke_token(issued.token_id)
            outcome = "has been revoked"
        except CallError:
            outcome = "must be revoked"
        raise streams.OutputError(f"token {issued.token_id} was not shown and {outcome}{error_suffix}") from None
