"""The command behind `make test-partitions`."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import closing
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

import click

from tests.support.programs import PARTITIONS, exit_if_missing
from tests.system.partitions.network import Network
from tests.system.partitions.scenario import Run, Scenario

MAX_MINUTES = 20
SCENARIOS = [
    "single/moved/memory",
    "sentinel/silent/memory",
    "sentinel/silent/replicated:1",
    "sentinel/isolated/memory",
    "sentinel/isolated/replicated:1",
    "sentinel/mute/replicated:1",
    "sentinel/deaf-client/memory",
    "sentinel-apart/split/replicated:1",
    "sentinel-apart/split/replicated:2",
    "cluster/silent/memory",
    "cluster/silent/replicated:1",
    "cluster/isolated/memory",
    "cluster/isolated/replicated:1",
]


def run_scenario(name: str) -> dict[str, Any]:
    """Return a scenario's report. If it has problems, print the end of each log before the logs are deleted."""
    with tempfile.TemporaryDirectory(prefix="partitions-") as folder, closing(Network(Path(folder))) as network:
        try:
            report = Run(network, Scenario(*name.split("/"))).execute()
        except (TimeoutError, subprocess.SubprocessError) as error:
            report = {"problems": [str(error)]}
        if report["problems"]:
            for log in sorted(network.folder.glob("*.log")):
                for line in log.read_text().splitlines()[-15:]:
                    click.echo(f"{log.stem}: {line}", err=True)
        return report


def check_machine() -> None:
    """Exit with an explanation unless this machine can make the hosts."""
    needs = "These tests need Linux and root, because they make network namespaces."
    if sys.platform != "linux" or os.geteuid() != 0:
        sys.exit(needs)
    exit_if_missing(PARTITIONS)
    if subprocess.run(["unshare", "--net", "--mount", "true"], check=False).returncode:
        sys.exit(f"{needs} In a container, root must be privileged.")


@click.command()
@click.argument("pattern", default="*")
def main(pattern: str) -> None:
    """Run the scenarios that match PATTERN, such as 'sentinel/*', and print a line of JSON for each."""
    names = [name for name in SCENARIOS if fnmatch(name, pattern)]
    if not names:
        raise click.UsageError(f"no scenario matches {pattern!r}; there are {', '.join(SCENARIOS)}")
    check_machine()
    # This process connects too, and must use the same profile and principal as the clients.
    for variable in list(os.environ):
        if variable.startswith("SHAMPOO_"):
            del os.environ[variable]
    for signum in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(signum, signal.default_int_handler)
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"not finished after {MAX_MINUTES} minutes"))
    signal.alarm(60 * MAX_MINUTES)

    failed = 0
    for number, name in enumerate(names, 1):
        click.echo(f"{number} of {len(names)}: {name}", err=True)
        report = run_scenario(name)
        click.echo(json.dumps({"scenario": name} | report))
        failed += bool(report["problems"])
    click.echo(f"{len(names) - failed} passed, {failed} failed", err=True)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
