"""One attempt at some calls on one connection: what to write, when to read, and which reply belongs to which call."""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

import hiredis
from redis.exceptions import AuthenticationError, ReadOnlyError, ResponseError
from redis.exceptions import TimeoutError as RedisTimeoutError

from shampoo_queue.storage.codec import decode_server
from shampoo_queue.storage.protocol import Effect
from shampoo_queue.transport.durability import DurabilityCheck
from shampoo_queue.transport.retry import (
    ERROR_REPLIES,
    TRANSIENT_ERRORS,
    Call,
    clarify_connect_error,
    error_code,
    is_rejection,
)
from shampoo_queue.transport.rollback import RollbackDetector
from shampoo_queue.transport.topology import Endpoint
from shampoo_queue.util.clock import now
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")

MAX_CALLS = 100  # per pipeline; limits how many calls must be resent if its durability check is interrupted
MAX_IN_FLIGHT = 8  # the next batch is written once fewer replies than this are outstanding

# Give the function a looser type, because the type stubs of hiredis accept only tuples of length one.
pack_command: Callable[[Any], bytes] = hiredis.pack_command


def encode_command(arguments: Iterable[str | bytes | int]) -> bytes:
    """Encode one command in the Redis protocol."""
    # Convert integers to strings here. If a signal handler raises while hiredis formats an integer, the process
    # crashes.
    return pack_command(tuple(str(argument) if isinstance(argument, int) else argument for argument in arguments))


class Pipeline:
    """Get a reply or an error for every call, without retrying."""

    is_trial = False

    def __init__(
        self, calls: list[Call], endpoint: Endpoint, durability: DurabilityCheck | None, detector: RollbackDetector
    ) -> None:
        self.calls = calls  # the first batch, and every further batch taken so far
        self.endpoint = endpoint
        self.started_at = now()
        self.connected = False
        # The time at which the durability check times out. Until then, the server may delay its reply to that check.
        self.confirming_until = -math.inf
        # Further batches, taken one by one while the server keeps accepting calls.
        self.more: Iterator[list[Call]] | None = None
        # Whether to check a new connection for a server rollback even if all the calls are read-only.
        self.handshake = False
        self.reusable = False  # whether every reply was read and the connection can serve another call
        # Whether the connection broke, timed out or led to an unusable server.
        self.connection_failed = False
        # Whether the server was unreachable, silent or unfit to be the primary.
        self.server_failed = False
        self.unreachable: Endpoint | None = None  # a server that the trial before this pipeline could not use
        self.ended_by_error = False  # whether `fail` was called, which it is not for a cancellation
        self._durability = durability
        self._detector = detector
        self._awaiting: deque[Call] = deque(calls)
        self._unconfirmed: list[Call] = []
        self._replayed = False
        self._producing = False
        self._read_only: ReadOnlyError | None = None  # the reply of a replica that was asked to load a library

    async def run(self, connection: Any, write: Callable[[bytes], Awaitable[None]], read: Callable[[], Any]) -> None:
        """Send the calls and read their replies. If this raises, pass the error to `fail`.

        ``write`` must skip redis-py's health check, which would consume another command's reply.
        """
        self.connected = True
        self._write = write
        self._read = read
        if self._detector.needs_check(connection) and (self.handshake or any(call.writes for call in self.calls)):
            await self._detector.check(connection, self._round_trip)
        loads = self._prepare_first_batch()
        if self._awaiting:
            # Send the script loads and the calls in one write, so that another client's SCRIPT FLUSH is unlikely to get
            # between them.
            await write(b"".join(map(encode_command, loads)) + _join_and_mark_sent(self._awaiting))
        for callers in loads.values():
            reply = await self._read_reply()
            if isinstance(reply, ResponseError) and "Error compiling" in str(reply):
                log.error("cannot load the Lua scripts: %s", reply)
            elif isinstance(reply, ReadOnlyError):
                self._read_only = reply
            elif is_rejection(reply):
                for call in callers:
                    call.load_denied = True
        while self._awaiting:
            if self.more and len(self._awaiting) < MAX_IN_FLIGHT:
                batch = self._take_batch(self.more)  # sets `self.more` to None if it returns no calls
                if batch:
                    await write(_join_and_mark_sent(batch))
            else:
                self._accept(self._awaiting[0], await self._read_reply())
                # Remove the call only after `_accept`, so that `fail` still finds it if a malformed reply raises.
                self._awaiting.popleft()
        if self._durability and self._unconfirmed:
            await self._confirm(self._durability)
        self.reusable = not self.connection_failed
        # Drop the callbacks, which may refer back to this pipeline. That reference cycle would keep the pipeline and
        # its calls in memory until the next garbage collection.
        del self._write, self._read

    def fail(self, error: Exception) -> None:
        """Fail every call that has no confirmed reply yet."""
        # Re-raise an error that came from `self.more`, the generator of further batches. The error has ended the
        # generator, so a retry would miss the remaining calls and still report success.
        if self._producing:
            raise error
        self.ended_by_error = True
        if self.connected:
            self.connection_failed = True
            # A reset says little about the server, unless a new connection to it has just failed too.
            if isinstance(error, RedisTimeoutError) or self.endpoint == self.unreachable:
                self.server_failed = True
        else:
            # A server that is full, or rejects the password, still works on the connections that are open.
            is_turned_away = isinstance(error, AuthenticationError) or "max number of clients" in str(error)
            self.server_failed = not is_turned_away
            error = clarify_connect_error(error)
        for call in (*self._unconfirmed, *self._awaiting):
            call.resolve(error)
        self._unconfirmed.clear()
        self._awaiting.clear()

    async def _read_reply(self) -> Any:
        try:
            return await self._read()
        except ERROR_REPLIES as error:
            code = error_code(error)
            if code in TRANSIENT_ERRORS:
                self.more = None
            if code in ("READONLY", "MASTERDOWN") or not isinstance(error, ResponseError):
                self.connection_failed = True
            if code in ("READONLY", "MASTERDOWN", "NOREPLICAS"):
                self.server_failed = True
            return error

    def _prepare_first_batch(self) -> dict[tuple[str, ...], list[Call]]:
        """Drop calls that were cancelled or expired while connecting. Return each load command with its calls."""
        loads: dict[tuple[str, ...], list[Call]] = {}
        for call in self.calls:
            if call.cancelled or (call.failures and not call.check_deadline()):
                self._awaiting.remove(call)
                call.resolve(call.reply)
            elif call.load_script and call.script:
                # FUNCTION LOAD is sent without REPLACE. If another client has just loaded the library, the server then
                # rejects ours without spending time on compiling it.
                if call.as_function:
                    command = ("FUNCTION", "LOAD", call.script.library.text)
                else:
                    command = ("SCRIPT", "LOAD", call.script.text)
                loads.setdefault(command, []).append(call)
        return loads

    def _take_batch(self, batches: Iterator[list[Call]]) -> list[Call]:
        self._producing = True
        batch = next(batches, []) if len(self.calls) < MAX_CALLS else []
        self._producing = False
        if not batch:
            self.more = None
        self.calls += batch
        self._awaiting += batch
        return batch

    def _accept(self, call: Call, reply: Any) -> None:
        """Resolve a call, unless its reply reports a write that must be confirmed first."""
        if self._read_only and call.writes and isinstance(reply, ResponseError):
            # A replica refused to load the library, so report its READONLY error, which makes the client look for the
            # primary. The call's own "Function not found" would make it fall back to EVALSHA instead.
            reply = self._read_only
        if self._durability and call.writes and not isinstance(reply, Exception):
            effect = Effect(reply[0])
            if effect is not Effect.UNCHANGED:
                self._replayed |= effect is Effect.REPLAYED or call.outcome_unknown
                call.reply = reply
                self._unconfirmed.append(call)
                return
        call.resolve(reply)

    async def _confirm(self, durability: DurabilityCheck) -> None:
        self.confirming_until = now() + durability.seconds
        known = self._detector.position
        commands = [self._detector.read_newest, *durability.commands(self._replayed)]
        newest, *replies = await self._round_trip(commands)
        self._detector.advance(known, newest)
        for call in self._unconfirmed:
            call.resolve(durability.evaluate(call, replies))
        self._unconfirmed.clear()

    async def _round_trip(self, commands: list[tuple[str, ...]]) -> list[Any]:
        await self._write(b"".join(map(encode_command, commands)))
        return [await self._read_reply() for _ in commands]


class Trial(Pipeline):
    """Test a new connection before it replaces a stale one; see `idle`. It has worked if it ends as ``reusable``.

    Connecting is not proof enough: the server may then demand a password, or be a replica. A trial sends commands of
    its own, so that no caller gets such an error while a stale connection still works.
    """

    COMMANDS = (("INFO", "replication"), ("HELLO",))  # HELLO reports the role where INFO is denied

    is_trial = True

    async def run(self, connection: Any, write: Callable[[bytes], Awaitable[None]], read: Callable[[], Any]) -> None:
        await super().run(connection, write, read)
        info, hello = self.calls
        if decode_server(info.reply, hello.reply).get("role") in ("slave", "replica"):
            self.reusable = False


def _join_and_mark_sent(calls: Iterable[Call]) -> bytes:
    commands = []
    for call in calls:
        call.sent = True
        commands.append(call.data)
    return b"".join(commands)
