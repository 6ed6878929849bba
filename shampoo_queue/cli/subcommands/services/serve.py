"""The commands that offer the tools to other programs: `serve` and `mcp`."""

import asyncio
import gc
import logging
import os
import shlex
import socket
import sys
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from shampoo_queue.cli import streams, values
from shampoo_queue.cli.hosting.log_setup import log_options, log_to_stderr
from shampoo_queue.cli.invocation import Command, current
from shampoo_queue.cli.output import exit_now
from shampoo_queue.cli.shared_options import caller_options, connect, raise_open_file_limit, require_extra
from shampoo_queue.client.environment import DEFAULT_NAME, LOCAL_SCHEMES, REMOTE_SCHEMES, Environment, read_token
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError, Unauthenticated
from shampoo_queue.server.safe_logging import log
from shampoo_queue.server.sign_in_link import SignInLink
from shampoo_queue.transport.urls import is_loopback, redacted

if TYPE_CHECKING:  # the server's dependencies are optional and slow to import
    from shampoo_queue.server.auth import Verifier
    from shampoo_queue.server.service import ServerConfig

_MCP_PRINCIPAL = "that of the token, or else SHAMPOO_PRINCIPAL. Only the embedded server falls back to 'default'"
_EXIT_STATUSES = """\b
Exit status:
  0      stopped gracefully
  2      invalid usage or configuration
  3      Redis was unavailable at startup
  128+N  aborted by a second signal N: 130 for Ctrl-C, 143 for SIGTERM"""


@click.command(cls=Command, params=log_options(), epilog=_EXIT_STATUSES, context_settings={"show_default": True})
@click.option("--host", default="127.0.0.1", help="Address to listen on.")
@click.option("--port", type=click.IntRange(0, 65535), default=8080, help="Port to listen on; 0 picks a free one.")
@click.option("--tls-cert", metavar="FILE", help="Serve HTTPS with this certificate chain (PEM).")
@click.option("--tls-key", metavar="FILE", help="Private key for --tls-cert (PEM).")
@click.option("--behind-proxy", is_flag=True, help="Trust a proxy to terminate TLS and set X-Forwarded-For.")
@click.option(
    "--trusted-proxy",
    "trusted_proxies",
    metavar="ADDRESS",
    multiple=True,
    help="Address or network of the proxy, if not loopback. Implies --behind-proxy. Repeatable.",
)
@click.option("--root-path", metavar="PATH", default="", help="Prefix under which a proxy publishes the server.")
@click.option("--allow-host", "hosts", metavar="NAME", multiple=True, help="Also accept this Host header. Repeatable.")
@click.option("--allow-origin", "origins", metavar="ORIGIN", multiple=True, help="Allow this CORS origin. Repeatable.")
@click.option("--with-extensions", "extensions", is_flag=True, help="Offer the extension tools over MCP too.")
@click.option("--open-metrics", is_flag=True, help="Serve /metrics to loopback clients without a token.")
@click.option("--jwt-issuer", metavar="URL", help="Also accept JSON Web Tokens from this issuer.")
@click.option("--jwt-audience", metavar="URL", help="Required JWT audience, ideally this server's URL.")
@click.option("--jwt-keys", metavar="FILE|URL", help="The issuer's key set (JWKS).")
@click.option("--jwt-profile", metavar="NAME", default="default", help="Profile that JWT callers use.")
@click.option("--jwt-principal-claim", metavar="NAME", default="sub", help="JWT claim that names the principal.")
@click.option(
    "--calls-per-second", type=click.FloatRange(0.001, 1e6), help="Rate limit per principal. Unlimited by default."
)
@click.option(
    "--failed-logins-per-minute",
    "failed_per_minute",
    type=click.IntRange(min=1),
    default=60,
    help="Authentication failures per address and token that get a 401 instead of a 429.",
)
@click.option(
    "--limit-concurrency",
    type=click.IntRange(min=1),
    default=1000,
    help="Maximum concurrent requests and, separately, maximum waiting claims.",
)
@click.option(
    "--grace-seconds",
    type=values.duration,
    metavar="SECONDS",
    default=20,
    help="How long open requests may continue after a stop signal.",
)
def serve(limit_concurrency: int, log_level: str | None, log_format: str, **options: Any) -> None:
    """Serve the HTTP API, MCP, metrics and dashboard.

    Callers authenticate with a token from 'shampoo token issue', which determines their principal and profile. Several
    servers can share one Redis. On the embedded server, a terminal also gets a link that signs in to the dashboard.

    The URL is printed to stderr, and with --json also to stdout. On SIGTERM or Ctrl-C, the server refuses new
    connections and gives open requests --grace-seconds to finish. A second signal exits immediately.

    \b
    Examples:
      shampoo serve
      shampoo serve --host 0.0.0.0 --allow-host queue.example \\
        --tls-cert cert.pem --tls-key key.pem
    """
    options["behind_proxy"] |= bool(options["trusted_proxies"])
    options["root_path"] = options["root_path"].rstrip("/")
    if options["open_metrics"] and (options["behind_proxy"] or options["root_path"]):
        raise ConfigurationError(
            "--open-metrics cannot be combined with --behind-proxy or --root-path: every client could look local"
        )
    require_extra("serve", "cachetools", "jinja2", "prometheus_client", "starlette", "uvicorn")
    from shampoo_queue.server.run import Server, bind, format_url
    from shampoo_queue.server.service import ServerConfig, ToolService
    from shampoo_queue.util.open_files import share_of_open_files

    raise_open_file_limit()
    jwt_options = {name.removeprefix("jwt_"): options.pop(name) for name in list(options) if name.startswith("jwt_")}
    config = ServerConfig(
        verifier=_create_verifier(**jwt_options),
        concurrency=limit_concurrency,
        max_long_polls=share_of_open_files(limit_concurrency, 5),
        environment=current().environment,
        **options,
    )
    # Hide uvicorn's warnings, which are about malformed requests and unsupported protocol upgrades.
    logging.getLogger("uvicorn.error").setLevel(logging.ERROR)
    log_to_stderr(log_level or "info", log_format)
    with bind(config) as listener:
        if log_format == "text" and _is_private(config, listener):
            config = replace(config, sign_in_link=SignInLink())
        service = ToolService(current().resolve_url_to_serve(), config)
        announce = partial(_announce, format_url(config, listener), config.sign_in_link, log_format)
        server = Server(service, on_ready=announce, on_abort=exit_now)
        gc.freeze()  # keeps full collections short by excluding everything imported so far
        server.run([listener])


def _create_verifier(issuer: str | None, audience: str | None, keys: str | None, **options: Any) -> Verifier | None:
    if not (issuer or audience or keys):
        return None
    if not (issuer and audience and keys):
        raise ConfigurationError("--jwt-issuer, --jwt-audience and --jwt-keys must be used together")
    require_extra("jwt", "jwt", "cryptography")
    from shampoo_queue.server.jwt import JwtVerifier

    return JwtVerifier(issuer, audience, keys, **options)


def _is_private(config: ServerConfig, listener: socket.socket) -> bool:
    """Return whether one person runs the queue and the server on their own machine, and reads this output."""
    has_proxy_option = config.behind_proxy or config.root_path or config.hosts or config.origins
    if has_proxy_option or config.environment.principal is not None or not is_loopback(listener.getsockname()[0]):
        return False
    return current().resolve_url().startswith("embedded://") and sys.stderr is not None and sys.stderr.isatty()


def _format_token_command() -> str:
    invocation = current()
    command = ["shampoo", "token", "issue", invocation.environment.principal or DEFAULT_NAME, "--scope", "ops:write"]
    for option, value in (("url", invocation.url), ("url-file", invocation.url_file), ("profile", invocation.profile)):
        if value is not None:
            command += [f"--{option}", streams.redact(value)]
    return shlex.join(command)


def _announce(url: str, link: SignInLink | None, log_format: str) -> None:
    advice = f"dashboard: {url}/ui/ and sign in with the token from: {_format_token_command()}"
    if log_format == "json":
        log.info("serving %s", url)
        log.info("%s", advice)
    elif link:
        streams.log(f"serving {url}")
        # Write directly to stderr, because `streams.log` would mask the sign-in code as a credential.
        streams.write_stderr(f"dashboard: {url}/ui/sign-in?code={link.code} (signs in once, within ten minutes)\n")
    else:
        streams.log(f"serving {url}", advice)
    if current().json:
        streams.write_json({"url": url, "pid": os.getpid()})


@click.command(cls=Command, params=caller_options(default_principal=_MCP_PRINCIPAL))
@click.option("--with-extensions", is_flag=True, help="Also expose job_renew, job_get and the other extension tools.")
def mcp(with_extensions: bool) -> None:
    """Run an MCP server on stdin and stdout.

    The token in SHAMPOO_TOKEN determines the principal and the profile. With direct access to Redis you can use --as
    instead. With an https:// URL, calls are forwarded to that 'shampoo serve' instance, which needs a token.

    Exits with status 0 when the client closes stdin, 130 on SIGINT and 143 on SIGTERM.
    """
    invocation = current()
    # The token comes from the environment, because an option would show in the process list. Remove the variable, so
    # that child processes do not inherit it.
    token = os.environ.pop("SHAMPOO_TOKEN", "").strip() or None
    token = read_token() or token
    if token is not None and invocation.principal is not None:
        raise ConfigurationError("--as cannot be combined with SHAMPOO_TOKEN")
    url = invocation.resolve_url_to_serve()
    environment = invocation.environment
    if token is None and url.startswith(REMOTE_SCHEMES):
        raise ConfigurationError("an HTTP URL requires a token in SHAMPOO_TOKEN")
    client_id = environment.principal
    if token is None and client_id is None:
        # Fall back to the default principal only on an embedded or in-memory queue. On a shared server, a forgotten
        # token must not give an agent that principal's rights.
        if not url.startswith(LOCAL_SCHEMES):
            raise click.UsageError("Set SHAMPOO_TOKEN, or name a principal with --as; 'shampoo init' creates one.")
        client = connect().client()
        client.grants()  # the first call registers the default principal
        client_id = client.principal
    require_extra("mcp", "mcp", "cachetools", "starlette", "prometheus_client")
    from shampoo_queue.server.mcp import stdio
    from shampoo_queue.server.service import ServerConfig, ToolService

    if sys.stdout.isatty():
        streams.log("waiting for an MCP client on stdin; this command is normally started by the client")
    if token and url.startswith(REMOTE_SCHEMES):
        server = stdio.serve_remote(url, token, extensions=with_extensions, holder=environment.holder)
    else:
        service = ToolService(url, ServerConfig(extensions=with_extensions, environment=environment))
        server = stdio.serve_local(service, token=token, client_id=client_id or "")
    try:
        asyncio.run(server)
    except Unauthenticated:
        if token:
            advice = "check --url, or get a new one with 'shampoo token issue'"
            raise Unauthenticated(f"{redacted(url)} does not accept the token; {advice}") from None
        raise Unauthenticated(_advise_on_principal(client_id or "", environment, url)) from None


def _advise_on_principal(name: str, environment: Environment, url: str) -> str:
    """Return the message for an unknown principal, naming the server and the profile.

    The server may be the wrong one, because MCP clients often do not pass on variables such as SHAMPOO_URL.
    """
    server = redacted(url)
    profile = environment.profile
    project = DEFAULT_NAME if environment.project is None else environment.project
    rights = ["--as", name, "--project", project, "--worker-only"]
    command = shlex.join(["shampoo", "init", "--url", server, "--profile", profile, *rights])
    return (
        f"principal {safe_name(name)} is unknown or disabled in profile {profile} on {server}; "
        f"for another queue, pass --url or --profile; to set it up on this one, run: {command}"
    )
