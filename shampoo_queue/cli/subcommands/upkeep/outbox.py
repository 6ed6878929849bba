"""`shampoo outbox`, for the jobs that were committed to a database and have not reached the queue."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import batched

import click

from shampoo_queue.app import App
from shampoo_queue.app.loading import load_worker
from shampoo_queue.cli import files, streams, values
from shampoo_queue.cli.invocation import Command
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.shared_options import export_connection
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument, JobNotFound, ShampooError
from shampoo_queue.contract.text import encode_id
from shampoo_queue.outbox import table
from shampoo_queue.outbox.outbox import Outbox


@click.command(cls=Command)
@click.argument("target", metavar="MODULE:APP")
@click.option("--discard", metavar="JOB_ID", type=values.pasted_id, help="Delete this job, so that it is not sent.")
@click.option("--adopt", is_flag=True, help="Give the profile's rows to the queue that the app uses now.")
def outbox(target: str, discard: str | None, adopt: bool) -> None:
    """List the jobs that wait in an app's database.

    It prints a line of JSON for each job whose transaction has committed, but which has not reached the queue yet.

    The database records which queue its rows belong to, and no other queue gets them. After Redis has lost its data, or
    after a move to an empty server, run this with --adopt.
    """
    if discard is not None and adopt:
        raise click.UsageError("give either --discard or --adopt")
    if discard is not None and encode_id(discard) != discard:
        raise InvalidArgument("--discard needs a whole job ID, as this command lists it")
    export_connection()
    app = load_worker(target)
    outboxes = app.connection.outboxes.list_outboxes() if isinstance(app, App) else []
    if not outboxes:
        raise ConfigurationError("this app has no outbox: use App(outbox=engine), or set up Django in its module")
    if discard is not None:
        if not any(_run(each, partial(table.discard, job_id=discard)) for each in outboxes):
            raise JobNotFound(f"job {discard} is not in the outbox: it may have been sent")
        emit({"job_id": discard, "discarded": True}, committed=True)
    elif adopt:
        for each in outboxes:
            emit(_run(each, each.adopt), committed=True)
    elif not sum(_run(each, _print_rows) for each in outboxes):
        streams.log("note: no job waits in the outbox")


def _run[T](outbox: Outbox, work: Callable[[Sequence[table.Table]], T]) -> T:
    def run(tables: Sequence[table.Table]) -> T:
        existing = [each for each in tables if each.exists()]
        if not existing:
            raise ConfigurationError("the database lacks the table shampoo_outbox or shampoo_outbox_queue: create both")
        return work(existing)

    try:
        return outbox.store.run(run)
    except ShampooError, streams.OutputError:
        raise
    except Exception as error:
        raise ConfigurationError(f"cannot use the outbox: {table.describe(error)}") from None


def _print_rows(tables: Sequence[table.Table]) -> int:
    count = 0
    for rows in batched(table.list_rows(tables), table.PAGE_ROWS, strict=False):
        files.print_lines(rows)
        count += len(rows)
    return count
