"""Run a fleet while its processes are killed and Redis fails over.

Exits with status 0 if every check passed, 1 if one failed, and 2 if the run was too short to decide them all.
"""

import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.endurance.runner import Options, Run
from tests.support.long_run.runner import create_parser, parse_options, run_and_exit

MAX_PRINTED_PROBLEMS = 10


def _parse_options(argv: list[str]) -> Options:
    parser = create_parser("tests.endurance", __doc__, minutes=60, server="redis-server")
    parser.add_argument("--rate", type=float, default=500, help="required jobs a second (default: 500)")
    parser.add_argument(
        "--retention", type=float, default=0.5, help="scales the default limits, to reach them sooner (default: 0.5)"
    )
    parser.add_argument("--output", type=Path, default=Path("build"), help="for the report and plot (default: build)")
    args = parse_options(parser, argv)
    if args.minutes < 1 or args.rate <= 0 or args.retention <= 0:
        parser.error("--minutes must be at least 1, and --rate and --retention must be positive")
    return Options(args.minutes, args.rate, args.seed, args.server, args.retention, args.output)


def main(argv: list[str]) -> int:
    """Run the fleet and return the exit status. The logs are kept unless the run ends without a failure."""
    options = _parse_options(argv)
    options.output.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="endurance-"))
    print(f"logs in {directory}; report and plot in {options.output}", file=sys.stderr)
    with ExitStack() as stack:
        verdicts = Run(stack, options, directory).run()
    for name, verdict in verdicts.items():
        print(f"{verdict.result:9} {name}: {verdict.summary}")
        for problem in verdict.problems[:MAX_PRINTED_PROBLEMS]:
            print(f"{'':9} - {problem}")
    results = {verdict.result for verdict in verdicts.values()}
    if "failed" in results:
        return 1
    shutil.rmtree(directory, ignore_errors=True)
    return 2 if "undecided" in results else 0


if __name__ == "__main__":
    run_and_exit(main)
