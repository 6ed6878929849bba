"""Rewrite tests/constraints.txt with the newest releases that pip would install. `make constraints` runs this."""

import argparse
import json
import re
import subprocess
import sys
import tempfile
import tomllib

from scripts.lowest_versions import ENVIRONMENTS, PYPROJECT, list_requirements

CONSTRAINTS = PYPROJECT.parent / "tests" / "constraints.txt"
LOWEST_PYTHON = "3.11"
HEADER = """\
# The newest release of each package that make installs. Installations of shampoo_queue itself ignore this file.
# These are ceilings, so that an older platform or a lagging mirror can take an older release.
# `make constraints` rewrites the file. Run `make clean` and the tests before you commit it: see CONTRIBUTING.md.
"""


def resolve(python: str, *requirement_lists: list[str]) -> dict[str, str]:
    """Return the version of each package that pip chooses. If several lists need a package, the first one decides."""
    versions: dict[str, str] = {}
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([python, "-m", "venv", folder], check=True)
        command = [f"{folder}/bin/python", "-m", "pip", "--quiet", "--disable-pip-version-check", "install"]
        command += ["--prefer-binary", "--dry-run", "--ignore-installed", "--report", "-"]
        for number, requirements in enumerate(requirement_lists, 1):
            print(f"{python}: resolving environment {number} of {len(requirement_lists)}", file=sys.stderr)
            report = json.loads(subprocess.check_output([*command, *requirements], cwd=PYPROJECT.parent))
            for package in report["install"]:
                name = re.sub(r"[-_.]+", "-", package["metadata"]["name"]).lower()
                versions.setdefault(name, package["metadata"]["version"])
    del versions["shampoo-queue"]
    return versions


def format_ceilings(on_lowest: dict[str, str], on_newest: dict[str, str]) -> str:
    """Return the lines of the file, given the versions on the lowest and on the newest Python."""
    lines = []
    for name, version in sorted((on_lowest | on_newest).items()):
        if on_lowest.get(name, version) == version:
            lines.append(f"{name}<={version}\n")
        else:
            # Give the lowest Python its own ceiling. A shared one, at Django 6, would admit every future Django 5.2.
            lines.append(f'{name}<={on_lowest[name]}; python_version == "{LOWEST_PYTHON}"\n')
            lines.append(f'{name}<={version}; python_version > "{LOWEST_PYTHON}"\n')
    return "".join(lines)


def main() -> None:
    """Write the file, once every environment has been resolved."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("lowest_python")
    parser.add_argument("newest_python")
    arguments = parser.parse_args()
    build_tools = tomllib.loads(PYPROJECT.read_text())["build-system"]["requires"]
    development = [".[dev,docs]", *build_tools, "editables"]  # hatchling asks for the last one in `pip install -e`
    on_newest = resolve(arguments.newest_python, development)
    on_lowest = resolve(arguments.lowest_python, development, *map(list_requirements, ENVIRONMENTS.values()))
    CONSTRAINTS.write_text(HEADER + format_ceilings(on_lowest, on_newest))


if __name__ == "__main__":
    main()
