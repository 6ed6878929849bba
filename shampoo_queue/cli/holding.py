"""``shampoo pause``, ``resume`` and ``drain``: hold work back, and let it go again."""

from __future__ import annotations

import time
from typing import Any

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.settings import Command, current
from shampoo_queue.cli.terminal import answer
from shampoo_queue.client import Ops
from shampoo_queue.clock import now
from shampoo_queue.contract.errors import InvalidArgument

_LOOK_SECONDS = 1.0


def _one(word: str, argument: str | None, **options: Any) -> tuple[str, str]:
    """Give the one thing that the line names, by its argument or by an option, and its name."""
    given = {word.lower(): argument, **options}
    named = [(what, name) for what, name in given.items() if name is not None and name is not False]
    if len(named) != 1:
        raise click.UsageError(f"Name one of {', '.join((word, *(f'--{option}' for option in options)))}.")
    what, name = named[0]
    return what, "" if name is True else name


@click.command(cls=Command)
@click.argument("kind", required=False)
@click.option("--whole-profile", "profile", is_flag=True, help="Refuse every write of the profile, to move it.")
@click.option("--reason", default="", help="Why, for the history; with --whole-profile.")
def pause(kind: str | None, profile: bool, reason: str) -> None:
    """Let no job of KIND be claimed, or refuse every write of the profile.

    What runs goes on: of a kind it may be completed, renewed and released; of a paused profile its leases run out.
    """
    what, name = _one("KIND", kind, **{"whole-profile": profile})
    if what == "kind" and reason:
        raise click.UsageError("--reason belongs to --whole-profile.")
    with current().open() as queue:
        if what == "kind":
            answer({"kind": name, "paused": True, "changed": queue.ops.pause_kind(name)}, moved=True)
        else:
            answer({"profile": queue.profile, "paused": True, "changed": queue.ops.pause_profile(reason)}, moved=True)


@click.command(cls=Command)
@click.argument("name", required=False)
@click.option("--kind", metavar="KIND", help="Let jobs of a paused kind be claimed again.")
@click.option("--whole-profile", "profile", is_flag=True, help="Take writes of the profile again.")
@click.option("--principal", metavar="CLIENT", help="Let a drained principal claim again.")
@click.option("--holder", "drained_holder", metavar="HOLDER", help="Let a drained holder claim again.")
@click.option("--project", metavar="PROJECT", help="Let a drained project be claimed again; '' for untagged work.")
def resume(
    name: str | None,
    kind: str | None,
    profile: bool,
    principal: str | None,
    drained_holder: str | None,
    project: str | None,
) -> None:
    """Undo 'shampoo pause NAME' or 'shampoo drain NAME', whichever it was; or name what is meant by an option."""
    options = {"kind": kind, "principal": principal, "holder": drained_holder, "project": project}
    what, name = _one("NAME", name, **options, **{"whole-profile": profile})
    with current().open() as queue:
        if what == "name":
            what = _held_as(queue.ops, name)
        if what == "name":
            answer({"name": name, "changed": False}, moved=True)
        elif what == "kind":
            answer({"kind": name, "paused": False, "changed": queue.ops.resume_kind(name)}, moved=True)
        elif what == "whole-profile":
            answer(
                {"profile": queue.profile, "paused": False, "changed": queue.ops.resume_profile()},
                moved=True,
            )
        else:
            answer({what: name, "drained": False, "changed": queue.ops.resume(what, name)}, moved=True)


def _held_as(ops: Ops, name: str) -> str:
    """Find out what is held back under a name: `name` where nothing is, but nothing has an empty one."""
    held = ["kind"] * (name in ops.paused_kinds()) + [what for what, drained in ops.drained() if drained == name]
    if len(held) > 1:
        raise InvalidArgument(f"more than one thing is held back under this name: say --{' or --'.join(held)}")
    return held[0] if held else "name" if name else "kind"


@click.command(cls=Command)
@click.argument("client", required=False)
@click.option("--holder", "drained_holder", metavar="HOLDER", help="Drain one process, as it is named in history.")
@click.option("--project", metavar="PROJECT", help="Drain a project; '' for untagged work.")
@click.option("--wait", "waits", is_flag=True, help="Come back when none of its leases is live any more.")
@click.option("--hand-back", is_flag=True, help="Give the jobs that it holds back to the queue at once.")
@click.option("--list", "lists", is_flag=True, help="Only list what is drained and paused.")
def drain(
    client: str | None, drained_holder: str | None, project: str | None, waits: bool, hand_back: bool, lists: bool
) -> None:
    """Let the principal CLIENT, a holder or a project claim nothing new.

    What runs goes on to its end, unless it is handed back: then whoever held it hears that from its next call on.
    'shampoo resume' undoes it.
    """
    if lists:
        if waits or hand_back or any(name is not None for name in (client, drained_holder, project)):
            raise click.UsageError("--list goes alone.")
        with current().look() as queue:
            _list(queue.ops)
        return
    said, name = _one("CLIENT", client, holder=drained_holder, project=project)
    what = "principal" if said == "client" else said
    with current().open() as queue:
        changed = queue.ops.drain(what, name)
        handed = _hand_back(queue.ops, what, name) if hand_back else 0
        if waits:
            _wait(queue.ops, what, name)
        found = queue.ops.held_by(what, name)
        held, more = found.claims, found.more
        live = [job["lease_until"] for job in held if job["status"] == "claimed"]
        told = {what: name, "drained": True, "changed": changed, "handed_back": handed}
        expired = max(0, len(held) - len(live))
        answer({**told, "still_held": len(live), "expired": expired, "partial": more}, moved=True)


def _list(ops: Ops) -> None:
    drained = [{"what": what, "name": name} for what, name in ops.drained()]
    drained += [{"what": "kind", "name": kind} for kind in ops.paused_kinds()]
    answer({"held": drained, "count": len(drained)})


def _hand_back(ops: Ops, what: str, name: str) -> int:
    """Hand back all that is held; what is claimed meanwhile, too, so look until nothing is left."""
    handed = 0
    while True:
        held = [(job["job_id"], job["fence"]) for job in ops.held_by(what, name).claims]
        given = sum(ops.hand_back(job_id, fence, f"{what} drained") for job_id, fence in held)
        handed += given
        if not given:
            return handed
        streams.note(f"handed back {handed:,}")


def _wait(ops: Ops, what: str, name: str) -> None:
    """Wait until no lease is live. What expired does not run: it is claimable again, or its holder is gone."""
    before = None
    while True:
        began = now()
        found = ops.held_by(what, name)
        ends, more = [job["lease_until"] for job in found.claims if job["status"] == "claimed"], found.more
        if not ends:
            return
        if (told := (len(ends), ends[-1:])) != before:
            before = told
            until = f", the last lease until {ends[-1]} unless it is renewed" if ends else ""
            streams.note(
                f"{len(ends):,}{' or more' if more else ''} still held{until}; --hand-back gives them back at once"
            )
        time.sleep(max(_LOOK_SECONDS, 10 * (now() - began)))  # where many claims are looked through, not all the time
