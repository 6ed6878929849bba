"""The pages of ``shampoo serve``: its routes and its metrics."""

from __future__ import annotations

import asyncio
import tempfile

from prometheus_client.parser import text_string_to_metric_families

from scripts.reference.tables import listed, table
from shampoo_queue import AsyncShampoo, contract
from shampoo_queue.contract import EXTENSIONS
from shampoo_queue.operations.stats import UNFINISHED_STATUSES
from shampoo_queue.server import metrics, openapi


def http() -> str:
    """Render the routes of ``shampoo serve``."""
    offered = openapi.build_document((*contract.TOOLS, *EXTENSIONS))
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


async def _scrape_sample() -> str:
    """Scrape a temporary queue in which every metric has a sample."""
    sample = metrics.Metrics()
    sample.record_call("job_create", "http", "ok", 0.0)
    with tempfile.TemporaryDirectory() as folder:
        async with AsyncShampoo.connect(f"embedded://{folder}") as queue:
            await queue.registry.add_principal("docs", conductor=True, grants=[""])
            await queue.client("docs").job_create(kind="sample")
            return (await sample.render({queue.profile: queue})).decode()


def measured() -> str:
    """Render the metrics of ``shampoo serve``."""
    rows = []
    for family in text_string_to_metric_families(asyncio.run(_scrape_sample())):
        if not family.name.startswith("shampoo_") or family.name.endswith("_created"):
            continue  # what the process tells of itself, under names that are not ours
        labels = sorted({label for sample in family.samples for label in sample.labels if label != "le"})
        name = f"{family.name}_total" if family.type == "counter" else family.name
        rows.append((f"`{name}`", family.type, listed(labels, ""), family.documentation))
    return (
        "# Metrics\n\nWhat `/metrics` of `shampoo serve` tells, in Prometheus' text format. No label names a "
        f"principal, a project or a token. Of each profile the {metrics.MAX_KINDS} largest kinds are told apart; "
        "the rest are `other`. Every replica reads the same counts of the queues: take `max` of those over replicas, "
        "and `sum` of what a replica counts itself. Statuses are "
        + listed(UNFINISHED_STATUSES)
        + ".\n\n"
        + table(("metric", "type", "labels", "meaning"), rows)
    )
