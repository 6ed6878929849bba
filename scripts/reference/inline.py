"""Render the tables that are embedded in hand-written pages."""

import re

from shampoo_queue import contract
from shampoo_queue.contract import errors
from shampoo_queue.operations.settings import NONE, SETTINGS
from shampoo_queue.storage import keys
from shampoo_queue.transport import scripts


def tools_table() -> str:
    """Render the nine tools."""
    rows = ["| tool | access | arguments | answers |", "|---|---|---|---|"]
    for tool in contract.TOOLS:
        required = [f"**`{name}`**" for name in tool.required]
        optional = [f"`{name}`" for name in tool.optional]
        keys_ = ", ".join(f"`{name}`" for name in tool.result_keys)
        rows.append(f"| `{tool.name}` | {tool.access} | {', '.join(required + optional)} | {keys_} |")
    return "\n".join(rows)


def errors_table() -> str:
    """Render the tool errors."""
    rows = ["| code | message begins | class | HTTP |", "|---|---|---|---|"]
    for code, kind in errors.TOOL_ERRORS.items():
        rows.append(f"| `{code}` | {kind.base_message} | `{kind.__name__}` | {kind.http_status} |")
    return "\n".join(rows)


def limits_table() -> str:
    """Render the limits."""
    rows = ["| what | most | counted in |", "|---|---|---|"]
    rows += [f"| {limit.meaning} | {limit.value:,} | {limit.unit} |" for limit in contract.LIMITS.values()]
    return "\n".join(rows)


def settings_table() -> str:
    """Render the operator settings."""
    rows = ["| setting | meaning | unit | default |", "|---|---|---|---|"]
    for setting in SETTINGS.values():
        default = NONE if setting.default is None else f"{setting.default:,}"
        rows.append(f"| `{setting.name}` | {setting.description} | {setting.unit} | {default} |")
    return "\n".join(rows)


def keys_table() -> str:
    """Render the key dictionary."""
    rows = ["| key, after `shampoo:{profile}:` | type | what it holds |", "|---|---|---|"]
    rows += [f"| `{key.pattern()}` | {key.type} | {key.meaning} |" for key in keys.KEYS]
    return "\n".join(rows)


def scripts_table() -> str:
    """Render each script's SHA-1 and arguments, for use with redis-cli."""
    rows = ["| script | sha1 | arguments after the six of the caller |", "|---|---|---|"]
    for name in scripts.names():
        match = re.search(r"^-- Request: +((?:.+\n)(?:--          .+\n)*)", scripts.script(name).text, re.MULTILINE)
        request = re.sub(r"\n--\s+", " ", match[1]).strip() if match else ""
        rows.append(f"| `{name}` | `{scripts.script(name).sha}` | {request} |")
    return "\n".join(rows)


TABLES = {
    "tools": tools_table,
    "refusals": errors_table,
    "limits": limits_table,
    "settings": settings_table,
    "keys": keys_table,
    "scripts": scripts_table,
}


def with_tables(text: str) -> str:
    """Replace the text between each pair of markers with its rendered table."""
    for name, render in TABLES.items():
        begin, end = f"<!-- {name}: generated -->", f"<!-- {name}: end -->"
        before, mark, rest = text.partition(begin)
        _, _, after = rest.partition(end)
        if mark:
            text = f"{before}{begin}\n{render()}\n{end}{after}"
    return text
