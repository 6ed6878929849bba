"""The long poll of an idle worker."""

from __future__ import annotations

from shampoo_queue.worker.fetcher import Fetcher
from shampoo_queue.worker.outage import OutageBackoff
from tests.support.queue import Queue
from tests.support.servers import wait_until


def test_repeated_watch_does_not_postpone_the_poll(queue: Queue) -> None:
    client, wakeups = queue.principal("c", "", conductor=True), []
    queue.create(client)
    fetcher = Fetcher(client, lambda *wakeup: wakeups.append(wakeup), print, OutageBackoff(print))
    fetcher.start()

    def watch() -> bool:
        fetcher.watch(("k",), empty_wakeups=6, lease_seconds=None)
        return bool(wakeups)

    try:
        wait_until(watch, "the fetcher polls", 5)
    finally:
        fetcher.close()
