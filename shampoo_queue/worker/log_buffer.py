"""The part of a job's log that the queue has yet to receive."""

import threading

from shampoo_queue.client import Client
from shampoo_queue.contract import JobClaimResult, limit
from shampoo_queue.contract.errors import Internal, ToolError, Unavailable

MAX_WAITING_BYTES = limit("log")
MAX_ENTRY_BYTES = limit("log_entry")
ENTRIES_PER_SEND = 4


class LogBuffer:
    """The newest output of one attempt. Any thread may write to it, while one thread at a time sends."""

    def __init__(self, claim: JobClaimResult) -> None:
        self._claim = claim
        self._lock = threading.Lock()  # never held during a call to the queue
        self._waiting = bytearray()
        self._skipped_bytes = 0
        self._closed = False
        self._sequence = 0
        # The entry that is being sent. A retry resends it under the same sequence number, because the server may
        # already have stored it.
        self._entry = ""

    @property
    def has_unsent(self) -> bool:
        """Whether there is anything to send."""
        return not self._closed and bool(self._entry or self._waiting)

    def close(self) -> None:
        """Send nothing more."""
        self._closed = True

    def write(self, data: bytes) -> None:
        """Add valid UTF-8, and drop the oldest output beyond `MAX_WAITING_BYTES`."""
        with self._lock:
            self._waiting += data
            excess = len(self._waiting) - MAX_WAITING_BYTES
            if excess > 0:
                while _is_continuation(self._waiting[excess]):
                    excess += 1
                del self._waiting[:excess]
                self._skipped_bytes += excess

    def send(self, client: Client) -> ToolError | None:
        """Append up to `ENTRIES_PER_SEND` entries to the job's log, and return the error that ended this early."""
        for _ in range(ENTRIES_PER_SEND):
            if not self.has_unsent:
                break
            if not self._entry:
                self._take_entry()
            try:
                client.append_log(self._claim, self._sequence, self._entry)
            except ToolError as error:
                if not isinstance(error, Unavailable | Internal):
                    # Drop the entry. A retry would fail too, and would block all later output.
                    self._entry = ""
                return error
            self._entry = ""
        return None

    def _take_entry(self) -> None:
        with self._lock:
            notice = ""
            if self._skipped_bytes:
                notice = f"\n[{self._skipped_bytes:,} bytes skipped]\n"
                self._skipped_bytes = 0
            size = MAX_ENTRY_BYTES - len(notice)
            while size < len(self._waiting) and _is_continuation(self._waiting[size]):
                size -= 1
            self._entry = notice + self._waiting[:size].decode()
            del self._waiting[:size]
            self._sequence += 1


def _is_continuation(byte: int) -> bool:
    """Return whether a byte of UTF-8 is in the middle of a character."""
    return byte & 0b1100_0000 == 0b1000_0000
