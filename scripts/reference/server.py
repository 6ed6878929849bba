"""The pages of ``shampoo serve``: its routes and its metrics."""

from __future__ import annotations

from scripts.reference.tables import listed, table
from shampoo_queue import contract
from shampoo_queue.contract import EXTENSIONS
from shampoo_queue.server import metrics, openapi


def http() -> str:
    """Render the routes of ``shampoo serve``."""
    offered = openapi.document((*contract.TOOLS, *EXTENSIONS))
    rows = []
    for path, methods in offered["paths"].items():
        for method, operation in methods.items():
            answers = ", ".join(sorted(operation["responses"]))
            rows.append((f"`{method.upper()} {path}`", operation["summary"], answers))
    rows += [
        ("`POST /mcp`", "The tools for agents, as an MCP server over streamable HTTP.", ""),
        ("`GET /tools`", "The tools, as a page to read and search.", ""),
        ("`GET /ui`", "Pages for people; sign in with a token of scope `ops:read` or `ops:write`.", ""),
    ]
    beside = [
        (f"`{one['name']}`", one["in"], one.get("description", ""))
        for one in offered["components"]["parameters"].values()
    ]
    return (
        "# HTTP\n\nThe whole is at `/v1/openapi.json` of every server, as OpenAPI 3.1. A call is a JSON object of "
        'arguments; an answer is the tool\'s bare result, or `{"error":{"code","message"}}` with the status of '
        "[its refusal](refusals.md). The extension tools are there only with `--with-extensions`.\n\n"
        + table(("route", "what", "statuses"), rows)
        + "\n## Beside the arguments\n\n"
        + table(("name", "where", "meaning"), beside)
    )


def measured() -> str:
    """Render the metrics of ``shampoo serve``."""
    counted = metrics.Metrics()
    counted.tool_call(contract.TOOLS[0].name, metrics.DOORS[0], "ok", 0.0)
    kind = {"kind": "", "oldest_seconds": 0.0, **dict.fromkeys(metrics.STATUSES, 0)}
    status = {"kinds": [kind], "damaged": 0, "partial": False}
    queues = metrics._Queues({"default": metrics._Profile(status, {"used_memory": "0"})})
    rows = []
    for family in (*counted._registry.collect(), *queues.collect()):
        if not family.name.startswith("shampoo_"):
            continue  # what the process tells of itself, under names that are not ours
        labels = sorted({label for sample in family.samples for label in sample.labels if label != "le"})
        name = f"{family.name}_total" if family.type == "counter" else family.name
        rows.append((f"`{name}`", family.type, listed(labels, ""), family.documentation))
    return (
        "# Metrics\n\nWhat `/metrics` of `shampoo serve` tells, in Prometheus' text format. No label names a "
        f"principal, a project or a token. Of each profile the {metrics.LARGEST_KINDS} largest kinds are told apart; "
        "the rest are `other`. Every replica reads the same counts of the queues: take `max` of those over replicas, "
        "and `sum` of what a replica counts itself. Statuses are "
        + listed(metrics.STATUSES)
        + ".\n\n"
        + table(("metric", "type", "labels", "meaning"), rows)
    )
