"""Run a concurrent workload under faults and check every result. Exits with status 1 on a violation."""

from __future__ import annotations

import argparse
import gc
import json
import os
import random
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from shampoo_queue.transport import scripts
from tests.soak.checker import Violation
from tests.soak.faults import FAULTS
from tests.soak.progress import BOUND_SECONDS
from tests.soak.runner import Report, run_soak
from tests.support.commit import find_commit
from tests.support.servers import valkey

MAX_PRINTED_VIOLATIONS = 5


def main(argv: list[str]) -> int:
    """Run the soak test and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=3, help="duration (default: 3)")
    parser.add_argument("--seed", type=int, help="repeats the random choices of a run, but not its timing")
    parser.add_argument("--faults", nargs="*", choices=FAULTS, default=list(FAULTS), help="default: all")
    parser.add_argument("--server", help="server binary, such as redis-server (default: the embedded Valkey)")
    parser.add_argument("--scripting", choices=("auto", "functions", "evalsha"), help="how scripts are loaded")
    parser.add_argument("--report", type=Path, help="write a JSON report to this file after every round")
    args = parser.parse_args(argv)
    binary = shutil.which(args.server) if args.server else valkey()
    if binary is None:
        parser.error(f"{args.server} is not on PATH")
    if args.minutes <= 0:
        parser.error("--minutes must be positive")
    if args.scripting:
        os.environ["SHAMPOO_SCRIPTING"] = args.scripting  # the client processes inherit it
    if args.seed is None:
        args.seed = random.randrange(2**32)
        argv = [*argv, "--seed", str(args.seed)]
    print(f"to repeat this run: {parser.prog} {shlex.join(argv)}", flush=True)

    directory = Path(tempfile.mkdtemp(prefix="soak-"))
    report, started = Report(), time.monotonic()
    run = {"commit": find_commit(), "script_digest": scripts.library().digest, "seed": args.seed}
    try:
        for report in run_soak(directory, binary, args.minutes * 60, args.seed, args.faults):
            print(f"after round {report.rounds}: {_format_counts(report.counts)}", flush=True)
            if args.report:
                totals = {"seconds": round(time.monotonic() - started), **vars(report)}
                args.report.write_text(json.dumps(run | totals, indent=2, default=str) + "\n")
        if not (report.violations or report.counts["progress_checks"]):
            report.violations.append(Violation("no progress", ["the progress check never ran"]))
        if not (report.violations or report.counts["deleted_jobs"]):
            report.violations.append(Violation("retention", ["no job was deleted"]))
    finally:
        if not report.violations:
            shutil.rmtree(directory, ignore_errors=True)
    _print_summary(report, directory)
    return 1 if report.violations else 0


def _print_summary(report: Report, directory: Path) -> None:
    print(f"faults: {_format_counts(report.faults) or 'none'}")
    checks = report.counts["progress_checks"]
    print(f"progress: {checks} checks, longest wait {report.longest_wait_seconds:.1f} s (bound: {BOUND_SECONDS:g} s)")
    print("memory in MiB (first round, peak, last round):")
    for name, samples in report.memory.items():
        print(f"  {name:12}", *(f"{size / 2**20:7.1f}" for size in (samples[0], max(samples), samples[-1])))
    for violation in report.violations[:MAX_PRINTED_VIOLATIONS]:
        print(f"violation: {violation}")
    if report.violations:
        print(f"FAILED: {len(report.violations)} violations; journals, logs and data are in {directory}")
    else:
        print("passed: no violations")


def _format_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{count:,} {name.replace('_', ' ')}" for name, count in sorted(counts.items()))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unwind, so that child processes are stopped
    gc.freeze()  # collections need not visit the imported modules
    sys.exit(main(sys.argv[1:]))
