"""Record script calls and their replies in a file that survives SIGKILL.

Recording happens above the transport, so a call and its retries count as one call, as they do for the user.
"""

import itertools
import marshal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

from shampoo_queue import Shampoo, ShampooError
from shampoo_queue.contract.errors import CallError
from shampoo_queue.storage.protocol import Operation, ScriptCall, Step, Stream
from tests.soak.decoding import DECODERS, Record
from tests.soak.model import UNKNOWN


class Journal:
    """An append-only file. Each entry is a single unbuffered write, so threads can share it."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("ab", buffering=0)
        self._ids = itertools.count(1)

    def record[T](self, operation: Operation[T]) -> Operation[T]:
        """Wrap an operation, recording its script calls without changing its behavior."""
        resume, reply = operation.send, None
        while True:
            try:
                step = resume(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            step, call_ids = self._record_step(step)
            try:
                reply = yield step
                resume = operation.send
            except ShampooError as error:
                resume, reply = operation.throw, error
            except BaseException as interruption:
                resume, reply = operation.throw, interruption
                continue
            replies = reply if isinstance(step, list | Stream) and isinstance(reply, list) else itertools.repeat(reply)
            for call_id, call_reply in zip(call_ids, replies, strict=False):
                if call_id is not None:
                    self._write("reply", call_id, _encode_reply(call_reply))

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def _record_step(self, step: Step) -> tuple[Step, list[int | None]]:
        """Return the step to run and its calls' IDs. For a stream, the list grows as calls are sent."""
        if isinstance(step, Stream):
            call_ids: list[int | None] = []
            return Stream(self._record_stream(step.calls, call_ids)), call_ids
        return step, [self._record_call(call) for call in (step if isinstance(step, list) else [step])]

    def _record_stream(self, calls: Iterator[ScriptCall], call_ids: list[int | None]) -> Iterator[ScriptCall]:
        for call in calls:
            call_ids.append(self._record_call(call))
            yield call

    def _record_call(self, call: object) -> int | None:
        if not isinstance(call, ScriptCall) or call.is_probe or call.script not in DECODERS:
            return None
        call_id = next(self._ids)
        self._write("call", call_id, (call.script, tuple(call.arguments)))
        return call_id

    def _write(self, entry_type: str, call_id: int, body: Any) -> None:
        self._file.write(marshal.dumps((entry_type, call_id, time.monotonic_ns(), body)))


def _encode_reply(reply: Any) -> Any:
    if isinstance(reply, CallError) and reply.code != "unavailable":
        return reply.code
    return UNKNOWN if isinstance(reply, BaseException) else list(reply)


class RecordingQueue(Shampoo):
    """A queue that writes its calls to a journal."""

    _journal: Journal | None = None

    @classmethod
    def open(cls, url: str, profile: str, journal: Path, **options: Any) -> Self:
        """Connect and start recording. `options` are passed to `connect`."""
        queue = cls.connect(url, profile=profile, **options)
        queue._journal = Journal(journal)
        return queue

    def execute[T](self, operation: Operation[T]) -> T:
        return super().execute(self._journal.record(operation) if self._journal else operation)

    def close(self) -> None:
        super().close()
        self.stop_recording()

    def stop_recording(self) -> None:
        """Leave all further calls out of the journal."""
        if self._journal:
            self._journal.close()
            self._journal = None


def read_journals(directory: Path) -> list[Record]:
    """Return the calls in all journals of a directory."""
    return [record for path in sorted(directory.glob("*.journal")) for record in _read_journal(path)]


def _read_journal(path: Path) -> list[Record]:
    records: dict[int, Record] = {}
    with path.open("rb") as file:
        while True:
            try:
                entry_type, call_id, timestamp, body = marshal.load(file)
            except EOFError, ValueError, TypeError:  # end of file, possibly in the middle of an entry
                return list(records.values())
            if entry_type == "call":
                records[call_id] = Record.from_call(timestamp, *body)
            elif body is not UNKNOWN:
                records[call_id] = records[call_id]._replace(end=timestamp, reply=body)
