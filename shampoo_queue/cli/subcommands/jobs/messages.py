"""`shampoo job send`."""

import click

from shampoo_queue.cli.invocation import Command
from shampoo_queue.cli.job_filters import parse_full_id
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.shared_options import connect, read_stdin
from shampoo_queue.operations.jobs.values import parse_typed


@click.command("send", cls=Command)
@click.argument("job_id", callback=parse_full_id)
@click.argument("name")
@click.argument("text", metavar="[JSON]", default="null")
def job_send(job_id: str, name: str, text: str) -> None:
    """Send a job a message, such as the approval that it waits for.

    The value is null unless you give JSON ('-' reads stdin). Only the first message of a name counts.
    A conductor's token also works.

    \b
    Example:
      shampoo job send JOB_ID approval '{"by": "ada"}'
    """
    value = parse_typed(read_stdin("JSON", "value", verbatim=False) if text == "-" else text)
    queue = connect()
    jobs = queue.client() if queue.remote else queue.ops
    emit(jobs.send(job_id, name, value).model_dump(), committed=True)
