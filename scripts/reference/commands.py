"""The pages of the command line: every command with its options, and the environment."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from typing import Any

from scripts.reference.tables import table
from shampoo_queue.cli.app import shampoo

WIDTH = 100

ENVIRONMENT = {
    "SHAMPOO_URL": "where the queue is, when `--url` does not say; else the embedded server of your data folder",
    "SHAMPOO_URL_FILE": "a file whose first line is the URL, for one with a password; it comes before `SHAMPOO_URL`",
    "SHAMPOO_PROFILE": "the profile, when `--profile` does not say; else `default`",
    "SHAMPOO_OPERATOR": "who makes operators' moves in the history, when `--operator` does not say; else the system's "
    "user",
    "SHAMPOO_CLIENT": "the principal of `call`, `work`, `pump` and `mcp`, when `--as` does not say",
    "SHAMPOO_HOLDER": "which process of the principal calls, when `--holder` does not say; else host and process id",
    "SHAMPOO_DURABILITY": "how safe a write is to be before its answer comes, when `--durability` does not say",
    "SHAMPOO_DURABILITY_SECONDS": "how long that is waited for, when `--durability-seconds` does not say",
    "SHAMPOO_TOKEN": "the token of `shampoo mcp`; it is taken out of the environment, so that no child inherits it",
    "SHAMPOO_PUMP_ALLOW_NETWORKS": "networks into which the pump delivers too, separated by commas",
    "SHAMPOO_PUMP_SECRETS": "the pump's file of secrets, when `--secrets` does not say",
    "NO_COLOR": "no colours on a terminal, when it is set to anything",
    "XDG_DATA_HOME": "the folder in which the embedded server keeps its own, `shampoo_queue`",
    "SSL_CERT_FILE": "the certificate authorities that the pump trusts; `SSL_CERT_DIR` names a folder of them",
    "NOTIFY_SOCKET": "set by systemd: workers and the pump tell it that they are ready, stop, and live",
}
"""What the environment may say, each with its meaning."""

STATUSES = {
    0: "done; a check found nothing",
    1: "refused, with one line `CODE: MESSAGE` on standard error; or a check found something",
    2: "wrong usage or configuration",
    3: "the queue is unavailable",
    130: "interrupted",
}


def commands() -> str:
    """Render the command line, every command with its options."""
    root = shampoo.make_context("shampoo", [], resilient_parsing=True, terminal_width=WIDTH)
    rows = ((status, meaning) for status, meaning in STATUSES.items())
    parts = [
        "# Commands\n\n"
        "When standard output is no terminal, or with `--json`, it carries one JSON document, or one a line where a "
        "command says so; all else goes to standard error.\n\n" + table(("exit status", "meaning"), rows),
        "## Options of every command\n\nThey may stand before and after a command's name.\n\n" + _options(root),
        *_commands(root),
    ]
    return "\n".join(parts)


def _commands(above: Any) -> Iterator[str]:
    for name in above.command.list_commands(above):
        command = above.command.get_command(above, name)
        context = command.make_context(name, [], parent=above, resilient_parsing=True)
        usage = context.get_usage().removeprefix("Usage: ")
        yield f"## {context.command_path}\n\n```text\n{usage}\n```\n\n{_help(command.help)}\n\n" + _options(context)
        if hasattr(command, "list_commands"):
            yield from (part.replace("## ", "### ", 1) for part in _commands(context))


def _help(text: str | None) -> str:
    """Give a command's help as Markdown; a block that is laid out by hand stays so."""
    found = []
    for paragraph in inspect.cleandoc(text or "").split("\n\n"):
        by_hand, mark, block = paragraph.partition("\b\n")
        found.append(f"```text\n{block}\n```" if mark else _plain(by_hand))
    return "\n\n".join(found)


def _plain(text: str) -> str:
    return re.sub(r"([*<])", r"\\\1", " ".join(text.split()))


def _options(context: Any) -> str:
    records = (param.get_help_record(context) for param in context.command.get_params(context))
    rows = [(f"`{name}`", _plain(meaning)) for name, meaning in filter(None, records) if "--help" not in name]
    return table(("option", "meaning"), rows) if rows else ""


def environment() -> str:
    """Render the environment variables."""
    rows = ((f"`{name}`", meaning) for name, meaning in ENVIRONMENT.items())
    return "# Environment\n\nAn empty variable says nothing.\n\n" + table(("variable", "meaning"), rows)
