"""``shampoo move``: take a paused profile to another server."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.progress import shown
from shampoo_queue.cli.settings import Command, current
from shampoo_queue.cli.terminal import answer
from shampoo_queue.contract.errors import ConfigurationError

if TYPE_CHECKING:
    from shampoo_queue.move import Transfer

REFUSED = 1


@click.command(cls=Command)
@click.option("--to", "target", metavar="URL", required=True, help="The other server.")
@click.option("--forget", is_flag=True, help="After a move: delete the profile here, once it goes on there.")
@click.option("--discard", is_flag=True, help="Instead: delete a half-made copy there.")
def move(target: str, forget: bool, discard: bool) -> None:
    """Copy the profile to another server, prove the copy, and let it run there.

    It must be paused: 'shampoo pause --whole-profile'. It stays paused here, so that who still calls here is refused.
    The same line takes up a move that was interrupted. Tokens lead to the profile there too; who signed in to the pages
    does so again.
    """
    if forget and discard:
        raise click.UsageError("--forget and --discard exclude each other")
    with _opened(target) as transfer:
        profile = transfer.profile
        if forget or discard:
            gone = _shown("deleted", transfer, transfer.forget() if forget else transfer.discard())
            answer({"profile": profile, "deleted": gone}, moved=True)
            return
        answer(_moved(transfer), moved=True)


def _moved(transfer: Transfer) -> dict[str, object]:
    from shampoo_queue.move import CopyDiffers

    transfer.begin()
    count = _shown("copied", transfer, transfer.copy())
    try:
        _shown("compared", transfer, transfer.compare())
    except CopyDiffers as differs:
        streams.note(f"copy_differs: {differs}")
        raise click.exceptions.Exit(REFUSED) from None
    tokens = transfer.tokens()
    transfer.finish()
    return {"profile": transfer.profile, "keys": count, "tokens": tokens, "runs": True}


@contextmanager
def _opened(target: str) -> Iterator[Transfer]:
    from shampoo_queue.client import Shampoo
    from shampoo_queue.move import Transfer

    with current().open() as here:
        if target.startswith("memory:"):
            raise ConfigurationError("memory:// is a queue of this process alone")
        with Shampoo.connect(target, profile=here.profile, operator=current().wanted("operator")) as there:
            yield Transfer(here, there)


def _shown(what: str, transfer: Transfer, steps: Iterable[int]) -> int:
    """Go through the steps, show how far they are, and give the last number."""
    done, most = 0, transfer.most_keys()
    with shown() as show:
        for done in steps:
            show(what, done, most)
    return done
