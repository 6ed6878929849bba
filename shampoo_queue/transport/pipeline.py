"""One attempt at some calls on one connection: what to write, when to read, and which reply belongs to which call."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

import hiredis
from redis.exceptions import ResponseError

from shampoo_queue.storage.commands import Effect
from shampoo_queue.storage.keys import GLOBAL_PROFILE
from shampoo_queue.transport.durability import DurabilityCheck
from shampoo_queue.transport.retry import TRANSIENT_ERRORS, Call, error_code, is_rejection
from shampoo_queue.transport.rollback import RollbackDetector
from shampoo_queue.transport.scripts import cli_install_command

log = logging.getLogger("shampoo_queue")

MAX_CALLS = 100  # bounds the work that one failed durability check sends again
MAX_IN_FLIGHT = 8  # the next batch is written once fewer replies than this are outstanding
READ = None

# The stubs of hiredis accept only tuples of length one.
pack_command: Callable[[Any], bytes] = hiredis.pack_command


def encode_command(arguments: Iterable[str | bytes | int]) -> bytes:
    """Encode one command in the Redis protocol."""
    # hiredis crashes the process if a signal handler raises while it formats an integer.
    return pack_command(tuple(str(argument) if isinstance(argument, int) else argument for argument in arguments))


class Pipeline:
    """Get a reply or an error for every call, without retrying and without doing I/O.

    A driver iterates over `steps`. It writes each bytes object to the connection; for each `READ` it passes one reply
    to `receive`. If the connection fails, it calls `fail` and stops.

    Attributes:
        calls: The first batch, and every further batch taken so far.
        more: Further batches, taken one by one while the server keeps accepting calls.
        on_reply: Called as soon as a call has its reply or error. The pipeline does not touch that call again.
        handshake: Whether to run the rollback check although no call writes.
        cli_profile: The profile to install the redis-cli commands for, if any. The server may deny that.
        reusable: Whether every reply was read and the connection still leads to a usable primary.
        has_errors: Whether any call got an error.
    """

    def __init__(self, calls: list[Call], durability: DurabilityCheck | None, detector: RollbackDetector) -> None:
        self.calls = calls
        self.more: Iterator[list[Call]] | None = None
        self.on_reply: Callable[[Call], None] | None = None
        self.handshake = False
        self.cli_profile = ""
        self.reusable = False
        self.has_errors = False
        self._durability = durability
        self._detector = detector
        self._awaiting: deque[Call] = deque(calls)
        self._unconfirmed: list[Call] = []
        self._replayed = False
        self._must_reconnect = False
        self._reply: Any = None

    def steps(self, connection: Any) -> Iterator[bytes | None]:
        """Yield the writes and reads of this attempt."""
        if self._detector.needs_check(connection) and (self.handshake or any(call.writes for call in self.calls)):
            yield from self._detector.check(connection, self._round_trip)
        loads = self._prepare_first_batch()
        if self._awaiting:
            # One write, so that a client that keeps flushing the script cache cannot get between load and call.
            yield b"".join(map(encode_command, loads)) + _join_and_mark_sent(self._awaiting)
            for callers in loads.values():
                yield READ
                if isinstance(self._reply, ResponseError) and "Error compiling" in str(self._reply):
                    log.error("cannot load the Lua scripts: %s", self._reply)
                elif is_rejection(self._reply):
                    for call in callers:
                        call.load_denied = True
        while self._awaiting:
            if self.more and len(self._awaiting) < MAX_IN_FLIGHT and (batch := self._take_batch(self.more)):
                yield _join_and_mark_sent(batch)
            else:
                yield READ
                self._accept(self._awaiting[0], self._reply)
                self._awaiting.popleft()  # only now, so that `fail` still finds the call if its reply is malformed
        if self._durability and self._unconfirmed:
            yield from self._confirm(self._durability)
        self.reusable = not self._must_reconnect

    def receive(self, reply: Any) -> None:
        """Take the next reply from the connection, which may be an error reply."""
        self._reply = reply
        if isinstance(reply, Exception):
            code = error_code(reply)
            if code in TRANSIENT_ERRORS:
                self.more = None
            if code in ("READONLY", "MASTERDOWN") or not isinstance(reply, ResponseError):
                self._must_reconnect = True

    def fail(self, error: Exception) -> None:
        """Fail every call that has no confirmed reply yet."""
        for call in (*self._unconfirmed, *self._awaiting):
            self._resolve(call, error)
        self._unconfirmed.clear()
        self._awaiting.clear()

    def _prepare_first_batch(self) -> dict[tuple[str, ...], list[Call]]:
        """Drop calls that were cancelled or expired while connecting. Return each load command with its calls."""
        loads: dict[tuple[str, ...], list[Call]] = {}
        cli_loads: dict[tuple[str, ...], list[Call]] = {}
        for call in self.calls:
            if call.cancelled or (call.failures and not call.check_deadline()):
                self._awaiting.remove(call)
                self._resolve(call, call.reply)
                continue
            if self.cli_profile and _installs_cli(call) and (call.as_function or self.cli_profile != GLOBAL_PROFILE):
                cli_loads[cli_install_command(self.cli_profile, call.as_function)] = []
            if call.load_script and call.script:
                script = call.script
                # Without REPLACE: if another client was first, the server rejects the library before compiling it.
                command, text = ("FUNCTION", script.library.text) if call.as_function else ("SCRIPT", script.text)
                loads.setdefault((command, "LOAD", text), []).append(call)
        # What the calls need goes first. After a timeout, the server's first reply resets the closed connection, and
        # the rest of the upload is lost.
        return loads | cli_loads

    def _take_batch(self, batches: Iterator[list[Call]]) -> list[Call]:
        batch = next(batches, []) if len(self.calls) < MAX_CALLS else []
        if not batch:
            self.more = None
        self.calls += batch
        self._awaiting += batch
        return batch

    def _accept(self, call: Call, reply: Any) -> None:
        """Resolve a call, unless its reply reports a write that must be confirmed first."""
        if self._durability and call.writes and not isinstance(reply, Exception):
            effect = Effect(reply[0])
            if effect is not Effect.UNCHANGED:
                self._replayed |= effect is Effect.REPLAYED or call.outcome_unknown
                call.reply = reply
                self._unconfirmed.append(call)
                return
        self._resolve(call, reply)

    def _confirm(self, durability: DurabilityCheck) -> Iterator[bytes | None]:
        known = self._detector.position
        commands = [self._detector.read_newest, *durability.commands(self._replayed)]
        newest, *replies = yield from self._round_trip(commands)
        self._detector.advance(known, newest)
        for call in self._unconfirmed:
            self._resolve(call, durability.evaluate(call, replies))
        self._unconfirmed.clear()

    def _round_trip(self, commands: list[tuple[str, ...]]) -> Generator[bytes | None, None, list[Any]]:
        yield b"".join(map(encode_command, commands))
        replies = []
        for _ in commands:
            yield READ
            replies.append(self._reply)
        return replies

    def _resolve(self, call: Call, reply: Any) -> None:
        call.reply = reply
        self.has_errors |= isinstance(reply, Exception)
        if self.on_reply:
            self.on_reply(call)


def _installs_cli(call: Call) -> bool:
    """Return whether a call suggests that the redis-cli commands are missing or outdated."""
    if call.as_function:
        return call.load_script
    # Profiles share the script cache, so a new one may never see NOSCRIPT. But it always needs a principal.
    adds_principal = call.script is not None and call.script.name == "principal_add"
    return adds_principal or (call.load_script and call.writes and error_code(call.reply) == "NOSCRIPT")


def _join_and_mark_sent(calls: Iterable[Call]) -> bytes:
    commands = []
    for call in calls:
        call.sent = True
        commands.append(call.data)
    return b"".join(commands)
