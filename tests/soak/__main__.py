"""Run a concurrent workload under faults and check every result. Exits with status 1 on a violation."""

import gc
import json
import os
import shutil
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
from tests.support.long_run.runner import create_parser, parse_options, run_and_exit

MAX_PRINTED_VIOLATIONS = 5


def main(argv: list[str]) -> int:
    """Run the soak test and return the exit status."""
    parser = create_parser("tests.soak", __doc__, minutes=3, server=None)
    parser.add_argument("--faults", nargs="*", choices=FAULTS, default=list(FAULTS), help="default: all")
    parser.add_argument("--scripting", choices=("auto", "functions", "evalsha"), help="how scripts are loaded")
    parser.add_argument("--report", type=Path, help="write a JSON report to this file after every round")
    args = parse_options(parser, argv)
    if args.scripting:
        os.environ["SHAMPOO_SCRIPTING"] = args.scripting  # the client processes inherit it

    directory = Path(tempfile.mkdtemp(prefix="soak-"))
    report, started = Report(), time.monotonic()
    run = {"commit": find_commit(), "script_digest": scripts.library().digest, "seed": args.seed}
    try:
        for report in run_soak(directory, args.server, args.minutes * 60, args.seed, args.faults):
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
    gc.freeze()  # collections need not visit the imported modules
    run_and_exit(main)
