"""The root command, and the mapping from exceptions to messages and exit statuses."""

from __future__ import annotations

import io
import logging
import os
import traceback
from importlib import import_module
from pathlib import Path

import click
from click.shell_completion import shell_complete

from shampoo_queue.cli import streams
from shampoo_queue.cli.options import Group, Invocation, global_options
from shampoo_queue.cli.output import ExitStatus
from shampoo_queue.contract.errors import CallError, ConfigurationError, EngineError, InvalidArgument
from shampoo_queue.version import __version__

# Help section -> module -> the commands that the module defines.
SECTIONS = {
    "Use the queue": {"demo": ["demo"], "registry": ["init"], "tools": ["tools", "call"], "schedules": ["schedule"]},
    "Run a service": {"work": ["work", "pump"], "serve": ["serve", "mcp"]},
    "Inspect": {
        "status": ["status", "top", "who"],
        "jobs": ["failures", "job", "lane", "explain"],
        "history": ["history"],
    },
    "Manage the registry": {"registry": ["principal", "token", "quorum", "task"]},
    "Control": {"controls": ["pause", "drain", "resume", "kind", "settings"]},
    "Maintain": {"admin": ["doctor", "verify", "export", "prune", "expire", "scripts"]},
}
COMMANDS = {name: module for section in SECTIONS.values() for module, names in section.items() for name in names}


class RootGroup(Group):
    """Imports each command's module on demand, to keep start-up fast."""

    def list_commands(self, _context: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, _context: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        command: click.Command = getattr(import_module(f"shampoo_queue.cli.{COMMANDS[cmd_name]}"), cmd_name)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for title, section in SECTIONS.items():
            commands = filter(None, (self.get_command(ctx, name) for names in section.values() for name in names))
            with formatter.section(title):
                formatter.write_dl([(f"{command.name:{width}}", command.get_short_help_str()) for command in commands])


@click.group(
    cls=RootGroup,
    params=global_options(hidden=False),
    context_settings={
        # Tool arguments are named with underscores, so accept --lease_seconds for --lease-seconds.
        "token_normalize_func": lambda name: name.replace("_", "-"),
        "help_option_names": ["--help", "-h"],
        "max_content_width": 110,
    },
    epilog="Exit status: 0 success, 1 failure, 2 usage or configuration error, 3 queue unavailable, 130 interrupted.",
)
@click.version_option(__version__, prog_name="shampoo", message="%(prog)s %(version)s")
def shampoo() -> None:
    """A distributed work queue on Redis.

    Results go to stdout, as tables on a terminal and as JSON otherwise. Errors, warnings and progress go to stderr.
    """


def run(arguments: list[str]) -> int:
    """Run one command line and return its exit status. Errors are printed without a traceback."""
    invocation = Invocation(argv=arguments.copy())
    logger, handler = logging.getLogger("shampoo_queue"), _LibraryLogHandler()
    logger.addHandler(handler)
    try:
        if instruction := os.environ.get("_SHAMPOO_COMPLETE"):
            return shell_complete(shampoo, {}, "shampoo", "_SHAMPOO_COMPLETE", instruction)
        with shampoo.make_context("shampoo", arguments, obj=invocation) as context:
            status: int = shampoo.invoke(context) or int(invocation.failed)
        if invocation.durability_error and status == ExitStatus.OK:
            return _report(invocation.durability_error, invocation, handler.errors)
        return status
    except (Exception, KeyboardInterrupt) as error:
        return _report(error, invocation, handler.errors)
    finally:
        logger.removeHandler(handler)
        streams.flush()


def _report(error: BaseException, invocation: Invocation, logged_errors: list[str]) -> int:
    """Print an error and return the matching exit status."""
    match error:
        case click.exceptions.Exit():
            return error.exit_code
        case KeyboardInterrupt() | click.Abort():
            return ExitStatus.INTERRUPTED
        case streams.OutputClosed():
            return ExitStatus.FAILED if invocation.failed else ExitStatus.OK
        case BrokenPipeError() if streams.wait_for_hangup(0):
            return ExitStatus.OK
        case click.ClickException():
            message = io.StringIO()
            error.show(message)
            streams.log(*message.getvalue().splitlines())
            return ExitStatus.USAGE
        case streams.OutputError():
            status, line = ExitStatus.FAILED, f"output_failed: cannot write to stdout: {error}"
        case InvalidArgument() if not invocation.calls_tool:
            status, line = ExitStatus.USAGE, f"invalid_argument: {error.message.removeprefix('invalid argument: ')}"
        case CallError():
            status = ExitStatus.UNAVAILABLE if error.code == "unavailable" else ExitStatus.FAILED
            line = ": ".join([error.code, error.message, *logged_errors])
        case EngineError():
            status, line = ExitStatus.UNAVAILABLE, f"unavailable: {_join_lines(str(error))}"
        case ConfigurationError():
            status, line = ExitStatus.USAGE, f"configuration: {_join_lines(str(error))}"
        case _:
            status, line = ExitStatus.FAILED, f"internal: internal error: {_describe_bug(error)}"
    streams.log(line)
    return status


def _join_lines(message: str) -> str:
    return " | ".join(line.strip() for line in message.splitlines() if line.strip())


def _describe_bug(error: BaseException) -> str:
    """Return the type and location of an unexpected exception. Its message may contain a secret, so omit it."""
    frames = reversed(traceback.extract_tb(error.__traceback__)[-3:])
    locations = [f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames]
    reason = f" ({error.strerror})" if isinstance(error, OSError) and error.strerror else ""
    return f"{type(error).__name__}{reason} at {', '.join(locations)}"


class _LibraryLogHandler(logging.Handler):
    """Prints warnings immediately, and collects errors to append to the command's error message."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.errors: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        line = _join_lines(record.getMessage())
        if record.levelno >= logging.ERROR:
            self.errors.append(line)
        else:
            streams.log(f"warning: {line}")
