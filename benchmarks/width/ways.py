"""The ways to use a feature. Each function returns calls by interface, which a row of the table joins with `|`.

Addresses and command lines are templates, whose fields are the values of the case.
"""

import html
import json
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from typing import NamedTuple

from benchmarks.harness import BenchmarkError
from benchmarks.width.cases import Case
from benchmarks.width.site import Site
from shampoo_queue import Shampoo

LIBRARY, COMMAND_LINE, HTTP, MCP, DASHBOARD, REDIS_CLI = INTERFACES = (
    "library",
    "command line",
    "HTTP",
    "MCP",
    "dashboard",
    "redis-cli",
)
SERVED = (HTTP, MCP, DASHBOARD)  # by `shampoo serve`


class Reply(NamedTuple):
    """What a call returned."""

    output: object
    peak_kib: int = 0  # of the process that the call started, if any


Call = Callable[[Site, Case], Reply]
Ways = dict[str, Call]
Function = Callable[[Shampoo, Case], object]


def library(function: Function) -> Ways:
    """Call the library, connected to Redis."""
    return {LIBRARY: lambda site, case: Reply(function(site.profile.queue, case))}


def client(function: Function) -> Ways:
    """Call the library, connected to Redis or to `shampoo serve`."""
    return library(function) | {HTTP: lambda site, case: Reply(function(site.remote, case))}


def command(template: str) -> Ways:
    """Run `shampoo`."""
    return {COMMAND_LINE: lambda site, case: run_shampoo(site, *_split(template, case))}


def tool(name: str) -> Ways:
    """Call a tool with the case's arguments, through the four interfaces that offer every tool."""

    def run(site: Site, case: Case) -> Reply:
        return run_shampoo(site, "call", "--args", json.dumps(case.arguments), name)

    def post(site: Site, case: Case) -> Reply:
        return Reply(site.api.post(f"/v1/tools/{name}", json=case.arguments).raise_for_status().json())

    def call_mcp(site: Site, case: Case) -> Reply:
        params = {"name": name, "arguments": case.arguments}
        response = site.api.post("/mcp", json={"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})
        result = response.raise_for_status().json()["result"]
        if result.get("isError"):
            raise BenchmarkError(str(result))
        return Reply(result["structuredContent"])

    ways = library(lambda queue, case: queue.client().call(name, case.arguments))
    return ways | {COMMAND_LINE: run, HTTP: post, MCP: call_mcp}


def scrape(path: str) -> Ways:
    """Read metrics."""
    return {HTTP: lambda site, _case: Reply(site.scraper.get(path).raise_for_status().text)}


def page(template: str) -> Ways:
    """Load a page of the dashboard."""
    return {DASHBOARD: lambda site, case: Reply(_load(site, template, case))}


def form(template: str, action: str, /, **typed: str) -> Ways:
    """Load a page, submit its form whose address contains `action`, and load the page that follows."""

    def submit(site: Site, case: Case) -> Reply:
        pattern = f'<form method="post" action="([^"]*{action}[^"]*)"(.*?)</form>'
        found = re.search(pattern, _load(site, template, case), re.DOTALL)
        if not found:
            raise BenchmarkError(f"{template} has no form for {action}")
        hidden = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', found[2])
        fields = {name: html.unescape(value) for name, value in hidden} | typed
        return Reply(site.browser.post(html.unescape(found[1]), data=fields).raise_for_status().text)

    return {DASHBOARD: submit}


def fcall(template: str, *, to_the_end: bool = False) -> Ways:
    """Run a command in `redis-cli`. With `to_the_end`, repeat it for as long as it prints a cursor."""

    def run(site: Site, case: Case) -> Reply:
        name, *arguments = _split(template, case)
        start = ["redis-cli", "-u", site.server.url, "-e", "FCALL", f"shampoo_{name}", "1", "default", *arguments]
        outputs = [_run(site, *start).stdout]
        while to_the_end and (more := re.search("repeat with FROM (.+)", outputs[-1])):
            outputs.append(_run(site, *start, "FROM", more[1]).stdout)
        return Reply("".join(outputs))

    return {REDIS_CLI: run}


def run_shampoo(site: Site, *arguments: str) -> Reply:
    """Run the `shampoo` command. Raises `BenchmarkError` if it fails."""
    result = _run(site, sys.executable, "-m", "benchmarks.width.command", *arguments)
    return Reply(result.stdout, int(result.stderr.split()[-1]))


def _run(site: Site, *arguments: str) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(arguments, env=site.env, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8")
    if result.returncode != 0:
        raise BenchmarkError(f"exit status {result.returncode}: {result.stdout[-1000:]}{result.stderr[-1000:]}")
    return result


def _split(template: str, case: Case) -> list[str]:
    return [word.format_map(case.values) for word in shlex.split(template)]


def _load(site: Site, template: str, case: Case) -> str:
    return site.browser.get(template.format_map(case.values)).raise_for_status().text
