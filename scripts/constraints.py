"""Rewrite tests/constraints.txt with the newest releases that pip would install. `make constraints` runs this."""

import json
import re
import subprocess
import tempfile
import tomllib
import venv
from pathlib import Path

ROOT = Path(__file__).parent.parent
CONSTRAINTS = ROOT / "tests" / "constraints.txt"
HEADER = """\
# The newest release of each package that make installs. Installations of shampoo_queue itself ignore this file.
# These are ceilings, so that a later release cannot break the tests, which treat warnings as errors.
# `make constraints` rewrites the file. Run `make clean` and the tests before you commit it: see CONTRIBUTING.md.
"""


def resolve(requirements: list[str]) -> dict[str, str]:
    """Return the version of each package that pip would choose in a new environment."""
    with tempfile.TemporaryDirectory() as folder:
        venv.create(folder, with_pip=True)
        command = [f"{folder}/bin/python", "-m", "pip", "--quiet", "--disable-pip-version-check", "install"]
        command += ["--prefer-binary", "--dry-run", "--ignore-installed", "--report", "-"]
        report = json.loads(subprocess.check_output([*command, *requirements], cwd=ROOT))
    packages = [package["metadata"] for package in report["install"]]
    return {re.sub(r"[-_.]+", "-", package["name"]).lower(): package["version"] for package in packages}


def main() -> None:
    """Write the file."""
    build_tools = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    versions = resolve([".[dev,docs]", *build_tools, "editables"])  # hatchling asks for the last in `pip install -e`
    del versions["shampoo-queue"]
    CONSTRAINTS.write_text(HEADER + "".join(f"{name}<={version}\n" for name, version in sorted(versions.items())))


if __name__ == "__main__":
    main()
