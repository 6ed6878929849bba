"""Run `shampoo` with slow lookups that lead to loopback: ``python -m benchmarks.slow_dns SECONDS FILE ARGUMENT...``.

At its exit, it copies ``/proc/self/status``, which has its peak memory, to FILE.
"""

import runpy
import socket
import sys
import time
from pathlib import Path
from typing import Any
from unittest.mock import patch

from benchmarks.harness import HOST


def main(lookup_seconds: float, status_file: Path) -> None:
    """Run the command in `sys.argv`."""
    getaddrinfo = socket.getaddrinfo

    def look_up(host: str, *args: Any, **options: Any) -> Any:
        if host != HOST:
            time.sleep(lookup_seconds)
        return getaddrinfo(HOST, *args, **options)

    try:
        with patch.object(socket, "getaddrinfo", look_up):
            runpy.run_module("shampoo_queue.cli", run_name="__main__")
    finally:
        status_file.write_text(Path("/proc/self/status").read_text())


if __name__ == "__main__":
    main(float(sys.argv.pop(1)), Path(sys.argv.pop(1)))
