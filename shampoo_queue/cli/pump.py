"""`shampoo pump`."""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Any

import click

from shampoo_queue.cli.options import Command, duration, raise_open_file_limit, require_extra
from shampoo_queue.cli.runner import EPILOG, Runner, worker_options
from shampoo_queue.worker import Stats, Worker

# At the default, the collector keeps scanning the requests in flight, which takes a tenth of the CPU time.
GC_THRESHOLD = 50_000


@click.command(cls=Command, params=worker_options(), epilog=EPILOG, context_settings={"show_default": True})
@click.option("--kind", default="delivery", help="Kind of job to deliver.")
@click.option(
    "--allow-network",
    "networks",
    metavar="CIDR",
    multiple=True,
    envvar="SHAMPOO_PUMP_ALLOW_NETWORKS",
    show_envvar=True,
    help="Allow deliveries to this private network. Repeatable or comma-separated.",
)
@click.option("--secrets", metavar="FILE", envvar="SHAMPOO_PUMP_SECRETS", show_envvar=True, help="Signing secrets.")
@click.option("--per-host", default=4, help="Parallel deliveries per project and host, across all pumps.")
@click.option("--concurrency", type=click.IntRange(1, 10_000), default=1000, help="Parallel deliveries in total.")
@click.option("--retry-schedule", default="5s,5m,1h,12h", help="One delay per retry, up to four. Then the job fails.")
@click.option("--lease", "lease_seconds", default=15, metavar="SECONDS", help="How long a crashed pump keeps its jobs.")
@click.option("--timeout", "timeout_seconds", default=30.0, metavar="SECONDS", help="Time limit of one attempt.")
@click.option("--ca-file", metavar="FILE", help="Also trust the certificate authorities in this PEM file.")
@click.option(
    "--proxy",
    metavar="URL",
    envvar="SHAMPOO_PUMP_PROXY",
    show_envvar=True,
    help="Send through this HTTP proxy. It resolves names again, so it must block private addresses too.",
)
def pump(networks: tuple[str, ...], secrets: str | None, **options: Any) -> int:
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

    settings = {name: options.pop(name) for name in ("kind", "per_host", "concurrency", "lease_seconds")}
    sender_settings = {name: options.pop(name) for name in ("timeout_seconds", "ca_file", "proxy")}
    delays = [duration(delay) for delay in options.pop("retry_schedule").replace(",", " ").split()]
    allowed = " ".join(networks).replace(",", " ").split()

    def load() -> tuple[Worker, Callable[..., Stats]]:
        signer = Signer.read(secrets) if secrets else Signer.none()
        sender = Sender(allowed=parse_networks(allowed), **sender_settings)
        service = Pump(signer, sender=sender, retry_schedule=delays, **settings)
        return service.worker, service.run

    raise_open_file_limit()
    gc.set_threshold(GC_THRESHOLD)
    return Runner("pump", quiet=True, **options).run(load)
