"""The command line of a long run, and what its report says about the server."""

import argparse
import random
import shlex
import shutil
import signal
import sys
from collections.abc import Callable
from typing import NoReturn

from tests.support.servers import Server, valkey


def create_parser(package: str, description: str, *, minutes: float, server: str | None) -> argparse.ArgumentParser:
    """Return a parser with the options that every run has. Without a `server`, the default is the embedded Valkey."""
    parser = argparse.ArgumentParser(prog=f"python -m {package}", description=description)
    parser.add_argument("--minutes", type=float, default=minutes, help=f"duration (default: {minutes:g})")
    parser.add_argument("--seed", type=int, help="repeats the random choices of a run, but not its timing")
    parser.add_argument("--server", default=server, help=f"server binary (default: {server or 'the embedded Valkey'})")
    return parser


def parse_options(parser: argparse.ArgumentParser, argv: list[str]) -> argparse.Namespace:
    """Return the options, with a seed and the server's path, and print the command that repeats the run."""
    options = parser.parse_args(argv)
    binary = shutil.which(options.server) if options.server else valkey()
    if binary is None:
        parser.error(f"{options.server} is not on PATH")
    options.server = binary
    if options.minutes <= 0:
        parser.error("--minutes must be positive")
    if options.seed is None:
        options.seed = random.randrange(2**32)
        argv = [*argv, "--seed", str(options.seed)]
    print(f"to repeat this run: {parser.prog} {shlex.join(argv)}", flush=True)
    return options


def run_and_exit(main: Callable[[list[str]], int]) -> NoReturn:
    """Exit with the status that `main` returns. A stop signal unwinds it, so that it stops its fleet."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)


def describe_server(server: Server) -> str:
    """Return a server's product and version."""
    info = server.call("INFO", "server")
    if "valkey_version" in info:
        return f"Valkey {info['valkey_version']}"
    return f"Redis {info['redis_version']}"
