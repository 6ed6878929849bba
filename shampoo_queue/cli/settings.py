"""The options that may stand anywhere on the line, and the queue that they open."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import IO, TYPE_CHECKING, Any

import click

from shampoo_queue.cli import streams
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument

if TYPE_CHECKING:
    from shampoo_queue.client import Shampoo
    from shampoo_queue.client.binding import SyncExecute
    from shampoo_queue.contract.errors import NotDurable
    from shampoo_queue.storage.commands import Operation, T

DEFAULT_PROFILE = "default"

_VARIABLES = {
    "url": "SHAMPOO_URL",
    "profile": "SHAMPOO_PROFILE",
    "operator": "SHAMPOO_OPERATOR",
    "caller": "SHAMPOO_CLIENT",
    "holder": "SHAMPOO_HOLDER",
    "durability": "SHAMPOO_DURABILITY",
    "durability_seconds": "SHAMPOO_DURABILITY_SECONDS",
}
# A file that holds the URL, for one whose password should stand in no environment.
_URL_FILE = "SHAMPOO_URL_FILE"


@dataclass
class Settings:
    """What the line said so far outside the arguments of its command; None where it said nothing."""

    url: str | None = None
    profile: str | None = None
    operator: str | None = None
    durability: str | None = None
    durability_seconds: str | None = None
    json: bool = False
    caller: str | None = None
    holder: str | None = None
    request_id: str | None = None
    fence: str | None = None
    arguments: str | None = None
    meta: bool = False
    short: NotDurable | None = None  # what stands, but less safely than was asked; `program` says so at the end

    def wanted(self, name: str) -> str | None:
        """Give what the line says, or else the environment; an empty variable says nothing."""
        said: str | None = getattr(self, name)
        return said if said is not None else as_utf8(os.environ.get(_VARIABLES[name], "")) or None

    def open(self) -> Shampoo:
        """Open the profile of the queue; raise `ConfigurationError` or `EngineError`."""
        from shampoo_queue.client import DEFAULT_URL, Shampoo

        url, profile = self.wanted_url(), self.wanted("profile")
        queue = Shampoo.connect(
            DEFAULT_URL if url is None else url,
            profile=DEFAULT_PROFILE if profile is None else profile,
            operator=self.wanted("operator"),
            **self.wanted_durability(),
        )
        for offered in (queue.registry, queue.ops):
            offered.execute = partial(self._answered, offered.execute)
        return queue

    def _answered(self, run: SyncExecute, operation: Operation[T]) -> T:
        """Run an operation; give its answer also where it stands less safely than was asked."""
        from shampoo_queue.contract.errors import NotDurable

        try:
            return run(operation)
        except NotDurable as short:
            self.short = short
            return short.result  # type: ignore[no-any-return]

    @contextmanager
    def look(self) -> Iterator[Shampoo]:
        """Open the profile to look at it; say on standard error when nothing ever happened there.

        A mistyped profile is an empty one, and would else look like a queue in good health.
        """
        with self.open() as queue:
            if not queue.ops.profile_exists():
                streams.note(f"profile {queue.profile} has no event so far")
            yield queue

    def wanted_url(self) -> str | None:
        """Give the URL that the line or the environment says, or the first line of the file that it names."""
        file = os.environ.get(_URL_FILE, "")
        if self.url is not None or not file:
            return self.wanted("url")
        try:
            with open(file, encoding="utf-8") as lines:
                url = lines.readline().strip()
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "it is no text"
            raise ConfigurationError(f"{_URL_FILE} names a file that cannot be read: {reason}") from None
        if not url:
            raise ConfigurationError(f"{_URL_FILE} names a file whose first line is empty: the URL belongs there")
        return url

    def wanted_durability(self) -> dict[str, Any]:
        """Give how safe a write is to be before its answer comes, and how long that is waited for, where it is said."""
        found: dict[str, Any] = {}
        if level := self.wanted("durability"):
            found["durability"] = level
        if seconds := self.wanted("durability_seconds"):
            try:
                found["durability_seconds"] = float(seconds)
            except ValueError:
                raise ConfigurationError("durability-seconds must be a number of seconds") from None
        return found


def own_arguments() -> list[str]:
    """Give this process's arguments as text."""
    return [as_utf8(argument) for argument in sys.argv[1:]]


def as_utf8(text: str) -> str:
    """Read again as UTF-8 what the locale could not decode; bytes that are not UTF-8 stay lone surrogates."""
    if re.search("[\ud800-\udfff]", text):
        return os.fsencode(text).decode("utf-8", "surrogateescape")
    return text


def whole(text: str) -> int | str:
    """Read a whole number; give any other text as it is, so that the contract refuses it in its own words."""
    if not re.fullmatch("-?[0-9]+", text):
        return text
    # Python refuses to read thousands of digits; nothing here tells one number of a hundred digits from another.
    number = int(text.lstrip("-").lstrip("0")[:100] or "0")
    return -number if text.startswith("-") else number


def given(_context: click.Context, option: click.Parameter, value: str | None) -> str | None:
    """Refuse an empty text, which an unset variable of the shell gives: it must not widen what is asked for."""
    if value == "":
        raise InvalidArgument(f"{option.opts[0]} must not be empty; omit it to leave it open")
    return value


def number(name: str, text: str, least: int) -> int:
    """Read an option that must be a whole number of at least so much; raise `InvalidArgument`."""
    found = whole(text)
    if isinstance(found, str) or found < least:
        raise InvalidArgument(f"{name} must be a whole number, {least} or more")
    return found


class WrongValue(click.ClickException):
    """A value that can never be right, which is wrong usage whatever the queue holds."""

    def __init__(self, refused: InvalidArgument) -> None:
        super().__init__(refused.message.removeprefix(f"{refused.base_message}: "))
        self._code = refused.code

    def show(self, file: IO[str] | None = None) -> None:
        print(f"{self._code}: {self.message}", file=file)


@contextmanager
def _wrong_values() -> Iterator[None]:
    try:
        yield
    except InvalidArgument as refused:
        raise WrongValue(refused) from None


def current() -> Settings:
    """Give the settings of the running command."""
    return click.get_current_context().ensure_object(Settings)


class Anywhere(click.Option):
    """An option of the whole line: accepted before and after a command's name, and the one given last wins."""

    def __init__(self, *declared: Any, **facts: Any) -> None:
        super().__init__(declared, expose_value=False, callback=self._store, **facts)

    @staticmethod
    def _store(context: click.Context, option: click.Parameter, value: Any) -> None:
        if value is not None and value is not False:
            setattr(context.ensure_object(Settings), str(option.name), value)


def everywhere(hidden: bool) -> list[click.Parameter]:
    """Make the options that every command takes; only the program's own help shows them."""
    return [
        Anywhere(
            "--url", metavar="URL", hidden=hidden, help="Where the queue is; SHAMPOO_URL, else the embedded server."
        ),
        Anywhere("--profile", metavar="NAME", hidden=hidden, help="The profile; SHAMPOO_PROFILE, else default."),
        Anywhere(
            "--operator",
            metavar="NAME",
            hidden=hidden,
            help="Who makes operators' moves in the history; SHAMPOO_OPERATOR, else the system's user.",
        ),
        Anywhere(
            "--durability",
            metavar="LEVEL",
            hidden=hidden,
            help="How safe a write is before its answer comes: memory, fsynced or replicated:N; SHAMPOO_DURABILITY.",
        ),
        Anywhere(
            "--durability-seconds",
            metavar="SECONDS",
            hidden=hidden,
            help="How long that is waited for; SHAMPOO_DURABILITY_SECONDS, else 3.",
        ),
        Anywhere("--json", is_flag=True, hidden=hidden, help="Answer in JSON on a terminal too."),
    ]


def _with_everywhere(params: list[click.Parameter]) -> list[click.Parameter]:
    known = {param.name for param in params}
    return params + [option for option in everywhere(hidden=True) if option.name not in known]


class Command(click.Command):
    """A command that takes the options of the whole line; an argument that it refuses is wrong usage."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("epilog", "The options of 'shampoo --help' may stand here too.")
        super().__init__(*args, **kwargs)
        self.params = _with_everywhere(self.params)

    def make_context(self, *args: Any, **kwargs: Any) -> click.Context:
        with _wrong_values():
            return super().make_context(*args, **kwargs)

    def invoke(self, ctx: click.Context) -> Any:
        with _wrong_values():
            return super().invoke(ctx)


class Group(click.Group):
    """A group of commands that takes the options of the whole line."""

    command_class = Command

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params = _with_everywhere(self.params)
