"""Files that are too large to read whole, and pipes in the place of files."""

import os
import threading
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

LARGE_BYTES = 2**26


def enlarge(path: Path) -> None:
    """Extend a file with a hole, which takes no space on the disk."""
    os.truncate(path, LARGE_BYTES)


@contextmanager
def in_little_memory() -> Iterator[None]:
    """Fail if the block holds as much as half of an enlarged file."""
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < LARGE_BYTES / 2
    finally:
        tracemalloc.stop()


def write_pipe(path: Path, content: bytes) -> str:
    """Create a named pipe that gives its first reader this content, and return its path."""

    def write() -> None:
        with suppress(BrokenPipeError):
            path.write_bytes(content)

    os.mkfifo(path)
    threading.Thread(target=write, daemon=True).start()
    return str(path)
