"""``shampoo settings``: what is taken in and how long it is kept, for the profile or for one project."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.settings import Command, current, whole
from shampoo_queue.cli.terminal import for_people, printed
from shampoo_queue.client import Ops
from shampoo_queue.operations.settings import NONE, get_setting
from shampoo_queue.operations.settings import SettingValue as Value


@click.command(cls=Command)
@click.option("--project", metavar="PROJECT", help="The settings of one project; '' for untagged work.")
@click.argument("changes", nargs=-1, metavar="[NAME=VALUE]...")
def settings(project: str | None, changes: tuple[str, ...]) -> None:
    """Show the settings, or change some of them.

    VALUE is a whole number, 'none' for no bound, or nothing for the default. All changes are checked before the first
    is made. A change holds from the next call on and is an event; what is kept less long goes with the next 'shampoo
    prune'.
    """
    wanted = _read(changes, project is not None)
    with current().open() as queue:
        changed = [_change(queue.ops, project, name, value) for name, value in wanted.items()]
        found = queue.ops.settings() if project is None else queue.ops.project_settings(project)
    if for_people():
        streams.text(_table(found), moved=any(changed))
    else:
        shown = [_shown(value) for value in found.values()]
        streams.document({"settings": shown, "count": len(found)}, moved=any(changed))


def _read(changes: tuple[str, ...], of_project: bool) -> Mapping[str, str]:
    """Read and check all changes; give the text of each value by name."""
    wanted: dict[str, str] = {}
    for change in changes:
        name, equals, value = change.partition("=")
        if not equals:
            raise click.UsageError("a change is written NAME=VALUE; see 'shampoo settings' for the names")
        if name in wanted:
            raise click.UsageError(f"{streams.visible(name)} is given twice")
        setting = get_setting(name, for_project=of_project)
        if value:
            setting.encode(_value(value))
        wanted[name] = value
    return wanted


def _value(text: str) -> Any:
    return None if text == NONE else whole(text)


def _change(ops: Ops, project: str | None, name: str, value: str) -> bool:
    if project is None:
        return ops.change_setting(name, _value(value)) if value else ops.reset_setting(name)
    if value:
        return ops.change_project_setting(project, name, _value(value))
    return ops.reset_project_setting(project, name)


def _shown(value: Value) -> dict[str, Any]:
    facts = asdict(value)
    return {name: NONE if name in ("value", "default") and fact is None else fact for name, fact in facts.items()}


def _table(found: Mapping[str, Value]) -> str:
    """Lay the settings out, those that an operator set in colour."""
    from rich.text import Text

    from shampoo_queue.cli.fitting import Column, fitted

    columns = (
        *(Column("setting"), Column("value", right=True), Column("unit", leaves=1)),
        *(Column("default", right=True), Column("meaning", least=16, leaves=2)),
    )
    rows = [
        (
            Text(value.name, style="bold" if value.is_set else ""),
            Text(_count(value.value), style="yellow" if value.is_set else ""),
            *(value.unit, "" if not value.is_set else _count(value.default), value.description),
        )
        for value in found.values()
    ]
    return printed(fitted(columns, rows))


def _count(value: int | None) -> str:
    return NONE if value is None else f"{value:,}"
