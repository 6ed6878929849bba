"""`shampoo pump`."""

from __future__ import annotations

import gc
import re
from collections.abc import Callable
from typing import Any

import click

from shampoo_queue.cli.options import Command, raise_open_file_limit, require_extra
from shampoo_queue.cli.registry import UNIT_SECONDS
from shampoo_queue.cli.runner import EPILOG, Runner, worker_options
from shampoo_queue.contract import limit
from shampoo_queue.worker import Stats, Worker

# At the default, the collector keeps scanning the requests in flight, which takes a tenth of the CPU time.
GC_THRESHOLD = 50_000


class _CommaSeparated(click.types.StringParamType):
    def split_envvar_value(self, rv: str) -> list[str]:
        return rv.replace(",", " ").split()


def _parse_schedule(_context: click.Context, _option: click.Parameter, text: str) -> list[float]:
    """Convert a list such as "5s,1.5m" to seconds."""
    delays = []
    for delay in text.replace(",", " ").split():
        if not (match := re.fullmatch(r"([0-9]*\.?[0-9]+)([smhd]?)", delay)):
            raise click.BadParameter("expected durations separated by commas, such as 5s,5m,1h,1d")
        delays.append(float(match[1]) * UNIT_SECONDS[match[2]])
    return delays


@click.command(cls=Command, params=worker_options(), epilog=EPILOG)
@click.option("--kind", default="delivery", show_default=True, help="Kind of job to deliver.")
@click.option(
    "--allow-network",
    "networks",
    type=_CommaSeparated(),
    metavar="CIDR",
    multiple=True,
    envvar="SHAMPOO_PUMP_ALLOW_NETWORKS",
    show_envvar=True,
    help="Allow deliveries to this private network. Repeatable; comma-separated in the environment.",
)
@click.option("--secrets", metavar="FILE", envvar="SHAMPOO_PUMP_SECRETS", show_envvar=True, help="Signing secrets.")
@click.option(
    "--per-host",
    type=click.IntRange(1, limit("group_limit")),
    default=4,
    show_default=True,
    help="Parallel deliveries per project and host, across all pumps.",
)
@click.option(
    "--concurrency",
    type=click.IntRange(1, 10_000),
    default=1000,
    show_default=True,
    help="Parallel deliveries in total.",
)
@click.option(
    "--retry-schedule",
    metavar="DELAYS",
    default="5s,5m,1h,12h",
    show_default=True,
    callback=_parse_schedule,
    help="One delay per retry, up to four. The job fails after the last retry.",
)
@click.option(
    "--lease",
    type=click.IntRange(limit("lease_min"), limit("lease_max")),
    metavar="SECONDS",
    default=15,
    show_default=True,
    help="How long a crashed pump keeps its jobs.",
)
@click.option("--timeout", default=30.0, metavar="SECONDS", show_default=True, help="Time limit of one attempt.")
@click.option("--ca-file", metavar="FILE", help="Also trust the certificate authorities in this PEM file.")
@click.option(
    "--proxy",
    metavar="URL",
    envvar="SHAMPOO_PUMP_PROXY",
    show_envvar=True,
    help="Send through this HTTP proxy. It resolves names again, so it must block private addresses too.",
)
def pump(
    kind: str,
    networks: tuple[str, ...],
    secrets: str | None,
    per_host: int,
    concurrency: int,
    retry_schedule: list[float],
    lease: int,
    timeout: float,
    ca_file: str | None,
    proxy: str | None,
    **options: Any,
) -> int:
    """Deliver jobs as HTTP requests.

    A payload is a JSON object with "uri" and optional "method", "headers" and "body". Without "body", the payload
    itself is sent. Only public addresses are allowed by default, and redirects are not followed.

    A 2xx response completes the job. 408, 425, 429, 5xx and network errors are retried, for up to five attempts. Any
    other response fails the job.

    The secrets file is a JSON object that maps each project to a base64 secret (the whsec_ prefix is optional), a list
    of two secrets during rotation, or null for unsigned requests. "*" is the fallback. It is reloaded when it changes.
    """
    require_extra("pump", "aiohttp", "standardwebhooks")
    from shampoo_queue.pump import Pump, Sender, Signer, parse_networks

    def load() -> tuple[Worker, Callable[..., Stats]]:
        signer = Signer.read(secrets) if secrets else Signer.none()
        sender = Sender(allowed=parse_networks(networks), timeout_seconds=timeout, ca_file=ca_file, proxy=proxy)
        service = Pump(
            signer,
            sender=sender,
            kind=kind,
            per_host=per_host,
            concurrency=concurrency,
            retry_schedule=retry_schedule,
            lease_seconds=lease,
        )
        return service.worker, service.run

    raise_open_file_limit()
    thresholds = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD)
    try:
        return Runner("pump", quiet=True, **options).run(load)
    finally:
        gc.set_threshold(*thresholds)
