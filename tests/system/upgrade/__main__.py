"""The command behind `make test-upgrade`."""

import subprocess
import tempfile
from pathlib import Path

import click

from tests.support.programs import require
from tests.system.upgrade.fleet import UpgradeFailed
from tests.system.upgrade.migration import migrate, read_schema
from tests.system.upgrade.rolling import roll

ROOT = Path(__file__).resolve().parents[3]


def check_out(ref: str, target: Path) -> None:
    """Write the files of a commit to a new folder, without touching the repository."""
    git = require("git")
    resolved = subprocess.run(
        [git, "rev-parse", "--verify", "--quiet", f"{ref}^{{commit}}"], cwd=ROOT, capture_output=True, text=True
    )
    if resolved.returncode:
        raise click.UsageError(f"{ref!r} is not a commit: name a tag, branch or hash, as in FROM=HEAD~1")
    subprocess.run([git, "clone", "--quiet", "--shared", "--no-checkout", ROOT, target], check=True)
    subprocess.run([git, "checkout", "--quiet", "--detach", resolved.stdout.strip()], cwd=target, check=True)


@click.command()
@click.argument("ref")
def main(ref: str) -> None:
    """Check an upgrade from the commit REF to the working tree. With one schema, also a mixed fleet and a rollback."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name).resolve()
        old = folder / "old"
        check_out(ref, old)
        try:
            if read_schema(old) == read_schema(ROOT):
                click.echo(roll(old, ROOT, folder / "rolling"))
                click.echo(f"from the working tree back to {ref}: {migrate(ROOT, old, folder / 'back')}")
            click.echo(f"from {ref} to the working tree: {migrate(old, ROOT, folder / 'forward')}")
        except UpgradeFailed as error:
            raise click.ClickException(str(error)) from None


if __name__ == "__main__":
    main()
