"""Make the environment of each peer from its pinned file, and tell where a measurement was taken."""

from __future__ import annotations

import json
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any

from benchmarks.servers import Server

HERE = Path(__file__).parent


class Environments:
    """The peers' environments in a folder, each made from its pinned file."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder = folder or Path(tempfile.gettempdir(), f"shampoo-bench-{os.getuid()}")

    def ready(self, env: str) -> bool:
        """Tell whether the environment stands and was made from what the file says now."""
        if not env:
            return True
        with suppress(FileNotFoundError):
            return (self.folder / env / "made-from").read_text() == self._pinned(env).read_text()
        return False

    def make(self, env: str) -> None:
        """Install an environment anew; raise RuntimeError with the installer's last words when that fails."""
        target = self.folder / env
        shutil.rmtree(target, ignore_errors=True)
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if self.folder.stat().st_uid != os.getuid():
            raise RuntimeError("the folder of the environments belongs to another user")
        pinned = self._pinned(env)
        if env == "node":
            target.mkdir()
            shutil.copy(pinned, target)
            _run("npm", "install", "--no-audit", "--no-fund", "--prefix", str(target))
        else:
            _run(sys.executable, "-m", "venv", str(target))
            _run(str(target / "bin" / "pip"), "install", "-q", "--disable-pip-version-check", "-r", str(pinned))
        (target / "made-from").write_text(pinned.read_text())

    def bin(self, env: str) -> str:
        return str(self.folder / env / "bin" if env else Path(sys.executable).parent)

    def versions(self, env: str) -> dict[str, str]:
        """Give the pinned versions of an environment."""
        if env == "node":
            found: dict[str, str] = json.loads(self._pinned(env).read_text())["dependencies"]
            return found
        lines = self._pinned(env).read_text().split()
        return dict(line.split("==") for line in lines)

    def _pinned(self, env: str) -> Path:
        return HERE / "requirements" / ("node/package.json" if env == "node" else f"{env}.txt")


def _run(*command: str) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True)
    except FileNotFoundError:
        raise RuntimeError(f"{command[0]} is not on PATH") from None
    if done.returncode:
        raise RuntimeError((done.stderr or done.stdout).strip()[-300:])


def versions(servers: Mapping[str, Server], envs: Iterable[str], environments: Environments) -> dict[str, Any]:
    """Give the versions of servers by engine, of this project's packages, and of the peers' by environment."""
    found: dict[str, Any] = {
        "engines": {engine: server.version for engine, server in servers.items()},
        "ours": {name: version(name) for name in ("shampoo_queue", "redis", "hiredis")},
        "peers": {env: environments.versions(env) for env in sorted(envs)},
    }
    if "node" in found["peers"]:
        found["node"] = subprocess.check_output(["node", "--version"], text=True).strip()  # noqa: S607
    return found


def machine() -> dict[str, Any]:
    return {
        "cores": os.cpu_count(),
        "system": platform.system(),
        "processor": platform.machine(),
        "python": platform.python_version(),
    }
