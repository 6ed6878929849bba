"""Make a check import its checkout's code, even if the repository is installed with `pip install -e`.

After such an install, `import shop` finds the user's own working tree. `pytest` would pass whatever an agent has done.
"""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from importlib.metadata import distributions
from pathlib import Path
from urllib.parse import unquote, urlsplit

TIMEOUT_SECONDS = 30


def prefer_checkout(check: str, repo: str) -> str:
    """Prefix the check command with a `PYTHONPATH` for its checkout, if the repository is installed as editable.

    A command that mentions `PYTHONPATH` itself is returned unchanged.
    """
    root = Path(repo)
    if "PYTHONPATH" in check or not root.is_absolute():
        return check
    folders = [folder for folder in _list_editable_folders() if folder.is_relative_to(root)]
    if not folders:
        return check
    entries = [f'"$PWD"/{shlex.quote(str(folder.relative_to(root)))}' for folder in sorted(set(folders))]
    return f'export PYTHONPATH={":".join(entries)}"${{PYTHONPATH:+:$PYTHONPATH}}"; {check}'


def _list_editable_folders() -> Iterator[Path]:
    """Installers record an editable project's folder in `direct_url.json` (PEP 610)."""
    for distribution in distributions(path=_read_import_path()):
        with suppress(ValueError, KeyError, TypeError, OSError):
            origin = json.loads(distribution.read_text("direct_url.json") or "")
            if origin["dir_info"]["editable"]:
                project = Path(unquote(urlsplit(origin["url"]).path)).resolve()
                yield project / "src" if (project / "src").is_dir() else project
                for file in distribution.files or ():
                    if file.suffix == ".pth":
                        yield from _list_pth_folders(Path(file.locate()))


def _list_pth_folders(file: Path) -> Iterator[Path]:
    """Read a `.pth` file as Python's `site` module does, but skip the lines that run code, such as import hooks."""
    with suppress(ValueError, OSError):
        for line in file.read_text("utf-8-sig").splitlines():
            if line.strip() and not line.startswith(("#", "import ", "import\t")):
                yield (file.parent / line.rstrip()).resolve()


def _read_import_path() -> list[str]:
    """Ask the Python on PATH, because shampoo itself may be installed in another environment."""
    python = shutil.which("python3") or shutil.which("python")
    if python is None:
        return []
    command = [python, "-c", r"import sys; print('\n'.join(sys.path))"]
    try:
        return subprocess.check_output(command, text=True, timeout=TIMEOUT_SECONDS).splitlines()
    except (OSError, subprocess.SubprocessError):
        return []
