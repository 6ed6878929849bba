"""Takes the place of the transport: runs real operations over a link that delays and loses messages."""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

from shampoo_queue.contract.errors import ShampooError, Unavailable
from shampoo_queue.storage.protocol import BlockingPop, Operation, ScriptCall
from tests.system.simulation.loop import Process, Wait
from tests.system.simulation.server import Server

MISHAPS = ("lost request", "lost reply", "late request", "late reply")


class Link:
    """The connections of one process.

    Attributes:
        losses: What happens to the next round trips; see `MISHAPS`.
        is_closed: Set when the process has gone. A request that is on its way still arrives.
    """

    def __init__(self, server: Server, random: Random, max_delay_ms: int, on_fault: Callable[[], None]) -> None:
        self.losses: list[str] = []
        self.is_closed = False
        self._server = server
        self._random = random
        self._max_delay_ms = max_delay_ms
        self._on_fault = on_fault

    def execute[T](self, operation: Operation[T]) -> Process[T]:
        """Run an operation, like `Client.execute`."""
        reply: Any = None
        while True:
            try:
                step = operation.throw(reply) if isinstance(reply, ShampooError) else operation.send(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            if isinstance(step, list):
                reply = yield from self._send(step)
            else:
                (reply,) = yield from self._send([step])

    def _send(self, requests: list[Any]) -> Process[list[Any]]:
        """Return a pipeline's replies. After a loss, resend it or give up, as the transport does at its deadline."""
        while (replies := (yield from self._round_trip(requests))) is None:
            self._on_fault()
            yield Wait(self._random.randint(20, 1000))
            for request in requests:
                if isinstance(request, ScriptCall):
                    request.unanswered = True
            if self._random.random() < 0.5:
                return [Unavailable("no reply", outcome_unknown=True) for _ in requests]
            requests = [replace(each, seconds=0) if isinstance(each, BlockingPop) else each for each in requests]
        return replies

    def _round_trip(self, requests: list[Any]) -> Process[list[Any] | None]:
        yield Wait(self._random.randint(0, 1))  # a handler that starts at the same time may kill the process first
        yield from self._halt_if_closed()
        yield Wait(self._random.randint(1, self._max_delay_ms))
        yield from self._delay_if("late request")
        if self._take_loss("lost request"):
            return None
        replies = []
        for request in requests:
            if isinstance(request, BlockingPop):
                yield from self._halt_if_closed()
                replies.append((yield from self._server.pop(request)))
                yield from self._halt_if_closed()
            else:
                replies.append(self._server.run(request))
        yield Wait(self._random.randint(1, self._max_delay_ms))
        yield from self._delay_if("late reply")
        return None if self._take_loss("lost reply") else replies

    def _delay_if(self, name: str) -> Process[None]:
        if self._take_loss(name):
            self._on_fault()
            yield Wait(self._random.randint(100, 1500))
            self._on_fault()

    def _take_loss(self, name: str) -> bool:
        if name not in self.losses:
            return False
        self.losses.remove(name)
        return True

    def _halt_if_closed(self) -> Process[None]:
        if self.is_closed:
            yield Wait()
