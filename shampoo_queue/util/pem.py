"""Apply the limit of files to the PEM files that OpenSSL opens by their path, and would read to their end."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from shampoo_queue.util.reading import Unreadable, decode, open_file, read_bytes


def check_pem_file(path: str, name: str = "") -> bytes:
    """Return a PEM file's content. Raises `ConfigurationError` for the problems that OpenSSL would not name."""
    with open_file(path, name) as file:
        content = read_bytes(file, "file")
        decode(content, errors="replace")  # OpenSSL skips other text, and NUL too
        if not content:
            raise Unreadable("it is empty")
        if b"-----\r" in content and b"\n" not in content.rstrip():
            raise Unreadable("its lines end with a carriage return alone; save it with line feeds")
    return content


@contextmanager
def open_pem_file(path: str) -> Iterator[str]:
    """Check a PEM file, and yield a path from which OpenSSL can read it once. OpenSSL reports a missing file itself."""
    if not os.path.exists(path):
        yield path
        return
    content = check_pem_file(path)
    if not Path(path).is_fifo():
        yield path
        return
    # The check has emptied the pipe. Refill another, because a temporary file would put a private key on the disk.
    reader, writer = os.pipe()
    threading.Thread(target=_fill_pipe, args=(writer, content), daemon=True).start()
    try:
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)


def _fill_pipe(descriptor: int, content: bytes) -> None:
    with suppress(BrokenPipeError), open(descriptor, "wb") as pipe:  # OpenSSL stops reading once it has a key
        pipe.write(content)
