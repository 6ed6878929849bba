"""`shampoo mcp`."""

from __future__ import annotations

import asyncio
import os
import sys

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.options import Command, caller_options, connect, current, require_extra
from shampoo_queue.client.environment import LOCAL_SCHEMES, REMOTE_SCHEMES
from shampoo_queue.contract.errors import ConfigurationError


@click.command(cls=Command, params=caller_options())
@click.option("--with-extensions", is_flag=True, help="Also expose job_renew, job_get and the other extension tools.")
def mcp(with_extensions: bool) -> None:
    """Run an MCP server on stdin and stdout.

    The token in SHAMPOO_TOKEN determines the principal and the profile. With direct access to Redis you can use --as
    instead. With an https:// URL, calls are forwarded to that 'shampoo serve' instance, which needs a token.

    Exits with status 0 when the client closes stdin, 130 on SIGINT and 143 on SIGTERM.
    """
    invocation = current()
    # Not an option, so that it stays out of the process list. Removed so that child processes do not inherit it.
    token = os.environ.pop("SHAMPOO_TOKEN", "").strip() or None
    if token is not None and invocation.principal is not None:
        raise ConfigurationError("--as cannot be combined with SHAMPOO_TOKEN")
    url, environment = invocation.resolve_url(), invocation.environment
    if token is None and url.startswith(REMOTE_SCHEMES):
        raise ConfigurationError("an HTTP URL requires a token in SHAMPOO_TOKEN")
    client_id = environment.principal
    if token is None and client_id is None:
        if not url.startswith(LOCAL_SCHEMES):  # a forgotten token must not widen an agent's rights
            raise click.UsageError("Set SHAMPOO_TOKEN, or name a principal with --as; 'shampoo init' creates one.")
        client = connect().client()
        client.grants()  # sets up the local principal
        client_id = client.client_id
    require_extra("mcp", "mcp", "cachetools", "limits", "starlette", "prometheus_client")
    from shampoo_queue.server.mcp import stdio
    from shampoo_queue.server.service import ServerConfig, ToolService

    if sys.stdout.isatty():
        streams.log("waiting for an MCP client on stdin; this command is normally started by the client")
    if token and url.startswith(REMOTE_SCHEMES):
        server = stdio.serve_remote(url, token, extensions=with_extensions, holder=environment.holder)
    else:
        service = ToolService(url, ServerConfig(extensions=with_extensions, durability=invocation.write_options))
        server = stdio.serve_local(
            service, token=token, client_id=client_id or "", profile=environment.profile, holder=environment.holder
        )
    asyncio.run(server)
