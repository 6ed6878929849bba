"""The retry state machine. It turns an operation into actions, which `sync_io` and `async_io` perform."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any

from redis.exceptions import ConnectionError as RedisConnectionError
from redis.exceptions import ResponseError

from shampoo_queue.clock import now
from shampoo_queue.contract.errors import EngineError, ShampooError, Unavailable, log_internal_error
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash, decode_int, decode_text
from shampoo_queue.storage.commands import (
    BlockingPop,
    Command,
    Operation,
    OperationCancelled,
    RedisRequest,
    RemoteCall,
    ScriptCall,
    Sleep,
    Stream,
    T,
    Watch,
    split_batches,
)
from shampoo_queue.trace import find_api, span
from shampoo_queue.transport import scripts
from shampoo_queue.transport.durability import MEMORY, DurabilityCheck, DurabilityLevel
from shampoo_queue.transport.handshake import DESCRIBE_SERVER, check_schema, check_server, decode_server, warn_once
from shampoo_queue.transport.pipeline import MAX_CALLS, Pipeline, encode_command, pack_command
from shampoo_queue.transport.retry import Call, is_rejection
from shampoo_queue.transport.rollback import RollbackDetector
from shampoo_queue.transport.scripting import Scripting
from shampoo_queue.transport.topology import Node, Route


@dataclass(slots=True)
class Recover:
    """Pass an error to `Route.recover`, which may block."""

    error: Exception


Action = Pipeline | Sleep | Watch | Recover
Plan = Generator[Action, None, T]


class Executor:
    """The I/O-free half of a transport, for one profile.

    Attributes:
        warnings: Unsafe server settings found by the latest handshake.
        rollbacks: The rollbacks detected so far.
        schema: The schema number that the latest handshake read, even if it was rejected; 0 for a new profile.
    """

    def __init__(self, route: Route, profile: str, retry_seconds: float, level: DurabilityLevel = MEMORY) -> None:
        self.route = route
        self.profile = profile
        self.retry_seconds = retry_seconds
        self.warnings: list[str] = []
        self.schema = 0
        self.scripting = Scripting(route.in_memory)
        # A blocking command must return before the socket times out.
        self._max_block_seconds = 0.8 * (route.socket_timeout or float("inf"))
        self._durability = None if level.name == "memory" else DurabilityCheck(level, profile, self._max_block_seconds)
        self._detector = RollbackDetector(profile, enabled=not route.in_memory)
        self.rollbacks = self._detector.rollbacks
        script_keys = [keys.build_key(profile, "profile")]
        if route.in_cluster:
            # While a slot migrates key by key, its node rejects scripts that declare a missing key. Declaring one that
            # never exists keeps every script from seeing half a profile.
            script_keys.append(keys.build_key(profile, "job", "-"))
        self._script_keys = (str(len(script_keys)), *script_keys)

    def plan(self, operation: Operation[T], retry_seconds: float) -> Plan[T]:
        """Yield the actions that run an operation, and return its result."""
        resume: Callable[[Any], Any] = operation.send
        reply: Any = None
        while True:
            try:
                step = resume(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            resume = operation.send
            try:
                if isinstance(step, ScriptCall) and not find_api():
                    reply = yield from self._send_one(step, retry_seconds)
                elif isinstance(step, ScriptCall):
                    with span(f"shampoo.script {step.script}", profile=self.profile):
                        reply = yield from self._send_one(step, retry_seconds)
                elif isinstance(step, Sleep | Watch):
                    reply = yield step
                elif isinstance(step, Stream):
                    reply = yield from self._send_all([self._prepare(call, retry_seconds)] for call in step.calls)
                elif isinstance(step, list):
                    # Requests queued behind a BLPOP get no reply until it returns.
                    seconds = retry_seconds + sum(map(self._block_seconds, step))
                    reply = yield from self._send_all(split_calls(self._prepare(request, seconds) for request in step))
                else:
                    assert not isinstance(step, RemoteCall)
                    reply = yield from self._send_one(step, retry_seconds + self._block_seconds(step))
            except ShampooError as error:
                resume, reply = operation.throw, error

    def plan_handshake(self) -> Plan[None]:
        """Yield the actions that check the server.

        Raises:
            EngineError: The server or the profile's schema is unsuitable.
            RedisError: The server cannot be reached. May also be an `OSError`.
        """
        name = self.route.name
        if self.route.in_memory:
            if self._durability:
                raise EngineError(f"{name} has neither disk nor replicas: use durability 'memory'")
            return
        commands = [*DESCRIBE_SERVER, ("HMGET", keys.build_key(self.profile, "profile"), "schema")]
        if self._durability:
            commands.append(self._durability.probe)
        for retries_left in range(self.route.connect_retries, -1, -1):
            pipeline = self.create_pipeline([self._prepare(Command(command), 0) for command in commands])
            pipeline.handshake = True
            yield pipeline
            if not retries_left or not isinstance(error := pipeline.calls[-1].reply, RedisConnectionError):
                break
            yield Recover(error)
        info, hello, config, schema, *_ = replies = [call.reply for call in pipeline.calls]
        for reply in replies:
            # Any command may be denied. INFO has no key, so another error from it concerns the whole server.
            tolerated = is_rejection(reply) if reply is info else isinstance(reply, ResponseError)
            if isinstance(reply, Exception) and not tolerated:
                raise reply
        info = decode_server(info, hello)
        warnings = check_server(name, info, decode_hash(config))
        self.schema = decode_int(decode_text(schema[0])) if isinstance(schema, list) else 0
        check_schema(name, self.profile, self.schema)
        if self._durability:
            warnings += self._durability.check_server(name, info, replies[-1])
        self.warnings = warnings
        for warning in warnings:
            warn_once(warning)

    def cancel(self, operation: Operation[Any]) -> Pipeline | None:
        """Cancel an operation. Return its cleanup call, if it has one, to be sent once on a best-effort basis."""
        with suppress(OperationCancelled, StopIteration):
            cleanup = operation.throw(OperationCancelled())
            if isinstance(cleanup, ScriptCall):
                call = self._prepare(cleanup, 0)
                call.load_script = not call.as_function  # there is no second try after NOSCRIPT
                return self.create_pipeline([call])
        return None

    def create_pipeline(self, calls: list[Call]) -> Pipeline:
        """Return one attempt at these calls."""
        pipeline = Pipeline(calls, self._durability, self._detector)
        pipeline.cli_profile = "" if self.route.in_memory else self.profile
        return pipeline

    def find_node(self, pipeline: Pipeline) -> Node:
        """Return the node that a pipeline must be sent to."""
        request = pipeline.calls[0].request
        return self.route.global_node if isinstance(request, Command) and request.outside else self.route.node

    def _send_one(self, request: RedisRequest, retry_seconds: float) -> Plan[Any]:
        call = self._prepare(request, retry_seconds)
        yield self.create_pipeline([call])
        if isinstance(call.reply, Exception):
            yield from self._retry([call])
            if isinstance(call.reply, Exception):
                raise call.reply
        return call.reply

    def _send_all(self, batches: Iterator[list[Call]]) -> Plan[list[Any]]:
        replies: list[Any] = []
        for batch in batches:
            pipeline = self.create_pipeline(batch)
            pipeline.more = batches
            yield pipeline
            if pipeline.has_errors:
                yield from self._retry(pipeline.calls)
            replies += [call.reply for call in pipeline.calls]
            if pipeline.has_errors and any(call.timed_out for call in pipeline.calls):
                # Otherwise each remaining batch would wait out its own deadline.
                replies += map(_skip, chain.from_iterable(batches))
        return replies

    def _retry(self, calls: list[Call]) -> Plan[None]:
        """Resend failed calls until each has a reply or a final error."""
        while failed := [call for call in calls if call.unresolved]:
            yield from self._back_off(failed)
            for retries in split_calls(call for call in failed if call.unresolved and call.check_deadline()):
                for call in retries:
                    if isinstance(call.request, BlockingPop):  # blocking again would delay the calls behind it
                        call.data = self._encode(replace(call.request, seconds=0.0))
                yield self.create_pipeline(retries)

    def _back_off(self, failed: list[Call]) -> Plan[None]:
        """Decide which failed calls to retry, then wait and look for the server again if it was unavailable."""
        outage, longest_delay = None, 0.0
        for call in failed:
            if isinstance(call.request, ScriptCall) and (command := self.scripting.fall_back(call)):
                call.as_function = call.load_script = call.load_denied = call.sent = False
                call.data = self._encode_script(call.request, command)
                continue
            error = call.reply
            delay = call.next_delay() or 0.0
            longest_delay = max(longest_delay, delay)
            # A call with no time for any retry still updates the route, or the next call would fail the same way.
            if delay or (call.timed_out and call.failures == 1):
                outage = error
        if outage:
            yield Sleep(longest_delay)
            yield Recover(outage)

    def _prepare(self, request: RedisRequest, retry_seconds: float) -> Call:
        deadline = now() + retry_seconds
        if not isinstance(request, ScriptCall):
            return Call(request, None, self._encode(request), deadline)
        script = scripts.script(request.script, scripts.folder_overrides.get(self.profile))
        as_function = self.scripting.uses_functions
        data = self._encode_script(request, ("FCALL", script.function) if as_function else ("EVALSHA", script.sha))
        return Call(request, script, data, deadline, outcome_unknown=request.unanswered, as_function=as_function)

    def _encode_script(self, request: ScriptCall, command: tuple[str, str]) -> bytes:
        try:
            return pack_command((*command, *self._script_keys, *request.arguments))
        except (TypeError, UnicodeError) as error:
            raise log_internal_error(request.script, str(error), request.request_id) from error

    def _encode(self, request: Command | BlockingPop) -> bytes:
        if isinstance(request, Command):
            return encode_command(request.arguments)
        seconds = max(self._block_seconds(request), 0.001)  # zero would block forever
        return encode_command(("BLPOP", keys.build_key(self.profile, request.family, request.name), f"{seconds:.3f}"))

    def _block_seconds(self, request: RedisRequest) -> float:
        return min(request.seconds, self._max_block_seconds) if isinstance(request, BlockingPop) else 0.0


def split_calls(calls: Iterable[Call]) -> Iterator[list[Call]]:
    """Split calls into batches that are small enough for one write."""
    return split_batches(calls, lambda call: len(call.data), MAX_CALLS)


def _skip(call: Call) -> Unavailable:
    reason = "not sent, because an earlier part of the batch failed"
    return Unavailable(reason, request_id=call.request.request_id, outcome_unknown=call.outcome_unknown)
