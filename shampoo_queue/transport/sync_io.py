"""The blocking wire: it runs operations on connections that threads share one after the other."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from hiredis import pack_command
from redis.exceptions import NoScriptError, RedisError, ResponseError

from shampoo_queue.contract import errors
from shampoo_queue.contract.errors import EngineError
from shampoo_queue.storage.commands import (
    Command,
    Operation,
    OperationCancelled,
    RedisRequest,
    ScriptCall,
    Sleep,
    Step,
    Stream,
    T,
    split_pipelines,
)
from shampoo_queue.trace import span
from shampoo_queue.transport.durability import DurabilityLevel, Then
from shampoo_queue.transport.executor import (
    AHEAD,
    MEMORY,
    EitherWire,
    Streaming,
    all_clean,
    filled,
    has_given_up,
    never_sent,
    not_missing,
    not_run,
    once_more,
    to_repeat,
)
from shampoo_queue.transport.lines import Lines
from shampoo_queue.transport.retry import RetryState, Sending, leaves_clean
from shampoo_queue.transport.topology import Route, cannot_reach

log = logging.getLogger("shampoo_queue")


def _read(connection: Any) -> Any:
    """Read a reply, or the error that the server gives instead."""
    try:
        return connection.read_response(disable_decoding=True)
    except ResponseError as refused:
        return refused


class SyncTransport(EitherWire):
    """Run operations on blocking connections; safe to share between threads, and across a fork."""

    def __init__(
        self, route: Route, profile: str, retry_seconds: float, lua: Path | None = None, level: DurabilityLevel = MEMORY
    ) -> None:
        super().__init__(route, profile, retry_seconds, lua, level)
        self._pool: Any = None
        self._lines: Any = None
        self._renewing = threading.Lock()

    def start(self, target: Any) -> None:
        """Reach the server and check it; raise `EngineError` with one clear line when it cannot serve."""
        try:
            self.route.start()
            self._use(self.route.pool(False))
            if self.route.in_memory:
                self.assurance.refuse_in_memory(self.route.name)
            else:
                self._accept(self._exchange_together(self._opening(self._pool)))
        except (RedisError, OSError) as error:
            raise cannot_reach(self.route.name, self.route.reason(error), target) from None

    def _use(self, pool: Any) -> None:
        self._pool, self._lines = pool, Lines(pool, self.route.held)

    def run(self, operation: Operation[T]) -> T:
        """Run one operation to its result."""
        go_on: Callable[[Any], Step] = operation.send
        reply: Any = None
        try:
            while True:
                step = go_on(reply)
                try:
                    go_on, reply = operation.send, self._take(step)
                except errors.ShampooError as refusal:
                    go_on, reply = operation.throw, refusal
                except BaseException:
                    with suppress(OperationCancelled, StopIteration, RedisError, OSError):
                        last = operation.throw(OperationCancelled())
                        if isinstance(last, ScriptCall):
                            self._exchange(self._spelled(last, self._pool))
                    raise
        except StopIteration as end:
            result: T = end.value
            return result

    def _take(self, step: Step) -> Any:
        if isinstance(step, Sleep):
            return time.sleep(step.seconds)
        if isinstance(step, list):
            return self._carry_all(step)
        if isinstance(step, Stream):
            return self._carry_stream(step.calls)
        if isinstance(step, Command) and step.outside and (outside := self._for_outside()):
            if outside._pool is None:
                outside.start(None)
            return outside._carry(step)
        if isinstance(step, ScriptCall):
            with span(f"shampoo.move {step.script}", profile=self.profile):
                return self._carry(step)
        return self._carry(step)

    def close(self) -> None:
        """Close every connection that is ours."""
        if self._outside is not None:
            self._outside.close()
        if self._pool is not None and self.route.owned:
            self.route.close_pools(self._pool)
        self.route.close()

    def _carry(self, move: RedisRequest, patience: RetryState | None = None, failed: Exception | None = None) -> Any:
        """Carry one move; ``failed`` is how its first try ended, if it had one in company."""
        patience = patience or RetryState(move, self.retry_seconds)
        sent = True
        while True:
            if failed:
                time.sleep(patience.pause(failed, sent))
                self._mend(failed)
                patience.still()
            sending = Sending()
            try:
                try:
                    return self._sent(move, sending, failed is not None)
                except NoScriptError:
                    return self._sent(move, sending, failed is not None, self._loads([move]))
            except Exception as error:
                failed, sent = error, sending.begun

    def _sent(self, move: RedisRequest, sending: Sending, repeated: bool, loads: Sequence[RedisRequest] = ()) -> Any:
        """Send one move, behind what loads its script if need be, and give its reply."""
        reply = self._together([*loads, move], sending, repeated)[-1]
        if isinstance(reply, Exception):
            raise reply
        return reply

    def _together(self, moves: list[RedisRequest], sending: Sending | None = None, repeated: bool = False) -> list[Any]:
        """Send moves in one packet, with what travels around them, and give a reply or an error for each."""
        lines = self._lines
        try:
            connection = lines.take()
        except (RedisError, OSError) as error:
            return [error] * len(moves)
        try:
            escort = self.assurance.around(connection, moves, repeated)
            spelled = [self._spelled(move, lines.pool) for move in moves]
            if sending:
                sending.begun = True
            if escort is None:
                return self._converse(connection, spelled)
            return escort.settled(self._converse(connection, escort.packet(spelled), escort.again))
        finally:
            lines.give(connection)

    def _carry_all(self, moves: Iterable[RedisRequest]) -> list[Any]:
        return [reply for part in split_pipelines(moves) for reply in self._carry_together(part)]

    def _carry_together(self, moves: list[RedisRequest]) -> list[Any]:
        """Send moves in one go; those without an answer are carried on one by one, each under its request id."""
        return self._settled(moves, self._patiences(moves), self._together(moves))

    def _carry_stream(self, moves: Iterator[ScriptCall]) -> list[Any]:
        """Send moves as they come; those without an answer are carried on before the rest goes on."""
        stream, done = Streaming(moves, self.retry_seconds), list[Any]()
        while not stream.over:
            if has_given_up(done[-AHEAD:]):
                return done + never_sent(moves)
            lines = self._lines
            try:
                connection = lines.take()
            except (RedisError, OSError):
                return done + self._carry_all(moves)
            if not self.assurance.lets_alone(connection):
                lines.give(connection)
                return done + self._carry_all(moves)
            stream.begin()
            self._send_on(stream, lines, connection)
            done += self._settled(stream.sent, stream.patiences, stream.replies)
        return done

    def _send_on(self, stream: Streaming, lines: Any, connection: Any) -> None:
        """Send what a stream still has, until the connection breaks."""
        try:
            for move in stream:
                connection.send_packed_command([pack_command(self._spelled(move, lines.pool))])
                if stream.ahead == AHEAD:
                    stream.replies.append(_read(connection))
            while stream.ahead:
                stream.replies.append(_read(connection))
            if not all_clean(stream.replies):
                connection.disconnect()
        except (RedisError, OSError) as error:
            connection.disconnect()
            stream.fail(error)
        except BaseException:
            connection.disconnect()
            raise
        finally:
            lines.give(connection)

    def _settled(self, moves: list[RedisRequest], patiences: list[RetryState], replies: list[Any]) -> list[Any]:
        """Carry on those that have no answer yet."""
        if missing := not_run(moves, replies):
            loads = self._loads(missing.values())
            again = self._in_parts([*loads, *missing.values()])
            replies = filled(replies, missing, again[len(loads) :])
        for n, move in enumerate(moves):
            if not isinstance(replies[n], Exception):
                continue
            try:
                replies[n] = self._carry(once_more(move), patiences[n], not_missing(replies[n]))
            except errors.ShampooError as refusal:
                replies[n] = refusal
                continue
            if others := to_repeat(moves, replies):  # the server is there again: they travel together, as before
                replies = filled(replies, others, self._in_parts(others.values(), repeated=True))
        return replies

    def _mend(self, error: Exception) -> None:
        self.assurance.watch.soon()
        try:
            self.route.mend(error)
            with self._renewing:
                before, pool = self._lines, self.route.renewed(self._pool, False)
                if pool is not before.pool:
                    self._use(pool)
            if pool is not before.pool:
                before.rest()
                before.pool.disconnect(inuse_connections=False)
        except (RedisError, OSError, EngineError) as still:
            log.debug("%s is still away: %s", self.route.name, still)

    def _in_parts(self, moves: Iterable[RedisRequest], repeated: bool = False) -> list[Any]:
        """Send moves in packets of bounded size; give a reply or an error for each."""
        return [reply for part in split_pipelines(moves) for reply in self._together(part, repeated=repeated)]

    def _exchange(self, spelled: tuple[Any, ...], sending: Sending | None = None) -> Any:
        """Send one command and read its reply. A connection that may hold an unread reply is dropped."""
        lines = self._lines
        connection = lines.take()
        try:
            if sending:
                sending.begun = True
            connection.send_command(*spelled)
            return connection.read_response(disable_decoding=True)
        except BaseException as error:
            if not leaves_clean(error):
                connection.disconnect()
            raise
        finally:
            lines.give(connection)

    def _exchange_together(self, spelled: list[tuple[Any, ...]]) -> list[Any]:
        """Send commands in one go and read a reply or an error for each."""
        lines = self._lines
        try:
            connection = lines.take()
        except (RedisError, OSError) as error:
            return [error] * len(spelled)
        try:
            return self._converse(connection, spelled)
        finally:
            lines.give(connection)

    def _converse(self, connection: Any, spelled: list[tuple[Any, ...]], then: Then | None = None) -> list[Any]:
        """Send commands on a connection and read a reply or an error for each; drop it when one may be left unread.

        ``then`` is given the replies and may have more commands to send; their replies come last.
        """
        replies: list[Any] = []
        try:
            while len(replies) < len(spelled):
                connection.send_packed_command([b"".join(map(pack_command, spelled[len(replies) :]))])
                while len(replies) < len(spelled):
                    replies.append(_read(connection))
                spelled, then = [*spelled, *(then(replies) if then else ())], None
            if not all_clean(replies):
                connection.disconnect()
        except (RedisError, OSError) as error:
            connection.disconnect()
            replies += [error] * (len(spelled) - len(replies))
        except BaseException:
            connection.disconnect()
            raise
        return replies
