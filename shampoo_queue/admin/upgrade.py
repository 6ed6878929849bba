"""Convert a profile of an older schema. lua/engine/upgrade/ says what changes."""

from collections.abc import Iterator

from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Command, run_step
from shampoo_queue.transport import scripts
from shampoo_queue.transport.urls import NEEDS_REDIS

# The stages before the last, in order. Those that take several steps have a label for progress reports.
_STAGES = {
    "begin_9": "",
    "keys_of_8": "keys of schema 8 checked",
    "never_ran": "failed jobs checked",
    "finish_9": "",
    "begin_10": "",
    "keys_of_9": "keys of schema 9 checked",
    "held_queues": "waiting queues moved",
    "batches": "batches and their jobs checked",
    "finish_10": "",
    "begin_11": "",
    "keys_of_10": "keys of schema 10 checked",
    "finish_11": "",
    "begin_12": "",
    "keys_of_11": "keys checked",
    "batches_of_11": "batches checked",
}


class UpgradeConnection(Shampoo):
    """A connection that also accepts a profile which has yet to be upgraded."""

    async def _start(self) -> None:
        if self.remote:
            raise ConfigurationError(NEEDS_REDIS)
        self.transport.handshake.accepted_schemas += keys.UPGRADABLE_SCHEMAS
        await super()._start()


def upgrade_steps(queue: Shampoo) -> Iterator[tuple[str, int]]:
    """Upgrade a profile by one bounded step per iteration, and yield the progress as a label and a count.

    No progress is stored: after an interruption, the next run starts over and finds less to change.
    """
    for stage, label in _STAGES.items():
        if label:
            yield from ((label, checked) for checked in _scan(queue, stage) if checked)
        else:
            _run_step(queue, stage)
    # Without Redis Functions, a profile keeps the redis-cli commands in its `cli` key. Update that key if it exists.
    if queue.execute(run_step(Command(("EXISTS", keys.build_key(queue.profile, "cli"))))):
        queue.execute(run_step(Command(scripts.cli_install_command(queue.profile, as_function=False))))
    _run_step(queue, "finish")


def _scan(queue: Shampoo, stage: str) -> Iterator[int]:
    """Repeat a scan until a whole pass changes nothing, because a cursor can skip entries after a failover."""
    total = 0
    cursor = "0"
    has_changed = False
    while True:
        cursor, checked, changed = _run_step(queue, stage, cursor)
        total += checked
        has_changed |= changed > 0
        yield total
        if cursor == "0":
            if not has_changed:
                return
            has_changed = False


def _run_step(queue: Shampoo, stage: str, cursor: str = "0") -> tuple[str, int, int]:
    _, next_cursor, checked, changed = queue.execute(queue.operator.run_script("upgrade_step", stage, cursor))
    return decode_text(next_cursor), checked, changed
