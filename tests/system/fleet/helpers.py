"""A shell in a temporary folder, with the `shampoo` command and none of the user's settings."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from scripts.generate import ROOT
from tests.support.programs import require

GIT_CONFIG = "[user]\nname = Test\nemail = test@localhost\n[init]\ndefaultBranch = main\n"


class Terminal:
    """A command in the background, in a process group of its own. Its output goes to files."""

    def __init__(self, script: str, directory: Path, environment: dict[str, str], output: Path) -> None:
        self._stdout = output.with_suffix(".out")
        self._stderr = output.with_suffix(".err")
        *setup, command = script.strip().splitlines()
        arguments = ["bash", "-euc", "\n".join([*setup, f"exec {command}"])]
        with self._stdout.open("w") as stdout, self._stderr.open("w") as stderr:
            self.process = subprocess.Popen(
                arguments, cwd=directory, env=environment, stdout=stdout, stderr=stderr, start_new_session=True
            )

    @property
    def output(self) -> str:
        return self._stdout.read_text() + self._stderr.read_text()

    @property
    def steps(self) -> list[Any]:
        """The complete JSON lines printed so far."""
        return [json.loads(line) for line in self._stdout.read_text().split("\n")[:-1]]

    def kill(self, *, group: bool = False) -> None:
        """Send SIGKILL to the command alone, or also to the Git processes that it has started."""
        if group:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.kill()
        self.process.wait()


class Shell:
    """Runs scripts in `repo`. Programs in `bin` are on the path."""

    def __init__(self, folder: Path) -> None:
        require("git")
        self.folder = folder
        self.repo = folder / "repo"
        self.bin = folder / "bin"
        self._terminals: list[Terminal] = []
        self.repo.mkdir()
        self.bin.mkdir()
        (folder / "gitconfig").write_text(GIT_CONFIG)
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith(("SHAMPOO_", "GIT_", "MAKE"))
        }
        self.environment |= {
            "PATH": os.pathsep.join([str(self.bin), str(Path(sys.executable).parent), os.environ["PATH"]]),
            "PYTHONPATH": str(ROOT),
            "XDG_DATA_HOME": str(folder / "data"),
            "GIT_CONFIG_GLOBAL": str(folder / "gitconfig"),
            "GIT_CONFIG_NOSYSTEM": "1",
        }

    def run(self, script: str, directory: Path | None = None, **variables: str) -> str:
        """Return the stdout of a script, without its final newline. Raises `CalledProcessError`."""
        command = ["bash", "-euc", script]
        environment = self.environment | variables
        return subprocess.check_output(command, cwd=directory or self.repo, env=environment, text=True).rstrip("\n")

    def start(self, script: str, directory: Path | None = None, **variables: str) -> Terminal:
        """Run a script whose last line is a command that keeps running."""
        output = self.folder / f"terminal-{len(self._terminals)}"
        self._terminals.append(Terminal(script, directory or self.repo, self.environment | variables, output))
        return self._terminals[-1]

    def close(self) -> None:
        """Kill what still runs, and print all output for the report of a failed test."""
        for terminal in self._terminals:
            terminal.kill()
            print(f"--- {terminal.process.args!r}\n{terminal.output}")


def write_program(path: Path, source: str) -> None:
    path.write_text(source)
    path.chmod(0o755)
