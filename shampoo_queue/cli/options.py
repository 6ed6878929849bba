"""Options shared by all commands, the connection they describe, and the click base classes."""

from __future__ import annotations

import re
import resource
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from importlib.util import find_spec
from typing import IO, Any, TypeVar

import click
from click.core import ParameterSource

from shampoo_queue import Shampoo
from shampoo_queue.cli import streams
from shampoo_queue.client.environment import DURABILITY_SECONDS, Environment, read_url
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument, NotDurable
from shampoo_queue.storage.commands import Operation

T = TypeVar("T")


@dataclass
class Invocation:
    """The state of one command line: the value of each `SharedOption`, and any deferred error."""

    argv: list[str] = field(default_factory=list)
    url: str | None = None
    url_file: str | None = None
    token: str | None = field(default=None, repr=False)  # an app's; an option would show in the process list
    profile: str | None = None
    project: str | None = None
    operator: str | None = None
    durability: str | None = None
    durability_seconds: float | None = None
    json: bool = False
    caller: str | None = None
    holder: str | None = None
    request_id: str | None = None
    fence: str | None = None
    arguments: str | None = None
    meta: bool = False
    durability_error: NotDurable | None = None

    @property
    def environment(self) -> Environment:
        """The options, completed from the environment."""
        return Environment.read(
            token=self.token,
            profile=self.profile,
            principal=self.caller,
            project=self.project,
            operator=self.operator,
            holder=self.holder,
            durability=self.durability,
            durability_seconds=self.durability_seconds,
        )

    def connect(self, *, defer_durability_errors: bool = True) -> Shampoo:
        """Connect to the selected profile.

        Args:
            defer_durability_errors: If a write is committed but misses its durability level, return its result
                and report `NotDurable` on exit. Otherwise the user would never see a new token or job id.
        """
        factory = _DeferringShampoo if defer_durability_errors else Shampoo
        return factory(self.url if self.url_file is None else self.resolve_url(), self.environment)

    @contextmanager
    def inspect(self) -> Iterator[Shampoo]:
        """Connect, and warn if the profile is unused: a mistyped name would look like a healthy, empty queue."""
        with self.connect() as queue:
            if not queue.ops.profile_exists():
                streams.log(f"warning: profile {queue.profile} has no events yet")
            yield queue

    @property
    def write_options(self) -> dict[str, Any]:
        """The durability keyword arguments for `Shampoo.connect`."""
        return {"durability": self.environment.durability, "durability_seconds": self.environment.durability_seconds}

    def resolve_url(self) -> str:
        """Return the server URL. `--url` overrides the URL file, which overrides SHAMPOO_URL."""
        return read_url(self.url_file) if self.url is None else self.url


def current() -> Invocation:
    """Return the state of the running command line."""
    return click.get_current_context().ensure_object(Invocation)


class _DeferringShampoo(Shampoo):
    def execute(self, operation: Operation[T]) -> T:
        try:
            return super().execute(operation)
        except NotDurable as error:
            current().durability_error = error
            result: T = error.result
            return result


class SharedOption(click.Option):
    """An option stored on the `Invocation`, so it may come before or after a subcommand. The last value wins."""

    def __init__(self, *names: str, **attributes: Any) -> None:
        super().__init__(names, expose_value=False, show_envvar=True, callback=self._store, **attributes)

    def resolve_envvar_value(self, _context: click.Context) -> None:
        """Leave the variable to `Environment`. It is declared only for the help text."""

    @staticmethod
    def _store(context: click.Context, option: click.Parameter, value: Any) -> None:
        invocation, name = context.ensure_object(Invocation), str(option.name)
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            setattr(invocation, name, streams.as_utf8(value) if isinstance(value, str) else value)


def global_options(*, hidden: bool) -> list[click.Parameter]:
    """Build the options that every command accepts."""
    option = partial(SharedOption, hidden=hidden)
    return [
        option("--url", metavar="URL", envvar="SHAMPOO_URL", help="Server URL. Default: the embedded server."),
        option("--url-file", metavar="FILE", envvar="SHAMPOO_URL_FILE", help="Read the URL from this file."),
        option("--profile", metavar="NAME", envvar="SHAMPOO_PROFILE", help="Profile (namespace). Default: 'default'."),
        option(
            "--operator",
            metavar="NAME",
            envvar="SHAMPOO_OPERATOR",
            help="Name to record in the history for operator actions. Default: your user name.",
        ),
        option(
            "--durability",
            metavar="LEVEL",
            envvar="SHAMPOO_DURABILITY",
            help="Level that writes must reach: memory (default), fsynced or replicated:N.",
        ),
        option(
            "--durability-seconds",
            type=float,
            envvar="SHAMPOO_DURABILITY_SECONDS",
            help=f"How long to wait for that level. Default: {DURABILITY_SECONDS:g}.",
        ),
        option("--json", is_flag=True, help="Print JSON even on a terminal."),
    ]


def caller_options(default_holder: str = "HOST/PID") -> list[click.Parameter]:
    """Build the options of commands that act as a principal."""
    return [
        SharedOption(
            "--as", "caller", metavar="CLIENT", envvar="SHAMPOO_CLIENT", help="Principal. Default: 'default'."
        ),
        SharedOption(
            "--holder",
            metavar="NAME",
            envvar="SHAMPOO_HOLDER",
            help=f"Name of this process in claims and history. Default: {default_holder}.",
        ),
    ]


def parse_int(text: str) -> int | str:
    """Parse a decimal integer. Other text is returned unchanged, for the library to reject with its usual message."""
    if not re.fullmatch("-?[0-9]+", text):
        return text
    # int() rejects very long input, and 100 digits already exceed every limit.
    number = int(text.lstrip("-").lstrip("0")[:100] or "0")
    return -number if text.startswith("-") else number


def reject_empty(_context: click.Context, option: click.Parameter, value: str | None) -> str | None:
    """Reject an empty filter, so that an unset shell variable cannot select everything."""
    if value == "":
        raise InvalidArgument(f"{option.opts[0]} must not be empty; omit it instead")
    return value


def raise_open_file_limit(wanted: int = 65_536) -> None:
    """Allow more connections than the usual soft limit of 1,024 files, as far as the hard limit permits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    target = wanted if hard == resource.RLIM_INFINITY else min(hard, wanted)
    if soft != resource.RLIM_INFINITY and soft < target:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))


def require_extra(extra: str, *modules: str) -> None:
    """Raise `ConfigurationError` unless the modules of an optional dependency group are installed."""
    if not all(find_spec(module) for module in modules):
        raise ConfigurationError(f"missing optional dependencies: pip install 'shampoo_queue[{extra}]'")


class _InvalidValue(click.ClickException):
    def show(self, file: IO[str] | None = None) -> None:
        print(f"invalid_argument: {self.message}", file=file)


@contextmanager
def _as_usage_error() -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise _InvalidValue(error.message.removeprefix("invalid argument: ")) from None


class BaseCommand(click.Command):
    """A command that accepts the global options without listing them in its help."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("epilog", "See 'shampoo --help' for global options.")
        super().__init__(*args, **kwargs)
        declared = {param.name for param in self.params}
        self.params += [option for option in global_options(hidden=True) if option.name not in declared]


class Command(BaseCommand):
    """An operator command. It reports `InvalidArgument` as a usage error."""

    def make_context(self, *args: Any, **kwargs: Any) -> click.Context:
        with _as_usage_error():
            return super().make_context(*args, **kwargs)

    def invoke(self, ctx: click.Context) -> Any:
        with _as_usage_error():
            return super().invoke(ctx)


class Group(BaseCommand, click.Group):
    """A command group whose help wraps long summaries instead of truncating them."""

    command_class = Command

    def help_sections(self, context: click.Context, /) -> dict[str, list[str]]:
        """Return the command names to list under each heading."""
        return {"Commands": self.list_commands(context)}

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.list_commands(ctx)))
        for title, names in self.help_sections(ctx).items():
            rows = [
                (name.ljust(width), command.get_short_help_str(sys.maxsize))
                for name in names
                if (command := self.get_command(ctx, name))
            ]
            with formatter.section(title):
                formatter.write_dl(rows)
