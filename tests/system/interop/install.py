"""Install third-party clients from their lock files into ``.interop``, or into ``$SHAMPOO_INTEROP``."""

import hashlib
import os
import shutil
import subprocess
import venv
from pathlib import Path

import click

from tests.support.programs import require

LOCKS = Path(__file__).parent / "locks"
FOLDER = Path(os.environ.get("SHAMPOO_INTEROP") or Path(__file__).parents[3] / ".interop")

# The lock files of each environment. "node" has the JavaScript clients, the browser driver and Node itself.
ENVIRONMENTS = {
    "node": ("package.json", "package-lock.json"),
    "python-sdk": ("python-sdk.txt",),
    "pydantic-ai": ("pydantic-ai.txt",),
    "schemathesis": ("schemathesis.txt",),
    "openapi": ("openapi.txt",),
    "deploy": ("deploy.txt",),
    "agents": ("agents/package.json", "agents/package-lock.json"),
    "wagtail": ("wagtail.txt",),
}


def hash_locks(name: str) -> str:
    """Return the digest of an environment's lock files."""
    return hashlib.sha256(b"".join((LOCKS / file).read_bytes() for file in ENVIRONMENTS[name])).hexdigest()


def is_installed(name: str) -> bool:
    """Return whether an environment was installed from the current lock files."""
    stamp = FOLDER / name / "installed"
    return stamp.exists() and stamp.read_text() == hash_locks(name)


def install(name: str) -> None:
    """Install one environment from scratch. Raises `subprocess.CalledProcessError`."""
    folder = FOLDER / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    is_npm = ENVIRONMENTS[name][0].endswith("package.json")
    (_install_node if is_npm else _install_python)(name, folder)
    (folder / "installed").write_text(hash_locks(name))


def _install_node(name: str, folder: Path) -> None:
    for file in ENVIRONMENTS[name]:
        shutil.copy(LOCKS / file, folder)
    flags = ("--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
    # Not `npm ci`: it rejects a lock file that lacks optional packages for other platforms.
    subprocess.run([require("npm"), "install", *flags], cwd=folder, check=True)


def _install_python(name: str, folder: Path) -> None:
    venv.create(folder, with_pip=True)
    flags = ("-q", "--no-deps", "--disable-pip-version-check")
    subprocess.run([folder / "bin/python", "-m", "pip", "install", *flags, "-r", LOCKS / f"{name}.txt"], check=True)


@click.command()
@click.argument("tier", type=click.Choice(["integration", "all"]), default="integration")
def main(tier: str) -> None:
    """Install the environments that a test tier needs, unless they are up to date."""
    for name in ENVIRONMENTS if tier == "all" else ["node", "pydantic-ai"]:
        if not is_installed(name):
            click.echo(f"installing {name}")
            install(name)


if __name__ == "__main__":
    main()
