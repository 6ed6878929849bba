"""A user's folder: an embedded queue, a Git repository with a plan, and the files that commands keep."""

import importlib
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent
CLI = ("-m", "shampoo_queue.cli")
REPO = "https://git.example/shop.git"  # Git rewrites it to the folder, so that the stored lanes name no local path
CONDUCT = (*CLI, "conduct", "search.toml")
AGENT = 'echo done > "$SHAMPOO_JOB_ID.txt" && git add -A && git commit -q -m work'
WORK = (*CLI, "work", "--kind=code", "--checkout", f"--allow-repo={REPO}", f"--exec={AGENT}")


def call_here(module: str, function: str) -> None:
    """Do in this process what `Folder.call` does in a new one."""
    sys.path.append(str(HERE))
    getattr(importlib.import_module(module), function)()


@dataclass
class Folder:
    """Runs the code of the source tree ``tree`` in ``path``."""

    path: Path
    tree: Path

    @property
    def url(self) -> str:
        return f"embedded://{self.path}/queue"

    def build_environment(self, profile: str) -> dict[str, str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("SHAMPOO_", "GIT_"))}
        return environment | {
            "PYTHONPATH": str(self.tree),
            "XDG_DATA_HOME": str(self.path / "data"),
            "HOME": str(self.path),
            "SHAMPOO_URL": self.url,
            "SHAMPOO_PROFILE": profile,
            "SHAMPOO_HOLDER": "host/1",
            "SHAMPOO_OPERATOR": "operator",
        }

    @contextmanager
    def start(self, profile: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        """Run Python with these arguments until the block ends."""
        environment = self.build_environment(profile)
        command = [sys.executable, *arguments]
        with subprocess.Popen(command, cwd=self.path, env=environment, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.terminate()

    def run(self, profile: str, *arguments: str) -> str:
        """Run Python with these arguments, and return its output."""
        with self.start(profile, *arguments) as process:
            output = process.communicate()[0]
        assert process.returncode == 0, output
        return output

    def call(self, module: str, function: str) -> None:
        """Call a function of a module beside this one, on the profile of the module's name.

        Tasks are stored under their module's name, so it cannot be a script.
        """
        self.run(module, "-c", f"import sys; sys.path.append({str(HERE)!r}); import {module}; {module}.{function}()")

    def configure_git(self) -> None:
        (self.path / ".gitconfig").write_text(
            f'[user]\nname = Test\nemail = test@example.com\n[url "{self.path}/shop.git"]\ninsteadOf = {REPO}\n'
        )
