"""Standard stream I/O that copes with closed pipes, full disks, unusual encodings and untrusted text."""

import io
import json
import os
import re
import select
import stat
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any, TextIO, TypeGuard

from shampoo_queue.util.masking import mask_credentials, mask_environment

# Control characters, line separators, bidirectional overrides and lone surrogates.
_UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")

# Called before each write, so that a progress bar can erase itself first.
before_write: list[Callable[[], None]] = []


class OutputClosed(Exception):
    """The reader closed stdout, as `head` does. This is not an error unless the output reported a failure."""


class OutputError(Exception):
    """Writing to stdout failed, for example because the disk is full."""


def reserve_descriptors() -> None:
    """Reopen closed standard descriptors, so that a socket or lock file cannot take their numbers."""
    descriptor = os.open(os.devnull, os.O_RDWR)  # takes the lowest free number
    while descriptor <= 2:
        descriptor = os.open(os.devnull, os.O_RDWR)
    os.close(descriptor)
    # If stdout was closed at startup, make it a pipe without a reader, so that writing raises `OutputClosed`.
    if sys.stdout is None:
        read_end, write_end = os.pipe()
        os.dup2(write_end, 1)
        os.close(read_end)
        os.close(write_end)
    sys.stdout = sys.stdout or os.fdopen(1, "w", closefd=False)
    sys.stderr = sys.stderr or os.fdopen(2, "w", closefd=False)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # click and job handlers print to these streams directly. Escape what cannot be encoded, and flush each
            # line, because Python buffers 8 KiB of stdout when it is not a terminal.
            stream.reconfigure(errors="backslashreplace", line_buffering=True)


def as_utf8(text: str) -> str:
    """Decode an argument as UTF-8 if the locale could not decode it. Invalid bytes remain lone surrogates."""
    if re.search("[\ud800-\udfff]", text):
        return os.fsencode(text).decode("utf-8", "surrogateescape")
    return text


def supports_unicode() -> bool:
    """Return whether stdout is encoded as UTF-8."""
    return sys.stdout.encoding.lower().replace("-", "") == "utf8"


def is_stderr_a_terminal() -> bool:
    """Return whether `sys.stderr` is a terminal. An application's stand-in without `isatty` is not."""
    return hasattr(sys.stderr, "isatty") and sys.stderr.isatty()


def escape(text: str) -> str:
    """Backslash-escape newlines and every other character that a terminal would interpret."""
    return _UNSAFE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def escape_lines(text: str) -> str:
    """Like `escape`, but keep newlines and tabs."""
    return re.sub(r"[^\n\t]+", lambda match: escape(match[0]), text)


def write_json(value: Any) -> None:
    """Write one line of JSON to stdout. See `write_text` for the errors."""
    text = json.dumps(value, ensure_ascii=sys.stdout.isatty() and not supports_unicode())
    text = _UNSAFE.sub(lambda match: f"\\u{ord(match[0]):04x}", text)
    write_text(text + "\n")


def write_text(text: str) -> None:
    """Write text that is already escaped to stdout: in the terminal's encoding, or as UTF-8 to a pipe or file.

    Raises:
        OutputClosed: The reader closed the pipe.
        OutputError: The write failed for another reason.
    """
    encoding = sys.stdout.encoding if sys.stdout.isatty() else "utf-8"
    try:
        _write(sys.stdout.buffer, text.encode(encoding, "replace"))
    except OSError as error:
        _discard(sys.stdout)
        if isinstance(error, BrokenPipeError):
            raise OutputClosed from None
        raise OutputError(error.strerror) from None


def log(*lines: str) -> None:
    """Write lines to stderr, escaping control characters and masking credentials."""
    log_redacted(*map(redact, lines))


def log_redacted(*lines: str, stream: TextIO | None = None) -> None:
    """Like `log`, for lines whose credentials are masked already."""
    write_stderr("".join([escape(line) + "\n" for line in lines]), stream)


def redact(text: str) -> str:
    """Mask credentials, but keep the harmless options of connection URLs, which messages refer to."""
    return mask_credentials(mask_environment(text), is_public=_is_public_option)


def _is_public_option(name: str) -> bool:
    from shampoo_queue.transport.urls import PUBLIC_OPTIONS  # here, because `shampoo --help` must not load redis-py

    return name in PUBLIC_OPTIONS or name == "allow_http"


def write_stderr(text: str, stream: TextIO | None = None) -> None:
    """Write text that is already escaped and redacted, ignoring errors.

    It goes to the first open file among ``stream`` (an earlier `sys.stderr`), `sys.stderr` and `sys.__stderr__`.
    An application's stand-in for a file is passed over, because its `write` may log, and so call this function again.
    """
    for output in (stream, sys.stderr, sys.__stderr__):
        if _is_open_file(output):
            with suppress(OSError):
                _write(output.buffer, text.encode(output.encoding, "backslashreplace"))
            return
    # The application has detached or closed even `sys.__stderr__`, so write to its file descriptor.
    with suppress(OSError), open(2, "wb", closefd=False) as file:
        _write(file, text.encode("utf-8", "backslashreplace"))


def _is_open_file(stream: object) -> TypeGuard[TextIO]:
    """Return whether a stream is open, and has an encoding and a binary buffer. A detached file has no buffer."""
    buffer = getattr(stream, "buffer", None)
    # Require `buffer` to be a binary stream. An application's replacement for stderr may have a `buffer` attribute that
    # is a list or a `StringIO`.
    if not hasattr(buffer, "write") or hasattr(buffer, "encoding"):
        return False
    return bool(getattr(stream, "encoding", None)) and not getattr(stream, "closed", False)


def _write(stream: IO[bytes], content: bytes) -> None:
    for hook in before_write:
        hook()
    stream.write(content)
    stream.flush()


def _discard(stream: IO[str]) -> None:
    """Redirect a broken stream's buffered and future output to the null device."""
    with suppress(OSError), open(os.devnull, "wb") as null:
        os.dup2(null.fileno(), stream.fileno())


def flush() -> None:
    """Flush or discard buffered output, so that the interpreter has no error to report at exit."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            _discard(stream)
        except AttributeError, ValueError:  # a job has closed the stream, or set it to None
            pass


def wait_for_hangup(seconds: float) -> bool:
    """Wait up to `seconds` for the reader to close stdout, and return whether it did."""
    try:
        poller = select.poll()
        descriptor = sys.stdout.fileno()
    except AttributeError, io.UnsupportedOperation:  # no poll() on this platform, or stdout is not a file
        time.sleep(seconds)
        return False
    # Ask for the hang-up, because macOS reports only the events that were asked for. Linux always reports it. Ask only
    # on a pipe: macOS cannot poll some devices, and would report that as an event.
    is_pipe = stat.S_ISFIFO(os.fstat(descriptor).st_mode)
    poller.register(descriptor, select.POLLHUP if is_pipe else 0)
    return bool(poller.poll(seconds * 1000))
