"""Lets the tabs of users with the same rights share the queries that visit every queue.

A refresh may show a result from the last two seconds. Loading a page takes only a result whose query began after the
request arrived. Any form that is submitted in a profile outdates that profile's results, on every replica.
"""

import asyncio
import hashlib
from collections.abc import Callable, Hashable
from typing import Any, Concatenate, NamedTuple, cast
from weakref import WeakValueDictionary

import orjson
from cachetools import TTLCache

from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.queries.scope import Rights, read_rights
from shampoo_queue.server.auth import RequestContext
from shampoo_queue.server.ui.outcomes import Outcomes
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util import clock

KEEP_SECONDS = 2.0  # the interval of a tab's refreshes
MAX_RESULTS = 64


class _Result(NamedTuple):
    value: Any
    started_at: float  # by this machine's clock
    as_of: str  # by the Redis clock


class SharedResults:
    """One server's latest results, and a lock for each query that some request is running or waiting for."""

    def __init__(self) -> None:
        self.latest: TTLCache[Hashable, _Result] = TTLCache(MAX_RESULTS, KEEP_SECONDS, timer=clock.now)
        self.locks: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()


class SharedQueries:
    """Runs the shared queries of one request.

    Attributes:
        as_of: The time of the latest query's result.
    """

    def __init__(self, results: SharedResults, user: RequestContext, outcomes: Outcomes, *, is_refresh: bool) -> None:
        self.as_of = ""
        self._results = results
        self._user = user
        self._outcomes = outcomes
        self._is_refresh = is_refresh
        self._arrived_at = clock.now()
        self._rights: Rights | None = None
        self._audience = b""

    async def run[**P, T](
        self, query: Callable[Concatenate[Caller, P], Operation[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Like `RequestContext.run`, for a query that depends only on the caller's rights. Do not change its result.

        Equal queries take turns, and each runs with its own user's token. If one fails or is cancelled, it leaves no
        result, and the next in line runs.
        """
        if self._rights is None:
            self._rights, _ = await self._user.run(read_rights)
            self._audience = await self._identify_audience(self._rights)
        key = (self._audience, query, args, frozenset(kwargs.items()))
        async with self._results.locks.setdefault(key, asyncio.Lock()):
            started_at = clock.now()
            result = self._find(key)
            value = result.value if result else await self._user.run(query, *args, **kwargs)
            rights, now = await self._user.run(read_rights)
            if rights == self._rights:
                if result is None:
                    result = self._results.latest[key] = _Result(value, started_at, now)
                self.as_of = result.as_of
                return cast("T", value)
        # The user's rights have changed meanwhile, so the value may have projects that the user or the audience must
        # not see.
        self._rights = None
        self.as_of = now
        return await self._user.run(query, *args, **kwargs)

    def _find(self, key: Hashable) -> _Result | None:
        """Return a result that is recent enough for this request."""
        result = self._results.latest.get(key)
        if result and (self._is_refresh or result.started_at > self._arrived_at):
            return result
        return None

    async def _identify_audience(self, rights: Rights) -> bytes:
        """Return a digest that is the same for the requests that may share results."""
        identity = self._user.identity
        # A principal without grants sees only its own workers, so it shares with no other. Nor does one whose
        # grants are too many to list.
        visible = rights.grants or identity.client_id
        last_form = await self._outcomes.read_last_form()
        return hashlib.sha256(orjson.dumps([identity.profile, rights.conductor, visible, last_form])).digest()
