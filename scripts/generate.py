"""Write the generated files: the synchronous client and the Redis ACL files."""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parent.parent
ASYNC_CLIENT = ROOT / "shampoo_queue" / "client" / "asynchronous.py"
SYNC_CLIENT = ASYNC_CLIENT.with_name("synchronous.py")
SYNC_DOCSTRING = '"""The blocking API, generated from `asynchronous.py` by `make generate`. Do not edit."""'
# unasync renames any other AsyncName to SyncName.
SYNC_NAMES = {
    "AsyncShampoo": "Shampoo",
    "AsyncClient": "Client",
    "AsyncRegistry": "Registry",
    "AsyncOps": "Ops",
    "bind_async": "bind_sync",
}


def render_sync_client() -> str:
    """Return the source of the synchronous client."""
    import unasync

    with tempfile.TemporaryDirectory() as directory:
        unasync.unasync_files([str(ASYNC_CLIENT)], [unasync.Rule(str(ASYNC_CLIENT.parent), directory, SYNC_NAMES)])
        source = Path(directory, ASYNC_CLIENT.name).read_text("utf-8")
    source = re.sub(r'\A""".*?"""', SYNC_DOCSTRING, source, flags=re.DOTALL)
    return run_ruff(run_ruff(source, "check", "--select", "I", "--fix"), "format")


def run_ruff(source: str, *arguments: str) -> str:
    """Filter source code through ruff."""
    command = [sys.executable, "-m", "ruff", *arguments, "--stdin-filename", str(SYNC_CLIENT), "-"]
    return subprocess.run(command, input=source, encoding="utf-8", capture_output=True, check=True).stdout


def render_acl_files() -> dict[Path, str]:
    """Return the contents of each Redis ACL file."""
    # This imports the package, which may fail until the synchronous client has been regenerated.
    from deploy.redis import acl

    return {ROOT / "deploy" / "redis" / name: text for name, text in acl.rules().items()}


def update(files: dict[Path, str], check: bool) -> list[Path]:
    """Return the files that are out of date, and rewrite them unless `check` is set."""
    stale = [path for path, text in files.items() if not path.exists() or path.read_text("utf-8") != text]
    for path in stale:
        if check:
            print(f"{path.relative_to(ROOT)} is out of date: make generate", file=sys.stderr)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(files[path], "utf-8")
            print(f"wrote {path.relative_to(ROOT)}", file=sys.stderr)
    return stale


def main(arguments: list[str]) -> int:
    """Run the command line and return its exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is out of date")
    parser.add_argument("--client", action="store_true", help="only the synchronous client")
    options = parser.parse_args(arguments)
    stale = update({SYNC_CLIENT: render_sync_client()}, options.check)
    if not options.client:
        stale += update(render_acl_files(), options.check)
    return 1 if stale and options.check else 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
