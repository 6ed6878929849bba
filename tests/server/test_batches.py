"""Batches for a client that has only a token."""

from contextlib import closing

import pytest

from shampoo_queue import App, Shampoo, current_job
from shampoo_queue.contract.errors import BatchClosed, BatchNotFound
from tests.engine.batches.helpers import counts, fill, finish, follow, statuses
from tests.support.client_modes import MODES, ClientMode
from tests.support.http_server import RunningServer


@pytest.mark.parametrize("mode_name", MODES)
def test_client_runs_a_batch(server: RunningServer, conductor: str, mode_name: str) -> None:
    with closing(ClientMode(mode_name)) as mode:
        client = mode.connect(server.url, token=conductor, project="p").client()
        batch_id, _ = fill(client, 3)
        report = follow(client, after=[batch_id])
        finish(client, "completed")
        with pytest.raises(TimeoutError, match="2 of its 3 jobs"):
            client.batch_wait(batch_id, timeout=0.01)
        client.batch_cancel(batch_id)
        assert (counts(client, batch_id), statuses(client, report)) == (("failed", 0, 1, 2), ["failed"])
        assert client.batches(name="b").batches == [client.batch_wait(batch_id)]
        with pytest.raises(BatchClosed):
            client.create_many([{"kind": "k", "batch_id": batch_id}])
        with pytest.raises(BatchNotFound):
            client.batch(report)


@pytest.mark.costly
def test_client_resumes_a_load(server: RunningServer, conductor: str) -> None:
    with Shampoo.connect(server.url, token=conductor, project="p") as queue:
        client = queue.client()
        batch_id = client.batch_create("b").batch_id
        lines = [(number, f"é{number}") for number in range(250)]
        assert [client.batch_load(batch_id, {"kind": "k"}, part) for part in (lines[:120], lines)] == [120, 130]
        assert [claim.payload for claim in client.claim_many(300)] == [payload for _, payload in lines]


@pytest.mark.costly
def test_remote_worker_adds_to_its_own_batch(server: RunningServer, conductor: str) -> None:
    with closing(App(server.url, token=conductor, project="p")) as app:

        @app.job
        async def crawl(depth: int) -> None:
            if depth:
                await crawl.options(batch=current_job().batch_id).aenqueue_many([(depth - 1,)] * 2)

        with app.batch("crawl") as batch:
            crawl.options(batch=batch).enqueue(2)
        app.run(burst=True, signals=False)
        assert batch.wait(timeout=30).completed == 7
