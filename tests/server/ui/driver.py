"""Start the Node program that drives Chromium."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.programs import require
from tests.system.interop import clients

DRIVER = Path(__file__).with_name("browser.cjs")
TIMEOUT_SECONDS = 240
VIEWPORTS = {"desktop": {"width": 1280, "height": 800}, "phone": {"width": 390, "height": 844}}


def name_pictures(folder: Path, name: str) -> str:
    """Return the start of the paths of a test's screenshots, which ``SHAMPOO_SCREENSHOTS`` can move to its folder."""
    return str(Path(os.environ.get("SHAMPOO_SCREENSHOTS") or folder).resolve() / name)


@contextmanager
def start_driver(url: str, home: Path, command: str, /, **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Start browser.cjs with an isolated home directory and send it a command."""
    request = {"command": command, "chromium": require("chromium"), "base": url, **options}
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "NODE_PATH": str(clients.package("."))}
    argv = [str(clients.node()), str(DRIVER)]
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as driver:
        assert driver.stdin
        try:
            driver.stdin.write(json.dumps(request))
            driver.stdin.close()
            driver.stdin = None
            yield driver
        finally:
            driver.kill()


def run_driver(url: str, home: Path, command: str, /, *changes: Callable[[], object], **options: Any) -> Any:
    """Run a command, make the next change whenever it is ready for one, and return its result."""
    with start_driver(url, home, command, **options) as driver:
        assert driver.stdout and driver.stderr
        for change in changes:
            assert driver.stdout.readline() == '"ready"\n', driver.stderr.read()
            change()
        out, err = driver.communicate(timeout=TIMEOUT_SECONDS)
    assert driver.returncode == 0, err
    report = json.loads(out)
    assert report["errors"] == []
    return report["result"]
