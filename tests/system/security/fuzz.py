"""Look for bytes on which a parser fails, led by the lines that each input reaches: ``make fuzz SECONDS=60``.

It needs Atheris, which `make` installs; there is none for every machine that the project runs on.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from pathlib import Path

import atheris
import click


def hunt(name: str, seconds: int) -> None:
    """Try one parser in this process, which that ends."""
    with atheris.instrument_imports(["shampoo_queue"]):
        from tests.system.security.parsers import PARSERS
    parser = PARSERS[name]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "seed").write_bytes(parser.seed)
        limits = [f"-max_total_time={seconds}", "-max_len=4096", "-timeout=10", f"-artifact_prefix={folder}/"]
        atheris.Setup([sys.argv[0], *limits, folder], parser.survive)
        atheris.Fuzz()


@click.command()
@click.option("--seconds", default=60, show_default=True, help="How long for each of them.")
@click.option("--only", help="This one, in this process.")
def main(seconds: int, only: str | None) -> None:
    """Try every parser in a process of its own."""
    if only:
        hunt(only, seconds)
    from tests.system.security.parsers import PARSERS

    failed = False
    for name in PARSERS:
        words = [sys.executable, "-m", "tests.system.security.fuzz", "--seconds", str(seconds), "--only", name]
        ended = subprocess.run(words, capture_output=True, text=True, errors="replace")
        runs = re.search(r"Done (\d+) runs", ended.stderr)
        if ended.returncode or not runs:
            failed = True
            told = [line for line in (ended.stdout + ended.stderr).splitlines() if not line.startswith("INFO")]
            click.echo("\n".join(told[-40:]), err=True)
        click.echo(f"{name}: {f'{int(runs[1]):,} inputs' if runs else 'FAILED'}")
    sys.exit(failed)


if __name__ == "__main__":
    main()
