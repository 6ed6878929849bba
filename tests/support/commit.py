"""The commit that a report describes."""

import subprocess
from pathlib import Path


def find_commit() -> str | None:
    """Return the commit, with ``-dirty`` after uncommitted changes, or None if git cannot tell."""
    command = ["git", "describe", "--always", "--dirty", "--abbrev=40", "--exclude=*"]
    try:
        return subprocess.check_output(command, cwd=Path(__file__).parent, text=True, stderr=subprocess.DEVNULL).strip()
    except OSError, subprocess.CalledProcessError:
        return None
