"""Run the benchmarks and print their results as Markdown tables."""

from __future__ import annotations

import argparse
import logging
import os
import platform
import signal
import sys
from datetime import date

from benchmarks import comparison, cost, depth, pump, remote, typed
from benchmarks.harness import BenchmarkError, Options, format_table, run_server
from benchmarks.queues import QUEUES
from shampoo_queue import __version__

BENCHMARKS = {
    "peers": comparison.measure_throughput,
    "latency": comparison.measure_latency,
    "memory": comparison.measure_memory,
    "depth": depth.measure_depth,
    "cost": cost.measure_instructions,
    "pump": pump.measure_pump,
    "http": remote.measure_http,
    "typed": typed.measure_typed,
}


def main(argv: list[str] | None = None) -> None:
    """Run the selected benchmarks. Exits with an error if any queue fails to install or run."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("benchmark", nargs="?", choices=BENCHMARKS, help="default: all")
    parser.add_argument("--queues", nargs="+", choices=QUEUES, default=list(QUEUES), help="default: all")
    parser.add_argument("--server", default="redis-server", help="server binary (default: %(default)s)")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplier for job counts (default: 1)")
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of timed measurements (default: 3)")
    args = parser.parse_args(argv)
    binary = os.path.abspath(args.server) if os.sep in args.server else args.server
    options = Options(binary, args.queues, args.scale, args.rounds)
    try:
        with run_server(options.server) as server:
            machine = f"Python {platform.python_version()}, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}"
            print(f"{date.today()}: shampoo_queue {__version__}, {server.version}, {machine}", flush=True)
        for name in [args.benchmark] if args.benchmark else BENCHMARKS:
            print(f"\n## {name}\n\n{format_table(BENCHMARKS[name](options))}", flush=True)
    except BenchmarkError as error:
        sys.exit(f"benchmark failed: {error}")


if __name__ == "__main__":
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unwind, so that child processes are stopped
    main()
