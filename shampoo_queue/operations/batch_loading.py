"""Load an input of any size into a batch, one job for each line, so that an interrupted load can be run again.

The batch stores how many lines it has loaded, and a digest of them and of the jobs' options. `batch_load.lua` updates
both in the same step in which it creates the jobs, so no line is ever loaded twice.

A job's batch is loaded like any that a job fills, with a key for each line (see `filling`).
"""

import hashlib
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

from shampoo_queue.contract import BatchInfo, limit
from shampoo_queue.contract.errors import (
    CallError,
    InvalidArgument,
    JobNotFound,
    ShampooError,
    ToolError,
    parse_script_error,
)
from shampoo_queue.contract.text import encode_id
from shampoo_queue.operations.batches import CREATE, create_batch, get_batch, list_batches, open_for_job
from shampoo_queue.operations.calls.arguments import check_integer, check_name, encode_payload, is_unicode, new_id
from shampoo_queue.operations.calls.caller import Caller, CallHeader
from shampoo_queue.operations.calls.remote import remote
from shampoo_queue.operations.calls.tool_script import Fields
from shampoo_queue.operations.jobs.bulk import create_prepared
from shampoo_queue.operations.jobs.creation import encode_job, pop_options, simplify_options
from shampoo_queue.operations.jobs.filling import Fill
from shampoo_queue.storage.protocol import Operation, ScriptCall, Stream

Line = tuple[int, str] | None  # the number of a line in its file, and its payload; or None if the input has stalled

_DIGEST_BYTES = 12
_MAX_POSITION = 2**50
# One pipeline takes chunks up to either limit, which bounds the memory of a load.
_CHUNKS_PER_PIPELINE = 100
_BYTES_PER_PIPELINE = 8 * limit("chunk_bytes")
_CHANGED = (
    "the input or options differ from those with which the open batch was begun: "
    "use the original ones, or close or cancel that batch, or choose another name"
)


@dataclass(slots=True)
class _Chunk:
    """The lines of one script call. `position` lines come before them, and have the digest `digest`."""

    position: int
    digest: str
    numbers: list[int]
    lines: list[tuple[str, str]]  # each line's payload, and the digest of the input up to and including it
    size: int = 0
    is_last_ready: bool = False  # reading further may have to wait

    @property
    def end(self) -> int:
        return self.position + len(self.lines)


class _Input:
    """Counts and hashes the lines of an input, and splits them into chunks.

    Attributes:
        error: Why reading stopped early, if it has. The lines before the bad one are still returned.
    """

    def __init__(self, lines: Iterable[Line], job: Fields) -> None:
        self._hash = hashlib.blake2b(json.dumps(job, sort_keys=True).encode(), digest_size=_DIGEST_BYTES)
        self._lines = self._read(lines)
        self.position = 0
        self.digest = ""
        self.error: Exception | None = None

    def _read(self, lines: Iterable[Line]) -> Iterator[tuple[int, str, int] | None]:
        try:
            for line in lines:
                if line is None:
                    yield None
                    continue
                number, payload = line
                data = _encode_line(number, payload)
                self._hash.update(b"%d:%b" % (len(data), data))
                self.position += 1
                self.digest = self._hash.hexdigest()
                yield number, payload, len(data)
        except Exception as error:  # raised again once the lines before it are loaded
            self.error = error

    def skip(self, count: int) -> None:
        """Read up to `count` lines without loading them."""
        for _line in islice(filter(None, self._lines), count):
            pass

    def chunks(self, max_lines: int) -> Iterator[_Chunk]:
        """Yield the remaining lines, in chunks that one script call takes."""
        chunk = _Chunk(self.position, self.digest, [], [])
        max_bytes = limit("chunk_bytes")
        for line in self._lines:
            if chunk.lines and (line is None or len(chunk.lines) == max_lines or chunk.size + line[2] > max_bytes):
                chunk.is_last_ready = line is None
                yield chunk
                chunk = _Chunk(chunk.end, chunk.lines[-1][1], [], [])
            if line is not None:
                number, payload, size = line
                chunk.numbers.append(number)
                chunk.lines.append((payload, self.digest))
                chunk.size += size
        if chunk.lines:
            yield chunk


def _encode_line(number: int, payload: str) -> bytes:
    try:
        return bytes(encode_payload(payload), "utf-8")
    except UnicodeEncodeError:
        raise InvalidArgument(f"line {number}: it is not valid UTF-8") from None
    except InvalidArgument as error:
        raise InvalidArgument(f"line {number}: {error.detail}") from None


def find_or_create(caller: Caller, name: str, *, project: str | None = None) -> Operation[BatchInfo]:
    """Return the project's newest open batch with this name, or else a new one."""
    CREATE.validate({"name": name})
    if project is None:
        project = caller.project or ""
    cursor = None
    while cursor != "":
        listing = list_batches(caller, status="open", name=name, project=project, limit=1, cursor=cursor)
        page = yield from caller.with_setup(listing, [project])
        if page.batches:
            return page.batches[0]
        cursor = page.cursor
    return (yield from create_batch(caller, name, project=project))


def refuse_unique_key(job: Fields) -> None:
    """Raise `InvalidArgument` if the options that all lines share have a unique key."""
    if job.get("unique_key") is not None:
        raise InvalidArgument("all lines would share the unique key, so only the first would be loaded: leave it out")


def load_lines(
    caller: Caller, batch_id: str, job: Fields, lines: Iterable[Line], report: Callable[[int], None] | None = None
) -> Operation[int]:
    """Create a job for each line that an open batch has not loaded yet, in constant memory. The batch stays open.

    Args:
        job: The arguments of `enqueue` that all jobs share, such as `kind`.
        lines: The whole input from its start, as pairs of a line number and a payload. If iterating it raises, the
            lines before that are loaded first. An input that is about to wait can yield None, so that the lines so far
            are loaded at once.
        report: Is told how many lines are loaded, including those of earlier runs.

    Returns:
        How many lines this call has added.

    Raises:
        InvalidArgument: The lines that the batch has loaded, or `job`, have changed. Later lines may change.
        ToolError: A line was rejected. The message names it, and all lines before it are loaded.
    """
    refuse_unique_key(job)
    arguments = {name: value for name, value in job.items() if value is not None} | {"batch_id": batch_id}
    arguments |= simplify_options(pop_options(arguments))
    *_, options = encode_job(dict(arguments), caller.enqueue_hooks.export_context())
    max_lines = min(limit("chunk_jobs"), limit("chunk_options") // len(options.encode()))
    source = _Input(lines, {name: value for name, value in arguments.items() if name != "project"})

    batch = yield from get_batch(caller, batch_id)
    start, digest, _ = yield from load_chunk(caller, arguments, 0, "", [])
    source.skip(start)
    if source.error:
        raise source.error
    if source.digest != digest or (batch.total and not start):
        raise InvalidArgument(_CHANGED)
    report = report or (lambda _loaded: None)
    report(start)

    chunks = source.chunks(max_lines)
    loaded = start
    # Read each pipeline's first chunk here, so that no connection is in use while the input has stalled.
    for first in chunks:
        loaded, digest = yield from _load_some(caller, arguments, chain([first], chunks))
        report(loaded)
    if source.error:
        raise source.error
    if (loaded, digest) != (source.position, source.digest):
        raise InvalidArgument(_CHANGED)  # another process has loaded further lines
    return loaded - start


def _load_some(caller: Caller, job: dict[str, Any], chunks: Iterator[_Chunk]) -> Operation[tuple[int, str]]:
    """Load the next chunks, and return the batch's position and digest."""
    sent: list[_Chunk] = []
    replies: list[Any] = []

    def prepare_calls() -> Iterator[ScriptCall]:
        size = 0
        for chunk in islice(chunks, _CHUNKS_PER_PIPELINE):
            sent.append(chunk)
            yield _build_call(caller, job, chunk.position, chunk.digest, chunk.lines)
            size += chunk.size
            if size >= _BYTES_PER_PIPELINE or chunk.is_last_ready:
                return

    if caller.remote:
        sent += islice(chunks, 1)
        replies = [None] * len(sent)
    else:
        replies = yield Stream(prepare_calls())
    for chunk, reply in zip(sent, replies, strict=True):
        if isinstance(reply, ShampooError):
            raise reply
        loaded, digest, problem = _decode(reply) if reply else (-1, "", "")
        # A chunk that has overtaken the one before it, as after a reconnect, has loaded nothing. So send it now.
        if loaded < chunk.position:
            loaded, digest, problem = yield from load_chunk(caller, job, chunk.position, chunk.digest, chunk.lines)
        if problem:
            raise _name_line(parse_script_error("batch_load", problem, None), chunk.numbers[loaded - chunk.position])
        if loaded < chunk.end:
            raise InvalidArgument(_CHANGED)
    return loaded, digest


def open_fill(caller: Caller, name: str, project: str | None, job_id: str, fence: int) -> Operation[Fill]:
    """Open the batch of a claimed job for `fill_lines`, as the tool `batch_create` does."""
    if project is None:
        project = (yield from create_batch(caller, name, from_job=job_id, fence=fence)).project
    batch, opening = yield from open_for_job(caller, name, project, job_id, fence, "", 0)
    return Fill(batch.batch_id, fence, opening)


def fill_lines(
    caller: Caller, fill: Fill, job: Fields, lines: Iterable[Line], report: Callable[[int], None]
) -> Operation[None]:
    """Like `load_lines`, for a job's batch. Equal lines are numbered, so a later run may change their order."""
    source = _Input(lines, {})
    for chunk in source.chunks(limit("chunk_jobs")):
        jobs = [{"kind": job["kind"], "payload": payload} for payload, _digest in chunk.lines]
        jobs = [{**job, **each, "batch_id": fill.batch_id, "fill": str(fill.take_key(each))} for each in jobs]
        for number, result in zip(chunk.numbers, (yield from create_prepared(caller, jobs)), strict=True):
            if isinstance(result, ToolError):
                raise _name_line(result, number)
        report(chunk.end)
    if source.error:
        raise source.error


def _name_line(error: CallError, number: int) -> CallError:
    _, _, detail = error.message.partition(": ")
    if not detail and isinstance(error, JobNotFound):
        detail = "a job or batch in after or after_any is missing, or outside your grants"
    return type(error)(f"line {number}: {detail or error.base_message}")


@remote("batches.load.v1", "job_create")
def load_chunk(
    caller: Caller, job: dict[str, Any], position: int, digest: str, lines: list[tuple[str, str]]
) -> Operation[tuple[int, str, str]]:
    """Load up to 100 lines. Return the batch's position and digest, and the script's error for the next line."""
    check_integer("position", position, 0, _MAX_POSITION)
    for text in (digest, *(line_digest for _, line_digest in lines)):
        check_name("digest", text, empty=True, max_length=2 * _DIGEST_BYTES)
    for payload, _ in lines:
        if not is_unicode(encode_payload(payload)):
            raise InvalidArgument("payload must be valid Unicode text")
    return _decode((yield _build_call(caller, job, position, digest, lines)))


def _build_call(
    caller: Caller, job: Fields, position: int, digest: str, lines: Sequence[tuple[str, str]]
) -> ScriptCall:
    _job_id, project, kind, _payload, options = encode_job(dict(job), caller.enqueue_hooks.export_context())
    arguments = [encode_id(job.get("batch_id")), project, kind, options, str(position), digest]
    for payload, line_digest in lines:
        arguments += (new_id(), payload, line_digest)
    return ScriptCall("batch_load", (*CallHeader(caller.identity, caller.holder), *arguments))


def _decode(reply: Any) -> tuple[int, str, str]:
    _effect, loaded, digest, problem = reply
    return loaded, digest.decode(), problem.decode()
