"""The command `acl`, which writes ACL files without connecting to Redis."""

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from shampoo_queue.admin.acl.users import REDIS_FILE, SENTINEL_FILE, Installation
from shampoo_queue.cli import files, render, streams
from shampoo_queue.cli.invocation import Group, current
from shampoo_queue.cli.output import emit
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.storage import keys
from shampoo_queue.util.reading import read_file

_GITIGNORE = "*.acl\n*.password\n*.secret.conf\n"
_FOLDER = click.Argument(["folder"], metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
_OPTIONS = [
    click.Option(["--shared"], is_flag=True, help="Use one set of users, shared-ROLE, for all these profiles."),
    click.Option(["--replicas"], is_flag=True, help="Add the user and settings for replicas, as in a cluster."),
    click.Option(["--sentinel"], is_flag=True, help="Add the users and settings for sentinels and replicas."),
]


@click.group(cls=Group)
def acl() -> None:
    """Write the files that define Redis users and their rights.

    These commands never connect to Redis, and never change or print a password.
    """


@acl.command("create", params=[_FOLDER, *_OPTIONS], several_profiles=True)
def acl_create(folder: Path, shared: bool, replicas: bool, sentinel: bool) -> None:
    """Create DIR/users.acl, with four users for each --profile, and a file with each password.

    Choose a folder outside your repositories and Docker build contexts. If Redis already has an ACL file, use 'add' or
    'update' instead, because a new file has none of the old passwords.

    \b
    Examples, for a single server and for Sentinel:
      shampoo acl create ~/shampoo-acl --profile default
      shampoo acl create ~/shampoo-acl --profile default --sentinel
    """
    _require_profile_if_shared(shared)
    profiles = current().profiles or [current().environment.profile]
    _check_profiles(profiles)
    installation = Installation({})
    installation.add(profiles, shared=shared, replicas=replicas, sentinel=sentinel)
    with files.file_errors(str(folder)):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with files.lock_folder(folder):
            existing = _find_acl_files(folder)
            if existing:
                raise ConfigurationError(f"{folder} has {existing[0]}: use 'shampoo acl add' or 'shampoo acl update'")
            written = _write(folder, installation, existing)
    _print_result(installation, written)


@acl.command("add", params=[_FOLDER, *_OPTIONS], several_profiles=True)
def acl_add(folder: Path, shared: bool, replicas: bool, sentinel: bool) -> None:
    """Add the users for each --profile, or for replicas or sentinels, to DIR/users.acl.

    DIR needs a fresh copy of the installed users.acl and, under Sentinel, of sentinel-users.acl.

    \b
    Examples, for a new profile and for a worker with two profiles:
      shampoo acl add ~/shampoo-acl --profile billing
      shampoo acl add ~/shampoo-acl --shared --profile eu-1 --profile eu-2
    """
    _require_profile_if_shared(shared)
    profiles = current().profiles
    _check_profiles(profiles)
    if not (profiles or replicas or sentinel):
        raise click.UsageError("say what to add: --profile, --replicas or --sentinel")
    with _edit(folder) as installation:
        installation.add(profiles, shared=shared, replicas=replicas, sentinel=sentinel)


# Accept several profiles here, so that a repeated --profile gets the same error as a single one.
@acl.command("update", params=[_FOLDER], several_profiles=True)
def acl_update(folder: Path) -> None:
    """Give the four roles' users in DIR/users.acl the rights that this version needs.

    DIR needs a fresh copy of the installed users.acl. Your own edits to these rights are undone, except +config|get.
    """
    if current().profiles:
        raise click.UsageError("update covers every profile: omit --profile, or use 'shampoo acl add' for a new one")
    with _edit(folder) as installation:
        installation.update()


def _require_profile_if_shared(shared: bool) -> None:
    if shared and not current().profiles:
        raise click.UsageError("--shared needs --profile")


def _check_profiles(profiles: list[str]) -> None:
    """Reject invalid names. They become part of key patterns, where a `*` would match other profiles."""
    for profile in profiles:
        if not keys.PROFILE.fullmatch(profile):
            raise ConfigurationError(f"profile {safe_name(profile)} must match {keys.PROFILE.pattern}")


@contextmanager
def _edit(folder: Path) -> Iterator[Installation]:
    """Yield the users in a folder's ACL files. Then write and report what has changed."""
    with files.file_errors(str(folder)):
        if not (folder / REDIS_FILE).exists():
            raise ConfigurationError(f"{folder / REDIS_FILE} does not exist: copy the installed file there")
        with files.lock_folder(folder):
            existing = _find_acl_files(folder)
            installation = Installation({name: _read(folder / name) for name in existing})
            yield installation
            written = _write(folder, installation, existing)
    for name, lost in installation.redis.updated.items():
        if lost:
            streams.log(f"warning: removed from the rule of {name}: {' '.join(lost)}")
    for warning in installation.warnings:
        streams.log(f"warning: {warning}")
    if written:
        streams.log(
            "note: install the changed ACL files on every server, and run ACL LOAD there. "
            "That undoes any ACL SETUSER that is not in the files, so finish a password rotation first"
        )
    _print_result(installation, written)


def _find_acl_files(folder: Path) -> list[str]:
    return [name for name in (REDIS_FILE, SENTINEL_FILE) if os.path.lexists(folder / name)]


def _read(path: Path) -> str:
    """Read an ACL file without losing a byte, because a password need not be valid UTF-8."""
    return read_file(path, "file", allow_pipe=False, errors="surrogateescape")


def _write(folder: Path, installation: Installation, existing: Collection[str]) -> list[str]:
    """Write the new passwords and the changed ACL files, and return the names of the files."""
    taken = [name for name in installation.secret_files if os.path.lexists(folder / name)]
    if taken:
        raise ConfigurationError(
            f"new passwords would overwrite {', '.join(taken)}: "
            "use a new folder, with fresh copies of any installed ACL files"
        )
    # Write users.acl last, so that an interrupted command cannot leave a user whose password is lost.
    texts = {}
    if installation.secret_files and not os.path.lexists(folder / ".gitignore"):
        texts[".gitignore"] = _GITIGNORE
    texts.update(installation.secret_files)
    for file in (installation.sentinel, installation.redis):
        if file.added or file.updated:
            texts[file.name] = file.text
    files.write_together(folder, texts, existing=existing)
    return sorted(texts)


def _print_result(installation: Installation, written: list[str]) -> None:
    result = {"added": installation.redis.added, "updated": list(installation.redis.updated), "written": written}
    changes = {label: names for label, names in result.items() if names}
    view = render.fields(changes) if changes else render.cell("nothing to change")
    emit(result, [view], committed=True)
