"""Set a stage for one counted call: a fresh profile on an emptied server, principals, a clock that stands still."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import redis

from benchmarks.servers import Server
from shampoo_queue import Shampoo
from shampoo_queue.client.facade import Client
from shampoo_queue.contract import JobClaimResult, limit, tokens
from shampoo_queue.operations.tools import Caller
from shampoo_queue.transport import scripts

PROFILE = "counts"
BEGINNING = 1_800_000_000_000  # milliseconds
HOLDER = "host/1"
PROJECT, KIND = "project", "kind"
LEASE = 60  # seconds


class Instants:
    """The Lua folders of a run, one for each instant at which its clocks stand.

    A script still asks the server for its time; what it takes for the time is then written behind that.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._loaded: set[tuple[str, int]] = set()

    def load(self, server: Server, now: int) -> Path:
        """Load every script of an instant, so that none is missing when calls are counted; give the folder."""
        lua = self._lua(now)
        if (server.url, now) not in self._loaded:
            self._loaded.add((server.url, now))
            with server.client() as client, client.pipeline(transaction=False) as loading:
                for name in scripts.names():
                    loading.script_load(scripts.script(name, lua).text)
                loading.execute()
        return lua

    def _lua(self, now: int) -> Path:
        at = self._folder / str(now)
        if not at.exists():
            shutil.copytree(scripts.folder(), at)
            clock = at / "_clock.lua"
            clock.write_text(f"{clock.read_text('utf-8').rstrip()}\nnow = {now}\n", "utf-8")
        return at


@contextmanager
def instants() -> Iterator[Instants]:
    """Keep the Lua folders until the end of the block."""
    with tempfile.TemporaryDirectory(prefix="bench-") as folder:
        yield Instants(Path(folder))


def _pool(server: Server) -> redis.ConnectionPool:
    """Give the connections of one stage, which count what they send."""
    if isinstance(server.address, str):
        return redis.ConnectionPool(connection_class=UnixConnection, path=server.address)
    host, port = server.address
    return redis.ConnectionPool(connection_class=Connection, host=host, port=port)


class Connection(redis.Connection):
    """A connection that counts what it sends: each sending is waited for, so it is a round trip."""

    sendings = 0

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        Connection.sendings += 1
        super().send_packed_command(command, check_health)  # type: ignore[no-untyped-call]


class UnixConnection(redis.UnixDomainSocketConnection):
    """The same over a unix socket."""

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        Connection.sendings += 1
        super().send_packed_command(command, check_health)  # type: ignore[no-untyped-call]


class Stage:
    """A fresh profile, ``conductor`` and ``worker`` granted one project, and what situations need around them."""

    def __init__(self, server: Server, at: Instants) -> None:
        self.server, self._at, self._now = server, at, BEGINNING
        server.flush()
        self._pool = _pool(server)
        self.queue = Shampoo.connect(redis.Redis(connection_pool=self._pool), profile=PROFILE, operator="operator")
        self.raw = server.client()
        self.advance(0)
        self.conductor = self.principal("conductor", PROJECT, conductor=True)
        self.worker = self.principal("worker", PROJECT)

    def close(self) -> None:
        self.queue.close()
        self._pool.disconnect()
        self.raw.close()

    def advance(self, seconds: float) -> None:
        """Move the clock."""
        self._now += round(seconds * 1000)
        self.queue._transport._lua = self._at.load(self.server, self._now)

    def rest(self) -> None:
        """Put off the look whether the queue went back, which a write every two seconds takes along."""
        self.queue._transport.assurance.watch.rest()

    def look(self) -> None:
        """Let the next write take that look along."""
        self.queue._transport.assurance.watch.soon()

    # What situations begin with ---------------------------------------------------------------------------------

    def principal(self, name: str, *grants: str, conductor: bool = False) -> Client:
        self.queue.registry.add_principal(name, conductor=conductor, grants=grants)
        return self.queue.client(name, holder=HOLDER)

    def presented(self, name: str) -> Client:
        """Give a client who shows a token of this principal instead of its name, as a door does."""
        issued = self.queue.registry.issue_token(name)
        return Client(Caller(tokens.read(issued.token), HOLDER), self.queue.execute)

    def create(self, count: int = 1, **facts: Any) -> list[str]:
        """Create jobs of the one project and kind, unless told otherwise; give their ids."""
        return [self.conductor.job_create(**job(**facts)).job_id for _ in range(count)]

    def claim(self, **facts: Any) -> JobClaimResult:
        """Create a job and let the worker claim it for a minute."""
        self.create(**facts)
        return self.worker.job_claim(lease_seconds=LEASE)

    def claims(self, count: int) -> list[JobClaimResult]:
        self.create(count)
        return [self.worker.job_claim(lease_seconds=LEASE) for _ in range(count)]

    def last_attempt(self) -> JobClaimResult:
        """Give a claim of the last attempt that a job has."""
        claim = self.claim()
        for _ in range(limit("attempts") - 1):
            self.worker.release(claim)
            claim = self.worker.job_claim(lease_seconds=LEASE)
        return claim

    def waits(self, client: Client, *kinds: str) -> None:
        """Let an idle caller wait, as if it slept already."""
        move = client._caller.move("job_wait", f"waiter-{client.client_id}", "60000", *(kinds or ("",)))
        self.queue.execute(move)

    def quorum(self, *participants: str) -> str:
        return self.queue.registry.open_quorum(PROJECT, participants)

    def lane(self, state: str = "open", **facts: Any) -> str:
        """Give a lane in one of the states, its review not begun, assigned to the worker."""
        quorum = self.quorum("worker")
        lane_id = self.conductor.lane_create(quorum_id=quorum, assignee_client_id="worker", **facts).lane_id
        steps = {"open": (), "in_progress": ("in_progress",), "done": ("in_progress", "done")}
        for step in steps[state]:
            self.conductor.lane_set_state(lane_id=lane_id, state=step)
        return lane_id


def job(**facts: Any) -> dict[str, Any]:
    """Give the arguments of a job of the one project and kind, unless told otherwise."""
    return {"kind": KIND, "project": PROJECT} | facts
