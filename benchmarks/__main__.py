"""Run the benchmarks and print their results as Markdown tables."""

import argparse
import logging
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from benchmarks import (
    batches,
    commands,
    comparison,
    cost,
    database_peers,
    depth,
    drain,
    lowering,
    outbox,
    pipelines,
    pump,
    remote,
    report,
    resume,
    scale,
    startup,
    typed,
)
from benchmarks.harness import BenchmarkError, Options
from benchmarks.queues import QUEUES
from benchmarks.width.run import measure_width

BENCHMARKS: dict[str, Callable[[Options], report.Results]] = {
    "drain": drain.measure_drain,
    "peers": comparison.measure_peers,
    "production": comparison.measure_production,
    "latency": comparison.measure_latency,
    "memory": comparison.measure_memory,
    "depth": depth.measure_depth,
    "cost": cost.measure_instructions,
    "lowering": lowering.measure_lowering,
    "scale": scale.measure_scale,
    "pump": pump.measure_pump,
    "http": remote.measure_http,
    "typed": typed.measure_typed,
    "batches": batches.measure_batches,
    "pipelines": pipelines.measure_pipelines,
    "outbox": outbox.measure_outbox,
    "transactions": database_peers.measure_transactions,
    "workflows": database_peers.measure_workflows,
    "resume": resume.measure_resume,
    "startup": startup.measure_startup,
    "commands": commands.measure_commands,
    "width": measure_width,
}


def main(argv: list[str] | None = None) -> None:
    """Run the selected benchmarks. Exits with an error if any queue fails to install or run."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("benchmark", nargs="?", choices=BENCHMARKS, help="default: all")
    names = [*QUEUES, *database_peers.DATABASE_PEERS]
    parser.add_argument("--queues", nargs="+", choices=names, default=names, help="default: all")
    parser.add_argument("--server", default="redis-server", help="server binary (default: %(default)s)")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplier for job counts (default: 1)")
    parser.add_argument("--rounds", type=int, help="repetitions of timed measurements (default: 3; 15 for drain)")
    parser.add_argument("--baseline", type=Path, help="checkout that drain, startup and transactions compare with")
    parser.add_argument("--rows", default="", metavar="REGEX", help="rows of `width`, such as 'batch.*HTTP'")
    parser.add_argument("--publish", action="store_true", help="write the results into docs/")
    args = parser.parse_args(argv)
    if args.publish and "shampoo" not in args.queues:
        parser.error("--publish compares other queues with shampoo; add it to --queues")
    if args.publish and args.baseline and args.benchmark != "drain":
        parser.error("--publish describes only this version; leave out --baseline")
    if args.publish and args.rows:
        parser.error("--publish writes the whole table; leave out --rows")
    binary = os.path.abspath(args.server) if os.sep in args.server else args.server
    queues = [name for name in args.queues if name in QUEUES]
    peers = [name for name in args.queues if name not in QUEUES]
    try:
        for name in [args.benchmark] if args.benchmark else BENCHMARKS:
            rounds = args.rounds or (15 if name == "drain" else 3)
            options = Options(binary, queues, args.scale, rounds, args.baseline, args.rows, peers)
            conditions = report.describe_run(options)
            table = BENCHMARKS[name](options)
            print(f"## {name}\n\n{report.format_results(table)}\n")
            print(f"Results of {conditions.environment} {conditions.settings}\n", flush=True)
            if args.publish:
                report.publish(name, table, conditions)
    except BenchmarkError as error:
        sys.exit(f"benchmark failed: {error}")


if __name__ == "__main__":
    logging.getLogger("shampoo_queue").setLevel(logging.ERROR)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unwind, so that child processes are stopped
    main()
