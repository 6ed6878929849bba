"""`shampoo settings`, which shows and changes quotas and retention limits."""

from dataclasses import asdict
from typing import Any

import click
from rich.text import Text

from shampoo_queue.cli import render
from shampoo_queue.cli.invocation import Command, FilterOption
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.shared_options import connect, parse_int, parse_whole_seconds
from shampoo_queue.operations.manage.settings import SettingValue, get_setting

UNLIMITED = "none"


@click.command(cls=Command)
@click.option(
    "--project", cls=FilterOption, metavar="PROJECT", help="Use this project's settings ('' for untagged work)."
)
@click.argument("assignments", nargs=-1, metavar="[NAME=VALUE]...")
def settings(project: str | None, assignments: tuple[str, ...]) -> None:
    """Show or change quotas and retention limits.

    VALUE is an integer, a duration for a setting in seconds, 'none' for no limit, or empty to restore the default.
    Nothing changes unless every assignment is valid. Quotas apply from the next call, and retention limits gradually,
    or at once with 'shampoo prune'.

    The default counts and sizes of retention shrink in proportion if Redis has a maxmemory under 1 GiB. With any
    maxmemory, the default keep_jobs and keep_failed are minimums: up to 100,000 completed jobs stay while Redis is at
    most 50% full, and as many failed ones up to 60%.
    """
    changes = _parse_assignments(assignments, for_project=project is not None)
    queue = connect()
    changed = False
    for name, text in changes.items():
        if text:
            changed |= queue.ops.change_setting(name, _parse_limit(name, text), project)
        else:
            changed |= queue.ops.reset_setting(name, project)
    found = queue.ops.settings(project).values()
    entries = [{key: UNLIMITED if field is None else field for key, field in asdict(value).items()} for value in found]
    table = render.table([_setting_row(value) for value in found], numeric={"value"}, flexible={"description"})
    emit({"settings": entries, "count": len(entries)}, [table], committed=changed)


def _setting_row(setting: SettingValue) -> dict[str, object]:
    limit = Text(_format_limit(setting.value))
    description = setting.description
    if setting.is_set:
        limit.style = "yellow"
        description += f" (default: {_format_limit(setting.default)})"
    return {"setting": setting.name, "value": limit, "unit": setting.unit, "description": description}


def _parse_assignments(assignments: tuple[str, ...], *, for_project: bool) -> dict[str, str]:
    changes: dict[str, str] = {}
    for assignment in assignments:
        name, equals, text = map(str.strip, assignment.partition("="))
        name = name.lower()
        if not equals:
            raise click.UsageError("Expected NAME=VALUE. Run 'shampoo settings' to list the names.")
        if name in changes:
            raise click.UsageError(f"{name} is assigned twice.")
        setting = get_setting(name, for_project=for_project)
        if text:
            setting.encode(_parse_limit(name, text))  # raises if the value is invalid
        changes[name] = text
    return changes


def _parse_limit(name: str, text: str) -> Any:
    if text.lower() == UNLIMITED:
        return None
    return parse_whole_seconds(text) if name.endswith("_seconds") else parse_int(text)


def _format_limit(limit: int | None) -> str:
    return UNLIMITED if limit is None else f"{limit:,}"
