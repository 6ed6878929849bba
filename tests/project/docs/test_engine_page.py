"""The claim and the wake-up that lua/ENGINE.md follows happen as it says."""

from tests.operations.helpers import worker_claim
from tests.operations.waiters import Waiters
from tests.support.queue import Queue


def test_claim_and_wakeup(queue: Queue) -> None:
    client = queue.principal("c", "shop", "blog", conductor=True)
    client.enqueue(kind="sync", project="shop", group="ada")
    running = client.job_claim()
    client.enqueue(kind="email", project="shop", payload="e1", group="ada")
    client.enqueue(kind="email", project="shop", payload="e2")
    client.enqueue(kind="report", project="shop", payload="r1", priority=5)
    client.enqueue(kind="report", project="shop", payload="r2")
    client.create_many({"kind": "email", "project": "blog", "payload": payload} for payload in ("e3", "e4"))

    batches = [worker_claim(client, ["email", "report"], 3).claims for _ in range(2)]
    assert [[claim.payload for claim in batch] for batch in batches] == [["r1", "r2", "e3"], ["e2", "e4"]]

    waiters = Waiters(queue)
    assert waiters.waits("c", "W", "email", "report")
    client.complete(running)
    assert waiters.notifications("W") == 1
    assert client.job_claim(kind="email").payload == "e1"
