"""The `max_attempts` of a function reach the scripts through a server."""

from shampoo_queue import App, Shampoo
from tests.support.http_server import RunningServer


def test_attempts_of_a_function_apply_over_http(server: RunningServer, conductor: str) -> None:
    app = App()
    app.job(kind="k", max_attempts=7)(lambda: None)
    with Shampoo.connect(server.url, token=conductor, project="p") as queue:
        client = queue.client()
        jobs = [create(kind="k", project="p", payload="{}") for create in (client.enqueue, client.job_create)]
        app.worker.run(queue, burst=True, projects=["p"])
        assert [client.job(job.job_id).max_attempts for job in jobs] == [7, 5]
