"""What commands share: the connection that the global options describe, and the parsing of option values."""

import os
import re
import resource
import sys
from contextlib import suppress
from dataclasses import replace
from importlib.util import find_spec

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.invocation import Invocation, SharedOption, current, setting_option
from shampoo_queue.client import Client, Shampoo
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import BatchNotFound, ConfigurationError, InvalidArgument, NotDurable
from shampoo_queue.contract.text import clean_id, encode_id
from shampoo_queue.operations.queries.scope import Scope
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util.durations import parse_duration
from shampoo_queue.util.reading import Unreadable, decode, decode_document, read_bytes

AS_OPERATOR = "act as an operator, even if SHAMPOO_PRINCIPAL is set"
MAX_OPEN_FILES = 65_536


class _DeferringShampoo(Shampoo):
    """Reports `NotDurable` on exit instead of raising it, so that the user still sees a new token or job id."""

    def execute[T](self, operation: Operation[T]) -> T:
        try:
            return super().execute(operation)
        except NotDurable as error:
            current().durability_error = error
            result: T = error.result
            return result


def connect(factory: type[Shampoo] = _DeferringShampoo, profile: str | None = None) -> Shampoo:
    """Connect to a profile, by default the selected one, until the command ends."""
    invocation = current()
    url = invocation.url
    if invocation.url_file is not None:
        url = invocation.resolve_url()
    environment = invocation.environment
    if profile is not None:
        environment = replace(environment, profile=profile)
    queue = factory(url, environment)
    return click.get_current_context().with_resource(queue)


def connect_client(project: str | None, factory: type[Shampoo] = _DeferringShampoo) -> Client:
    """Connect as the principal that calls a tool. `project` is the one in which it creates something, if given."""
    principal = current().environment.principal
    if principal is not None:
        # Naming the principal turns off the setup hints, so the tools' errors are printed unchanged.
        return connect(factory).client(principal)
    # Use it as the connection's project, so that automatic setup gives the default principal access to it.
    current().project = project
    return connect(factory).client()


def choose_scope(queue: Shampoo) -> Scope:
    """Return the principal of the token or of --as, or else the operator."""
    if queue.remote or current().principal:
        return queue.client().caller
    return queue.operator


def export_connection() -> None:
    """Put the connection options in the environment, so that jobs use this queue, also in child processes."""
    invocation = current()
    values = {"PRINCIPAL": invocation.principal, "PROFILE": invocation.profile, "DURABILITY": invocation.durability}
    values |= {"URL": invocation.url, "URL_FILE": "" if invocation.url else invocation.url_file}
    os.environ.update({f"SHAMPOO_{name}": value for name, value in values.items() if value is not None})


def inspect() -> Shampoo:
    """Connect, and warn if the profile is unused."""
    queue = connect()
    warn_if_unused(queue, current())
    return queue


def warn_if_unused(queue: Shampoo, invocation: Invocation) -> None:
    """Warn about a profile without events: a mistyped name would look like a healthy, empty queue."""
    if not queue.ops.profile_exists():
        streams.log(f"warning: profile {queue.profile} has no events yet")
        invocation.note_nothing_found()


def caller_options(
    default_holder: str = "HOST/PID", default_principal: str = "SHAMPOO_PRINCIPAL, or 'default'"
) -> list[click.Parameter]:
    """Build the options of commands that act as a principal."""
    return [
        SharedOption(
            "--as", "principal", metavar="PRINCIPAL", help=f"Act as this principal. Default: {default_principal}."
        ),
        setting_option(
            "--holder", "SHAMPOO_HOLDER", "NAME", f"This process in claims and history. Default: {default_holder}."
        ),
    ]


def parse_batch_id(text: str) -> str:
    """Return a batch's ID. Reject its name or a shortened ID, and say how to find the full one."""
    batch_id = clean_id(text)
    if encode_id(batch_id) != batch_id:
        raise BatchNotFound(f"{safe_name(text)} is not the full ID of a batch; find that with 'shampoo batch list'")
    return batch_id


def parse_int(text: str) -> int | str:
    """Parse a decimal integer. Other text is returned unchanged, for the library to reject with its usual message."""
    if not re.fullmatch("-?[0-9]+", text):
        return text
    # Keep only the first 100 digits, because int() rejects very long input. Such a number still exceeds every limit.
    number = int(text.lstrip("-").lstrip("0")[:100] or "0")
    return -number if text.startswith("-") else number


def parse_whole_seconds(text: str) -> int | str:
    """Like `parse_int`, but also take a duration that has a unit and no fraction of a second."""
    with suppress(ValueError):
        if text.rstrip()[-1:].isalpha() and parse_duration(text).is_integer():
            return int(parse_duration(text))
    return parse_int(text)


def read_stdin(name: str, limit_name: str, *, verbatim: bool) -> str:
    """Read the argument `name` from stdin, without newline translation. `verbatim` also keeps a byte order mark.

    Raises:
        InvalidArgument: The input is unreadable, too large or not UTF-8.
    """
    if sys.stdin is None:
        raise InvalidArgument(f"cannot read {name} from stdin: it is closed")
    try:
        content = read_bytes(sys.stdin.buffer, limit_name)
        return decode(content, "utf-8") if verbatim else decode_document(content)
    except OSError as error:
        raise InvalidArgument(f"cannot read {name} from stdin: {error.strerror}") from None
    except Unreadable as error:
        raise InvalidArgument(f"cannot read {name} from stdin: {error}") from None


def raise_open_file_limit() -> None:
    """Allow more connections than the usual soft limit of 1,024 files, as far as the hard limit permits."""
    wanted = MAX_OPEN_FILES
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY:
        wanted = min(hard, wanted)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def require_extra(extra: str, *modules: str) -> None:
    """Raise `ConfigurationError` unless the modules of an optional dependency group are installed."""
    if not all(find_spec(module) for module in modules):
        raise ConfigurationError(f"missing optional dependencies: pip install 'shampoo_queue[{extra}]'")
