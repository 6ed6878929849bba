"""The pages of the contract: tools, refusals, limits, settings, events, keys, and the words that looks answer with."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from typing import Any

from scripts.reference.tables import code, listed, table
from shampoo_queue import admin, contract
from shampoo_queue.contract import EXTENSIONS, errors
from shampoo_queue.operations.explain import CLAIM_REASONS, JOB_REASONS
from shampoo_queue.operations.settings import NONE, PROJECT_SETTINGS, SETTINGS, Setting
from shampoo_queue.storage import keys


def tools() -> str:
    """Render the nine tools, and those that are offered beside them."""
    parts = [
        "# Tools\n\nNine tools are the contract, the same in Python, on the command line, over HTTP and over MCP. "
        f"Any of them can also answer {listed(contract.COMMON_ERRORS)}; those are left out below. "
        "An optional argument that is `null` counts as absent.\n",
        "## The nine\n",
        *map(_tool, contract.TOOLS),
        "## Extension tools\n\nOffered by `shampoo serve` and `shampoo mcp` only with `--with-extensions`.\n",
        *map(_tool, EXTENSIONS),
    ]
    return "\n".join(parts)


def _tool(tool: contract.Tool) -> str:
    properties: Mapping[str, Any] = contract.argument_schema(tool).get("properties", {})
    rows = []
    for name, field in tool.arguments.model_fields.items():
        kinds = {kind for kind in _types(properties[name]) if kind != "null"}
        need = "required" if field.is_required() else "optional"
        rows.append((f"`{name}`", ", ".join(sorted(kinds)), need, field.description or ""))
    return "\n".join(
        [
            f"### {tool.name}\n",
            f"{tool.summary} {tool.access}.\n",
            table(("argument", "type", "", "meaning"), rows) if rows else "It takes no arguments.\n",
            f"{tool.boundaries}\n",
            f"{tool.lifecycle}\n",
            f"- Answers: {listed(tool.result_keys)}",
            f"- Refuses, in this order: {listed(tool.error_codes)}",
            f"- Events: {listed(tool.events)}\n",
        ]
    )


def _types(schema: Mapping[str, Any]) -> Iterator[str]:
    for part in schema.get("anyOf", [schema]):
        yield " or ".join(f"`{word}`" for word in part["enum"]) if "enum" in part else part.get("type", "string")


def refusals() -> str:
    """Render every refusal, by who refuses."""
    parts = [
        "# Refusals\n\nA refusal changes nothing. `code` is for programs; the message begins with the words of the "
        "table, and a detail may follow. None names an owner, a project or a lease, and what is missing reads as what "
        "is hidden.\n"
    ]
    for title, about, kinds in (
        ("Of the tools", "In Python each is a subclass of `ToolError`.", errors.TOOL_ERRORS),
        ("Of operators' moves", "In Python each is a subclass of `OperatorError`.", errors.OPERATOR_ERRORS),
        ("Of the doors", "What a call over HTTP can hear before it reaches a tool.", errors.REQUEST_ERRORS),
    ):
        rows = (
            (f"`{code}`", kind.base_message, f"`{kind.__name__}`", kind.http_status, _paragraph(kind))
            for code, kind in kinds.items()
        )
        parts.append(f"## {title}\n\n{about}\n\n" + table(("code", "message begins", "class", "HTTP", "when"), rows))
    return "\n".join(parts)


def _paragraph(of: object) -> str:
    return code((inspect.getdoc(of) or "").partition("\n\n")[0].replace("\n", " "))


def limits() -> str:
    """Render the limits."""
    rows = ((found.meaning, f"{found.value:,}", found.unit) for found in contract.LIMITS.values())
    return "# Limits\n\nFixed bounds. What an operator can change is a [setting](settings.md).\n\n" + table(
        ("what", "most", "counted in"), rows
    )


def settings() -> str:
    """Render the settings of a profile and of a project."""
    rows = (
        (f"`{one.name}`", one.description, _value(one), one.unit, f"{one.minimum:,} to {one.maximum:,}", _whose(one))
        for one in SETTINGS.values()
    )
    return (
        "# Settings\n\nWhat an operator sets for a profile with `shampoo settings NAME=VALUE`, or for one project with "
        "`shampoo settings --project PROJECT NAME=VALUE`. A change is an event, and holds from the next call on. "
        f"`{NONE}` lifts a bound where that is possible; an empty value gives the default back.\n\n"
        + table(("setting", "what it bounds", "default", "unit", "from and to", "of"), rows)
    )


def _value(setting: Setting) -> str:
    return f"`{NONE}`" if setting.default is None else f"{setting.default:,}"


def _whose(setting: Setting) -> str:
    return "profile, project" if setting.name in PROJECT_SETTINGS else "profile"


def events() -> str:
    """Render the events of the history."""
    return (
        "# Events\n\nEvery accepted move writes its event in the same step. Refusals, repeats, empty claims and "
        "renewals write none. Fields that are empty are left out where events are read.\n\n"
        f"Every event is stored with {listed(contract.EVENT_FIELDS)}, in this order. `prev` is the number of the "
        "event before it of the same entity, `link` chains the whole feed (empty within a run, the events of one "
        "script); both are for checking, and are not shown."
        "\n\n"
        + table(
            ("event", "always carries, beside `event`, `entity_id`, `actor` and `at`"),
            ((f"`{name}`", listed(facts, "nothing more")) for name, facts in contract.FIELDS_BY_EVENT.items()),
        )
    )


def dictionary() -> str:
    """Render the key dictionary."""
    own = ((f"`{key.pattern()}`", key.type, key.meaning) for key in keys.KEYS)
    outside = ((f"`{key.pattern()}`", key.type, key.meaning) for key in keys.GLOBAL_KEYS)
    head = ("key", "type", "what it holds")
    return (
        "# Keys\n\nEvery key of a profile begins with `shampoo:{profile}:`; hashes hold plain text. How to look at "
        "them, and how to move a job from there, tells [redis-cli](../redis-cli.md).\n\n"
        + table(head, own)
        + "\n## Outside of profiles\n\nThese begin with `shampoo:{-}:`.\n\n"
        + table(head, outside)
    )


def reasons() -> str:
    """Render the words with which the looks and the checks answer."""
    parts = ["# Reasons and findings\n\nClosed sets of words for programs, each with its sentence for people.\n"]
    for title, about, words in (
        ("Why a job is not claimed", "`reason` of `shampoo explain JOB_ID`.", JOB_REASONS),
        ("Why a claim is empty", "`reason` of `shampoo explain --claim CLIENT`.", CLAIM_REASONS),
        ("Findings", "The `code` of each finding of `shampoo doctor` and `shampoo verify`.", admin.CODES),
    ):
        rows = ((f"`{word}`", sentence) for word, sentence in words.items())
        parts.append(f"## {title}\n\n{about}\n\n" + table(("word", "sentence"), rows))
    return "\n".join(parts)
