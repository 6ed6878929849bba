"""The wire on asyncio: it runs operations on connections of each event loop."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from hiredis import pack_command
from redis.exceptions import NoScriptError, RedisError, ResponseError

from shampoo_queue.contract import errors
from shampoo_queue.contract.errors import EngineError, Unavailable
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
from shampoo_queue.transport.durability import Assurance, DurabilityLevel, Escort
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
from shampoo_queue.transport.packets import Packets, give_back, read
from shampoo_queue.transport.retry import TRANSIENT_ERRORS, RetryState, Sending, error_word, leaves_clean
from shampoo_queue.transport.topology import Route, cannot_reach

log = logging.getLogger("shampoo_queue")

_FAREWELL_SECONDS = 0.5


@dataclass(slots=True)
class _Home:
    """What one event loop of one process has for itself."""

    pid: int
    starting: asyncio.Lock
    assurance: Assurance
    pool: Any = None
    packets: Packets = field(init=False)
    loading: dict[str, asyncio.Future[Any]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.packets = Packets(lambda: self.pool, self.assurance.around)


class AsyncTransport(EitherWire):
    """Run operations on asyncio connections; each event loop and each process gets connections of its own."""

    def __init__(
        self, route: Route, profile: str, retry_seconds: float, lua: Path | None = None, level: DurabilityLevel = MEMORY
    ) -> None:
        super().__init__(route, profile, retry_seconds, lua, level)
        self._homes: dict[asyncio.AbstractEventLoop, _Home] = {}

    async def start(self, target: Any) -> None:
        """Reach the server and check it, once in each event loop; raise `EngineError` when it cannot serve."""
        home = self._home()
        if home.pool is not None:
            return
        async with home.starting:
            if home.pool is None:
                await self._start(home, target)

    def _home(self) -> _Home:
        loop = asyncio.get_running_loop()
        home = self._homes.get(loop)
        if home is None or home.pid != os.getpid():
            for other in [other for other in self._homes if other.is_closed()]:
                del self._homes[other]
            home = self._homes[loop] = _Home(os.getpid(), asyncio.Lock(), self.assurance)
        return home

    async def _start(self, home: _Home, target: Any) -> None:
        pool = None
        try:
            await asyncio.to_thread(self.route.start)
            pool = self.route.pool(True)
            if self.route.in_memory:
                self.assurance.refuse_in_memory(self.route.name)
            else:
                self._accept(await self._exchange_together(pool, self._opening(pool)))
            home.pool = pool
        except (RedisError, OSError) as error:
            raise cannot_reach(self.route.name, await asyncio.to_thread(self.route.reason, error), target) from None
        finally:
            if pool is not None and home.pool is None and self.route.owned:
                await self.route.close_async_pools(pool)

    async def run(self, operation: Operation[T]) -> T:
        """Run one operation to its result."""
        go_on: Callable[[Any], Step] = operation.send
        reply: Any = None
        task = asyncio.current_task()
        cancelled_before = task.cancelling() if task else 0
        try:
            while True:
                step = go_on(reply)
                try:
                    go_on, reply = operation.send, await self._take(step)
                    _unless_cancelled(task, cancelled_before)
                except errors.ShampooError as refusal:
                    go_on, reply = operation.throw, refusal
                except BaseException:
                    with suppress(OperationCancelled, StopIteration, RedisError, OSError):  # a timeout is an OSError
                        last = operation.throw(OperationCancelled())
                        if isinstance(last, ScriptCall) and (pool := self._home().pool) is not None:
                            sending = self._exchange(pool, self._spelled(last, pool))
                            await asyncio.wait_for(sending, _FAREWELL_SECONDS)
                    raise
        except StopIteration as end:
            result: T = end.value
            return result

    async def _take(self, step: Step) -> Any:
        if isinstance(step, Sleep):
            return await asyncio.sleep(step.seconds)
        if isinstance(step, list):
            return await self._carry_all(step)
        if isinstance(step, Stream):
            return await self._carry_stream(step.calls)
        if isinstance(step, Command) and step.outside and (outside := self._for_outside()):
            await outside.start(None)
            return await outside._carry(step)
        if isinstance(step, ScriptCall):
            with span(f"shampoo.move {step.script}", profile=self.profile):
                return await self._carry(step)
        return await self._carry(step)

    async def close(self) -> None:
        """Close every connection of this event loop that is ours."""
        if self._outside is not None:
            await self._outside.close()
        home = self._homes.pop(asyncio.get_running_loop(), None)
        if home is not None and home.pid == os.getpid() and home.pool is not None and self.route.owned:
            await self.route.close_async_pools(home.pool)
        await asyncio.to_thread(self.route.close)

    async def _carry(
        self, move: RedisRequest, patience: RetryState | None = None, failed: Exception | None = None
    ) -> Any:
        """Carry one move; ``failed`` is how its first try ended, if it had one in company."""
        home = self._home()
        if home.pool is None:
            raise Unavailable("the queue was closed")
        patience = patience or RetryState(move, self.retry_seconds)
        sent = True
        while True:
            if failed:
                await asyncio.sleep(patience.pause(failed, sent))
                await self._mend(home, failed)
                patience.still()
            sending = Sending()
            try:
                if not isinstance(move, ScriptCall):
                    return await self._exchange(home.pool, self._spelled(move, home.pool), sending)
                try:
                    return await home.packets.send(self._spelled(move, home.pool), sending, move, failed is not None)
                except NoScriptError:
                    await self._load(home, move)
                try:
                    return await home.packets.send(self._spelled(move, home.pool), sending, move, failed is not None)
                except NoScriptError:
                    *_, reply = await self._together(home.pool, [*self._loads([move]), move], failed is not None)
                    if isinstance(reply, Exception):
                        raise reply from None
                    return reply
            except Exception as error:
                failed, sent = error, sending.begun

    async def _load(self, home: _Home, move: ScriptCall) -> None:
        """Load a move's script, once for all who miss it at this moment."""
        loading = home.loading.get(move.script)
        if loading is None:
            (load,) = self._loads([move])
            sending = self._exchange(home.pool, self._spelled(load, home.pool))
            loading = home.loading[move.script] = asyncio.ensure_future(sending)
            loading.add_done_callback(lambda ended: _forget(home.loading, move.script, ended))
        await asyncio.shield(loading)

    async def once(self, move: ScriptCall) -> Any:
        """Carry one move without any patience; raise what the connection or the server says."""
        home = self._home()
        if home.pool is None:
            raise Unavailable("the queue is not open")
        try:
            try:
                return await self._exchange(home.pool, self._spelled(move, home.pool))
            except NoScriptError:
                await self._load(home, move)
                return await self._exchange(home.pool, self._spelled(move, home.pool))
        except (RedisError, OSError) as error:
            if not isinstance(error, ResponseError) or error_word(error) in TRANSIENT_ERRORS:
                await self._mend(home, error)
            RetryState(move, 0).pause(error, True)
            raise

    async def _carry_all(self, moves: Iterable[RedisRequest]) -> list[Any]:
        return [reply for part in split_pipelines(moves) for reply in await self._carry_together(part)]

    async def _carry_together(self, moves: list[RedisRequest]) -> list[Any]:
        """Send moves in one go; those without an answer are carried on one by one, each under its request id."""
        pool = self._home().pool
        if pool is None:
            raise Unavailable("the queue was closed")
        return await self._settled(moves, self._patiences(moves), await self._together(pool, moves))

    async def _carry_stream(self, moves: Iterator[ScriptCall]) -> list[Any]:
        """Send moves as they come; those without an answer are carried on before the rest goes on."""
        stream, done = Streaming(moves, self.retry_seconds), list[Any]()
        while not stream.over:
            if has_given_up(done[-AHEAD:]):
                return done + never_sent(moves)
            pool = self._home().pool
            if pool is None:
                raise Unavailable("the queue was closed")
            try:
                connection = await pool.get_connection()
            except (RedisError, OSError):
                return done + await self._carry_all(moves)
            if not self.assurance.lets_alone(connection):
                await asyncio.shield(give_back(pool, connection, True))
                return done + await self._carry_all(moves)
            stream.begin()
            await self._send_on(stream, pool, connection)
            done += await self._settled(stream.sent, stream.patiences, stream.replies)
        return done

    async def _send_on(self, stream: Streaming, pool: Any, connection: Any) -> None:
        """Send what a stream still has, until the connection breaks."""
        clean = False
        try:
            for move in stream:
                await connection.send_packed_command([pack_command(self._spelled(move, pool))])
                if stream.ahead == AHEAD:
                    stream.replies.append(await read(connection))
            while stream.ahead:
                stream.replies.append(await read(connection))
            clean = all_clean(stream.replies)
        except (RedisError, OSError) as error:
            stream.fail(error)
        finally:
            await asyncio.shield(give_back(pool, connection, clean))

    async def _settled(self, moves: list[RedisRequest], patiences: list[RetryState], replies: list[Any]) -> list[Any]:
        """Carry on those that have no answer yet."""
        if missing := not_run(moves, replies):
            loads = self._loads(missing.values())
            again = await self._in_parts([*loads, *missing.values()])
            replies = filled(replies, missing, again[len(loads) :])
        for n, move in enumerate(moves):
            if not isinstance(replies[n], Exception):
                continue
            try:
                replies[n] = await self._carry(once_more(move), patiences[n], not_missing(replies[n]))
            except errors.ShampooError as refusal:
                replies[n] = refusal
                continue
            if others := to_repeat(moves, replies):  # the server is there again: they travel together, as before
                replies = filled(replies, others, await self._in_parts(others.values(), repeated=True))
        return replies

    async def _in_parts(self, moves: Iterable[RedisRequest], repeated: bool = False) -> list[Any]:
        """Send moves in packets of bounded size; give a reply or an error for each."""
        pool = self._home().pool
        return [reply for part in split_pipelines(moves) for reply in await self._together(pool, part, repeated)]

    async def _together(self, pool: Any, moves: list[RedisRequest], repeated: bool = False) -> list[Any]:
        """Send moves in one packet, with what travels around them, and give a reply or an error for each."""
        spelled = [self._spelled(move, pool) for move in moves]
        return await self._exchange_together(
            pool, spelled, lambda connection: self.assurance.around(connection, moves, repeated)
        )

    async def _mend(self, home: _Home, error: Exception) -> None:
        self.assurance.watch.soon()
        try:
            await asyncio.to_thread(self.route.mend, error)
            before, home.pool = home.pool, self.route.renewed(home.pool, True)
            if before is not home.pool:
                await before.disconnect(inuse_connections=False)
        except (RedisError, OSError, EngineError) as still:
            log.debug("%s is still away: %s", self.route.name, still)

    async def _exchange(self, pool: Any, spelled: tuple[Any, ...], sending: Sending | None = None) -> Any:
        """Send one command and read its reply. A connection that may hold an unread reply is dropped.

        Cancelling the caller counts as such; giving the connection back is shielded from a second cancellation.
        """
        connection = await pool.get_connection()
        clean = False
        try:
            if sending:
                sending.begun = True
            await connection.send_command(*spelled)
            reply = await connection.read_response(disable_decoding=True)
            clean = True
            return reply
        except ResponseError as error:
            clean = leaves_clean(error)
            raise
        finally:
            await asyncio.shield(give_back(pool, connection, clean))

    async def _exchange_together(
        self, pool: Any, spelled: list[tuple[Any, ...]], around: Callable[[Any], Escort | None] | None = None
    ) -> list[Any]:
        """Send commands in one go, with what travels around them, and read a reply or an error for each."""
        try:
            connection = await pool.get_connection()
        except (RedisError, OSError) as error:
            return [error] * len(spelled)
        replies: list[Any] = []
        clean = False
        try:
            escort = around(connection) if around else None
            sent, then = (escort.packet(spelled), escort.again) if escort else (spelled, None)
            while len(replies) < len(sent):
                await connection.send_packed_command(connection.pack_commands(sent[len(replies) :]))
                while len(replies) < len(sent):
                    replies.append(await read(connection))
                sent, then = [*sent, *(then(replies) if then else ())], None
            clean = all_clean(replies)
        except (RedisError, OSError) as error:
            replies += [error] * (len(sent) - len(replies))
        finally:
            await asyncio.shield(give_back(pool, connection, clean))
        return escort.settled(replies) if escort else replies


def _forget(loading: dict[str, asyncio.Future[Any]], script: str, ended: asyncio.Future[Any]) -> None:
    del loading[script]
    if not ended.cancelled():
        ended.exception()  # when all who wanted it were cancelled, it leaves no complaint behind


def _unless_cancelled(task: asyncio.Task[Any] | None, before: int) -> None:
    """Cancel what was asked to be and goes on: Python 3.11 can lose a request that comes as a command is sent."""
    if task and task.cancelling() > before:
        raise asyncio.CancelledError
