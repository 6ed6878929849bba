"""`shampoo pump`, which delivers jobs as HTTP requests."""

import gc
from collections.abc import Callable
from typing import Any

import click

from shampoo_queue.app.loading import load_function
from shampoo_queue.cli import values
from shampoo_queue.cli.hosting.runner import EPILOG, Runner, worker_options
from shampoo_queue.cli.invocation import Command, FilterOption
from shampoo_queue.cli.shared_options import raise_open_file_limit, require_extra
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker import Stats, Worker

# The pump's garbage collection threshold. At Python's default, the collector keeps scanning the requests in flight,
# which takes a tenth of the CPU time. A much higher value would let discarded connections pile up during an outage.
GC_THRESHOLD = 10_000


@click.command(
    cls=Command,
    params=worker_options(is_pump=True),
    epilog=EPILOG,
    several_profiles=True,
    context_settings={"show_default": True},
)
@click.option("--kind", cls=FilterOption, default=["delivery"], help="Kind of job to deliver.")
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
@click.option(
    "--secrets-from",
    metavar="MODULE:FUNCTION",
    envvar="SHAMPOO_PUMP_SECRETS_FROM",
    show_envvar=True,
    help="Instead of a file, ask this function for the secret or Destination of each attempt.",
)
@click.option(
    "--per-host",
    default=4,
    help="Parallel deliveries per project and host or group, across all pumps. "
    "It does not raise the limit of a group that a job was created with, which is 1 by default.",
)
@click.option("--concurrency", type=click.IntRange(1, 10_000), default=1000, help="Parallel deliveries in total.")
@click.option(
    "--retry-schedule",
    type=values.durations,
    help="One delay per retry. The job fails after the last, or when it has used the max_attempts that it was "
    "created with. By default a job has 5 attempts, and the delays are 5s,5m,1h,12h,12h,24h,24h.",
)
@click.option(
    "--lease-seconds",
    type=values.whole_seconds,
    default=15,
    metavar="SECONDS",
    help="How long a crashed pump keeps its jobs.",
)
@click.option(
    "--timeout",
    "timeout_seconds",
    type=values.duration,
    default=30.0,
    metavar="SECONDS",
    help="Time limit of one attempt.",
)
@click.option("--ca-file", metavar="FILE", help="Also trust the certificate authorities in this PEM file.")
@click.option(
    "--proxy",
    metavar="URL",
    envvar="SHAMPOO_PUMP_PROXY",
    show_envvar=True,
    help="Send through this HTTP proxy. It resolves names again, so it must block private addresses too.",
)
def pump(networks: tuple[str, ...], secrets: str | None, secrets_from: str | None, **options: Any) -> int:
    """Deliver jobs as HTTP requests.

    A payload is a JSON object with "uri" and optional "method", "headers" and "body". The body is a string. To send
    JSON, encode it as that string, and add a Content-Type header. Without "body", the payload itself is sent. Only
    public addresses are allowed by default, and redirects are not followed.

    \b
    Example, for a receiver on this machine:
      shampoo call job_enqueue --kind delivery \\
        --payload '{"uri": "http://127.0.0.1:9000/", "body": "order 17 shipped"}'
      shampoo pump --allow-network 127.0.0.0/8 --burst

    A 2xx response completes the job. 408, 425, 429, 5xx and network errors are retried, as --retry-schedule says. Any
    other response fails the job. During a job's first 24 hours, a 429 delays it without using an attempt.

    Failures are logged to stderr, and on a terminal so are successes. For a live view, run 'shampoo top'.

    To sign requests, give --secrets a file with a JSON object. It maps each project to a base64 secret (the whsec_
    prefix is optional), a list of two secrets during rotation, or null for unsigned requests. The key "*" covers all
    other projects. The file is reloaded when it changes.

    Receivers that share a secret can forge requests to each other. To give each its own, use --secrets-from. That
    function takes the job, and returns a secret, a list of two, or None to fail the job unsent. It may also return a
    shampoo_queue.pump.Destination, whose address and credentials replace the payload's. A 401 is then retried.
    """
    if secrets and secrets_from is not None:
        raise ConfigurationError("give --secrets or --secrets-from, not both; check their environment variables too")
    require_extra("pump", "aiohttp", "standardwebhooks")
    from shampoo_queue.pump import Pump, Sender, Signer, parse_networks

    settings = {
        name: options.pop(name) for name in ("kind", "per_host", "concurrency", "lease_seconds", "retry_schedule")
    }
    sender_settings = {name: options.pop(name) for name in ("timeout_seconds", "ca_file", "proxy")}
    allowed = " ".join(networks).replace(",", " ").split()

    def load() -> tuple[Worker, Callable[..., Stats]]:
        signer = Signer.none()
        if secrets:
            signer = Signer.read(secrets)
        elif secrets_from is not None:
            signer = Signer.lookup(load_function(secrets_from))
        sender = Sender(allowed=parse_networks(allowed), **sender_settings)
        service = Pump(signer, sender=sender, **settings)
        return service.worker, service.run

    raise_open_file_limit()
    gc.set_threshold(GC_THRESHOLD)
    return Runner(quiet=True, **options).run(load)
