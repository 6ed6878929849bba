"""Options shared by all commands, the connection they describe, and the click base classes."""

from __future__ import annotations

import re
import resource
from contextlib import suppress
from dataclasses import dataclass, field, fields
from functools import partial
from importlib.util import find_spec
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from shampoo_queue import Shampoo
from shampoo_queue.cli import streams
from shampoo_queue.client.environment import DURABILITY_SECONDS, Environment, read_url
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument, NotDurable
from shampoo_queue.storage.commands import Operation

T = TypeVar("T")
UNIT_SECONDS = {"": 1, "s": 1, "m": 60, "h": 3_600, "d": 86_400}


@dataclass
class Invocation:
    """The state of one command line: the value of each `SharedOption`, and what decides the exit status."""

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
    principal: str | None = None
    holder: str | None = None
    request_id: str | None = None
    fence: str | None = None
    arguments: str | None = None
    meta: bool = False
    durability_error: NotDurable | None = None
    failed: bool = False  # the latest result reported a failure
    calls_tool: bool = False  # an invalid argument is then the tool's error, not a usage error

    @property
    def environment(self) -> Environment:
        """The options, completed from the environment."""
        return Environment.read(**{setting.name: getattr(self, setting.name) for setting in fields(Environment)})

    def resolve_url(self) -> str:
        """Return the server URL. `--url` overrides the URL file, which overrides SHAMPOO_URL."""
        return read_url(self.url_file) if self.url is None else self.url


def current() -> Invocation:
    """Return the state of the running command line."""
    return click.get_current_context().ensure_object(Invocation)


class _DeferringShampoo(Shampoo):
    """Reports `NotDurable` on exit instead of raising it, so that the user still sees a new token or job id."""

    def execute(self, operation: Operation[T]) -> T:
        try:
            return super().execute(operation)
        except NotDurable as error:
            current().durability_error = error
            result: T = error.result
            return result


def connect(factory: type[Shampoo] = _DeferringShampoo) -> Shampoo:
    """Connect to the selected profile until the command ends."""
    url = current().url if current().url_file is None else current().resolve_url()
    return click.get_current_context().with_resource(factory(url, current().environment))


def inspect() -> Shampoo:
    """Connect, and warn if the profile is unused: a mistyped name would look like a healthy, empty queue."""
    queue = connect()
    if not queue.ops.profile_exists():
        streams.log(f"warning: profile {queue.profile} has no events yet")
    return queue


class SharedOption(click.Option):
    """An option stored on the `Invocation`, so it may come before or after a subcommand. The last value wins."""

    def __init__(self, *names: str, **attributes: Any) -> None:
        super().__init__(names, expose_value=False, callback=self._store, **attributes)

    @staticmethod
    def _store(context: click.Context, option: click.Parameter, value: Any) -> None:
        if context.get_parameter_source(str(option.name)) is ParameterSource.COMMANDLINE:
            setattr(context.ensure_object(Invocation), str(option.name), value)


def _setting(flag: str, variable: str, metavar: str, description: str, **attributes: Any) -> SharedOption:
    """Build an option that overrides a variable. Reading that is left to `Environment`."""
    return SharedOption(flag, metavar=metavar, help=f"{description}  [env var: {variable}]", **attributes)


def global_options(*, hidden: bool) -> list[click.Parameter]:
    """Build the options that every command accepts."""
    setting = partial(_setting, hidden=hidden)
    return [
        setting("--url", "SHAMPOO_URL", "URL", "Server URL. Default: the embedded server."),
        setting("--url-file", "SHAMPOO_URL_FILE", "FILE", "Read the URL from this file."),
        setting("--profile", "SHAMPOO_PROFILE", "NAME", "Profile (namespace). Default: 'default'."),
        setting("--operator", "SHAMPOO_OPERATOR", "NAME", "Your name in the history. Default: your user name."),
        setting(
            "--durability", "SHAMPOO_DURABILITY", "LEVEL", "For writes: memory (default), fsynced or replicated:N."
        ),
        setting(
            "--durability-seconds",
            "SHAMPOO_DURABILITY_SECONDS",
            "SECONDS",
            f"How long to wait for that level. Default: {DURABILITY_SECONDS:g}.",
            type=float,
        ),
        SharedOption("--json", is_flag=True, hidden=hidden, help="Print JSON even on a terminal."),
    ]


def caller_options(default_holder: str = "HOST/PID") -> list[click.Parameter]:
    """Build the options of commands that act as a principal."""
    return [
        SharedOption("--as", "principal", metavar="CLIENT", help="Principal. Default: SHAMPOO_CLIENT, or 'default'."),
        _setting(
            "--holder", "SHAMPOO_HOLDER", "NAME", f"This process in claims and history. Default: {default_holder}."
        ),
    ]


def duration(text: str) -> float:
    """Convert an option's value, such as "90d" or "1.5m", to seconds."""
    if not (match := re.fullmatch(r"([0-9]{0,12}\.?[0-9]{1,12})([smhd]?)", text)):
        raise InvalidArgument(f"expected a duration such as 90d, 12h, 30m or 45s, not {safe_name(text)}")
    return float(match[1]) * UNIT_SECONDS[match[2]]


def parse_int(text: str) -> int | str:
    """Parse a decimal integer. Other text is returned unchanged, for the library to reject with its usual message."""
    if not re.fullmatch("-?[0-9]+", text):
        return text
    # int() rejects very long input, and 100 digits already exceed every limit.
    number = int(text.lstrip("-").lstrip("0")[:100] or "0")
    return -number if text.startswith("-") else number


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


class Command(click.Command):
    """A command that accepts the global options without listing them in its help."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("epilog", "See 'shampoo --help' for global options.")
        super().__init__(*args, **kwargs)
        self.short_help = " ".join((self.help or "").partition("\n\n")[0].split())  # or click would truncate it
        declared = {param.name for param in self.params}
        self.params += [option for option in global_options(hidden=True) if option.name not in declared]


class Group(Command, click.Group):
    """A group whose subcommands accept the global options too."""

    command_class = Command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args and not ctx.resilient_parsing:  # click 8.1 reports a missing command as success
            streams.log(*ctx.get_help().splitlines())
            ctx.exit(click.UsageError.exit_code)
        return super().parse_args(ctx, args)
