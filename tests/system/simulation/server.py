"""The real scripts on the embedded server, at the simulation's time."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

from shampoo_queue.storage.keys import prefix
from shampoo_queue.storage.protocol import BlockingPop, Command, RedisRequest, ScriptCall, run_step
from shampoo_queue.transport import scripts
from tests.support.queue import Queue
from tests.system.simulation.loop import Loop, Process, Wait

EPOCH_MS = 1_800_000_000_000  # the server's time when a run starts


def copy_scripts(folder: Path) -> Path:
    """Copy the scripts, with `clock.lua` as their source of time, expiry and randomness."""
    shutil.copytree(scripts.folder(), folder)
    for module in folder.rglob("*.lua"):
        text, count = re.subn(r"redis\.(p?call)\b", r"FakeClock.\1", module.read_text())
        if count and module.relative_to(folder).parts[0] in ("engine", "lib"):
            module.write_text("local FakeClock = require('lib.clock')\n" + text)
    shutil.copy(Path(__file__).with_name("clock.lua"), folder / "lib")
    return folder


class Server:
    """Runs requests, and shows each script call with its reply to ``observe``.

    Attributes:
        wakeups_to_lose: How many of the next notifications vanish.
        commands: For the holders that it has as keys, the Redis commands of the calls that changed jobs.
    """

    def __init__(
        self, queue: Queue, loop: Loop, observe: Callable[[ScriptCall, Any], None], on_fault: Callable[[], None]
    ) -> None:
        self.wakeups_to_lose = 0
        self.commands: dict[str, int] = {}
        self._queue = queue
        self._loop = loop
        self._observe = observe
        self._on_fault = on_fault
        self._blocked: dict[str, Wait] = {}  # by key

    def run(self, call: ScriptCall) -> Any:
        """Return a script's reply or error."""
        holder = str(call.arguments[1])
        counter = self._queue.key("test-commands")
        if holder in self.commands:
            self._queue.command("SET", counter, self.commands[holder])
        _, reply, *popped = self._send([self._set_clock(), call, *self._pop_any()])
        if holder in self.commands:
            total = int(self._queue.command("GETDEL", counter))
            if isinstance(reply, list) and reply[0] == b"written":
                self.commands[holder] = total
        self._observe(call, reply)
        self._unblock(popped)
        return reply

    def administer(self, change: Callable[..., Any], *arguments: Any) -> Any:
        """Call a method of a real client, with no network in between."""
        self._send([self._set_clock()])
        result = change(*arguments)
        self._unblock(self._send(self._pop_any()))
        return result

    def pop(self, request: BlockingPop) -> Process[Any]:
        """BLPOP."""
        key = self._queue.key(request.family, request.name)
        notification = self._queue.command("LPOP", key)
        if notification is None:
            self._blocked[key] = Wait(round(request.seconds * 1000))
            notification = yield self._blocked[key]
            self._blocked.pop(key, None)
        return notification

    def disconnect(self, waiter: str) -> None:
        """Stop passing notifications to a waiter that is blocked."""
        self._blocked.pop(self._queue.key("wake", waiter), None)

    def close(self) -> None:
        self._queue.command("DEL", f"test-deadlines:{prefix(self._queue.profile)}")

    def _unblock(self, popped: list[Any]) -> None:
        while popped and popped[0]:
            key, (notification,) = popped[0]
            if self.wakeups_to_lose:
                self.wakeups_to_lose -= 1
                self._on_fault()
            else:
                self._loop.notify_soon(self._blocked.pop(key.decode()), notification)
            popped = self._send(self._pop_any())

    def _set_clock(self) -> Command:
        return Command(("SET", self._queue.key("test-clock"), EPOCH_MS + self._loop.now))

    def _pop_any(self) -> list[RedisRequest]:
        if not self._blocked:
            return []
        return [Command(("LMPOP", len(self._blocked), *self._blocked, "LEFT"))]

    def _send(self, requests: list[RedisRequest]) -> list[Any]:
        return self._queue.shampoo.execute(run_step(requests)) if requests else []
