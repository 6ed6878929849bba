"""Run every read-only command."""

from collections.abc import Iterator, Mapping

from tests.support.cli import Cli, CliResult
from tests.support.queue import Queue

READ_COMMANDS = [
    *("status", "who", "settings", "export", "doctor --history-only", "doctor"),
    *(f"{noun} list" for noun in ("job", "lane", "principal", "quorum", "task", "token", "kind")),
    *("job show {job} --payload", "lane show {lane}", "explain {job}", "explain --claim {principal}"),
    *("history", "history {job}", "history {lane}"),
]


def run_read_commands(queue: Queue, ids: Mapping[str, str], tty: bool = False) -> Iterator[tuple[str, CliResult]]:
    """Yield each command and its result. ``ids`` fills in the placeholders."""
    for command in READ_COMMANDS:
        yield command, Cli(queue).run(*(word.format_map(ids) for word in command.split()), tty=tty)
