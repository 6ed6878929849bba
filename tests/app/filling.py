"""Jobs for the tests of a job that fills a batch."""

from shampoo_queue import App, current_job


def fail_first_run(is_due: bool = True) -> None:
    if is_due and current_job().attempts == 1:
        raise ConnectionError("the storage did not answer")


class Pipeline:
    """Jobs that record their runs."""

    def __init__(self, app: App) -> None:
        self.pages: list[int] = []
        self.combined: list[list[object]] = []

        @app.job
        def page(number: int) -> int:
            self.pages.append(number)
            return number

        @app.job
        def combine(batch_id: str) -> None:
            self.combined.append(list(app.batch_handle(batch_id).results()))

        self.page, self.combine = page, combine


def list_statuses(app: App) -> list[str]:
    return [batch.status for batch in app.client.batches().batches]
