"""Run many seeds of the simulation. Prints a JSON summary, and exits with status 1 if any seed fails."""

import argparse
import json
import multiprocessing
import os
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from shampoo_queue import Shampoo
from tests.system.simulation.run import Report, run_seed
from tests.system.simulation.server import copy_scripts

PROGRESS_INTERVAL = 100  # seeds


def main(argv: list[str]) -> int:
    """Run the seeds and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.simulation", description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run (default: 100)")
    parser.add_argument("--first", type=int, default=0, help="the first seed (default: 0)")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="default: one per core")
    parser.add_argument("--trace", action="store_true", help="print everything that happens to stderr")
    args = parser.parse_args(argv)
    if args.seeds < 1 or args.processes < 1:
        parser.error("--seeds and --processes must be positive")

    started_at = time.monotonic()
    reports = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="simulation-")))
        url = f"embedded://{folder / 'server'}"
        stack.callback(Shampoo.connect(url).close)  # keeps the server running between seeds
        pool = ProcessPoolExecutor(args.processes, multiprocessing.get_context("spawn"))
        stack.callback(pool.shutdown, cancel_futures=True)
        run = partial(run_seed, url, copy_scripts(folder / "lua"))
        for report in pool.map(run, range(args.first, args.first + args.seeds)):
            _print_report(report, args.trace)
            report.trace.clear()
            reports.append(report)
            if len(reports) % PROGRESS_INTERVAL == 0:
                print(f"{len(reports)} of {args.seeds} seeds, {time.monotonic() - started_at:.0f} s", file=sys.stderr)
    failures = {report.seed: report.violation for report in reports if report.violation}
    summary = {
        "first": args.first,
        "seeds": len(reports),
        "jobs": sum(report.jobs for report in reports),
        "deleted": sum(report.deleted for report in reports),
        "calls": sum(report.calls for report in reports),
        "simulated_seconds": round(sum(report.seconds for report in reports)),
        "seconds": round(time.monotonic() - started_at, 1),
        "failures": failures,
    }
    print(json.dumps(summary, indent=2))
    return 1 if failures else 0


def _print_report(report: Report, with_trace: bool) -> None:
    if with_trace:
        print("\n".join(report.trace), file=sys.stderr)
    if report.violation:
        print(report.describe(), file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
