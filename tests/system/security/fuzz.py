"""Coverage-guided fuzzing of the parsers. Run it with ``make fuzz``, which installs Atheris."""

import multiprocessing
import os
import re
import sys
import tempfile
from pathlib import Path
from typing import IO

import atheris
import click

with atheris.instrument_imports(["shampoo_queue"]):
    from tests.system.security.parsers import PARSERS


def fuzz_parser(name: str, seconds: int, folder: Path, log: IO[bytes]) -> None:
    """Fuzz one parser, keeping its corpus in ``folder``. libFuzzer exits the process when it is done."""
    os.dup2(log.fileno(), sys.stderr.fileno())
    (folder / "seed").write_bytes(PARSERS[name].seed)
    limits = [f"-max_total_time={seconds}", "-max_len=4096", "-timeout=10", f"-artifact_prefix={folder}/"]
    atheris.Setup([sys.argv[0], *limits, str(folder)], PARSERS[name].accepts)
    atheris.Fuzz()


@click.command()
@click.option("--seconds", default=60, show_default=True, help="Time per parser.")
def main(seconds: int) -> None:
    """Fuzz each parser in a child process."""
    failed = False
    for name in PARSERS:
        with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile() as log:
            child = multiprocessing.get_context("fork").Process(
                target=fuzz_parser, args=(name, seconds, Path(folder), log)
            )
            child.start()
            child.join()
            log.seek(0)
            output = log.read().decode(errors="replace")
        if child.exitcode == 0 and (runs := re.search(r"Done (\d+) runs", output)):
            click.echo(f"{name}: {int(runs[1]):,} inputs")
        else:
            failed = True
            click.echo(f"{name}: FAILED\n{output[-4000:]}")
    sys.exit(failed)


if __name__ == "__main__":
    main()
