"""`shampoo kind`, which limits the concurrency and the rate of a kind."""

import re
from contextlib import suppress
from typing import get_args

import click

from shampoo_queue import Shampoo
from shampoo_queue.cli import streams, values
from shampoo_queue.cli.invocation import Group
from shampoo_queue.cli.output import emit, emit_list
from shampoo_queue.cli.shared_options import connect
from shampoo_queue.cli.subcommands.manage.controls import warn_if_unknown
from shampoo_queue.contract.errors import CallError
from shampoo_queue.operations.manage.controls import MAX_CONCURRENCY, RateScope
from shampoo_queue.util.durations import parse_duration


@click.group(cls=Group)
def kind() -> None:
    """Manage concurrency and rate limits for job kinds."""


def _spell_rate(text: str) -> str:
    """Rewrite a rate's period, which may be any duration, with one unit. The library rejects other text."""
    count, _, period = (part.strip() for part in text.partition("/"))
    if re.fullmatch("[0-9]{0,4}[smhd]", period):
        return f"{count}/{period}"
    with suppress(ValueError):
        seconds = parse_duration(f"1{period}" if period.isalpha() else period)
        for unit in "dhms":
            units, rest = divmod(seconds, parse_duration(f"1{unit}"))
            if not rest:
                return f"{count}/{unit}" if units == 1 else f"{count}/{units:.0f}{unit}"
    return text


@kind.command("limit")
@click.argument("kind")
@click.argument("limit", type=click.IntRange(1, MAX_CONCURRENCY), required=False)
@click.option("--rate", type=_spell_rate, metavar="RATE", help="Most claims in any period, such as 100/m or 5/10s.")
@click.option(
    "--per",
    type=values.choice(get_args(RateScope)),
    help="Who gets the rate: the whole kind (the default), each group or each project.",
)
def kind_limit(kind: str, limit: int | None, rate: str | None, per: RateScope | None) -> None:
    """Allow at most LIMIT running jobs of KIND, or limit their rate.

    A kind can have a LIMIT, a rate for all its jobs, and a rate for each group or for each project. Setting one keeps
    the others. Running jobs are not affected.

    \b
    Examples, for 2 running jobs at most, 100 claims a minute, and 10 a minute for each customer:
      shampoo kind limit render 2
      shampoo kind limit email --rate 100/m
      shampoo kind limit email --rate 10/m --per group
    """
    given = {name: value for name, value in (("limit", limit), ("rate", rate), ("per", per)) if value is not None}
    if per and rate is None:
        raise click.UsageError("--per requires --rate. To limit the running jobs of a group, give them a group_limit.")
    if not given:
        raise click.UsageError("Specify LIMIT, --rate or both.")
    queue = connect()
    changed = rate is not None and queue.ops.rate_limit_kind(kind, rate, per=per or "kind")
    changed |= limit is not None and queue.ops.limit_kind(kind, limit)
    emit({"kind": kind, **given, "changed": changed}, committed=True)
    if rate is not None:
        _note_other_rate(queue, kind)
    warn_if_unknown(queue, "kind", kind)


def _note_other_rate(queue: Shampoo, kind: str) -> None:
    """Say so if a kind now has two rates, because the user may have meant to replace one with the other."""
    # Ignore a failed lookup. The command's change is already committed, so the command must not report an error.
    with suppress(CallError):
        rates = queue.ops.controls()["rate_limits"].get(kind, "")
        if "," in rates:
            streams.log(f"both rates apply: {rates}; remove one with 'shampoo kind unlimit KIND --per ...'")


@kind.command("unlimit")
@click.argument("kind")
@click.option("--concurrency", is_flag=True, help="Remove only the concurrency limit.")
@click.option("--rate", is_flag=True, help="Remove only the rate limits.")
@click.option(
    "--per", type=values.choice(get_args(RateScope)), help="Remove only the rate that was set with this --per."
)
def kind_unlimit(kind: str, concurrency: bool, rate: bool, per: RateScope | None) -> None:
    """Remove the limits on KIND."""
    both = not (concurrency or rate or per)
    queue = connect()
    changed = False
    for scope in get_args(RateScope):
        if scope == per or (not per and (both or rate)):
            changed |= queue.ops.rate_limit_kind(kind, None, per=scope)
    changed |= (both or concurrency) and queue.ops.limit_kind(kind, None)
    emit({"kind": kind, "changed": changed}, committed=True)


@kind.command("list")
def kind_list() -> None:
    """List the kinds that have a limit."""
    controls = connect().ops.controls()
    limits = controls["limited_kinds"]
    rates = controls["rate_limits"]
    rows = [{"kind": name, "limit": limits.get(name), "rate": rates.get(name)} for name in sorted(limits | rates)]
    emit_list("kinds", rows)
