"""The simulated server behaves like Redis where the checks depend on it."""

from shampoo_queue.storage.protocol import BlockingPop
from tests.support.queue import Queue
from tests.system.simulation.loop import Loop, Process
from tests.system.simulation.server import Server


def test_notification_in_the_last_millisecond_of_a_blocking_pop_is_delivered(queue: Queue) -> None:
    loop = Loop()
    server = Server(queue, loop, observe=lambda *_: None, on_fault=lambda: None)
    received: list[bytes | None] = []

    def listen() -> Process[None]:
        received.append((yield from server.pop(BlockingPop("wake", "w", 8))))

    loop.call_later(8000, server.administer, queue.command, "RPUSH", queue.key("wake", "w"), "work")
    loop.spawn(listen())
    loop.run_for(9000)
    assert received == [b"work"]
