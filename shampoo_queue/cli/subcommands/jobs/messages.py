"""`shampoo job send`."""

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.invocation import Command
from shampoo_queue.cli.job_filters import parse_full_id
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.shared_options import connect, read_stdin
from shampoo_queue.operations.jobs.values import parse_typed


@click.command("send", cls=Command)
@click.argument("job_id", callback=parse_full_id)
@click.argument("name")
@click.argument("text", metavar="JSON", required=False)
def job_send(job_id: str, name: str, text: str | None) -> None:
    """Send a job a message, such as the approval that it waits for.

    The value is JSON, such as true or false ('-' reads stdin). Only the first message of a name counts.
    A conductor's token also works.

    \b
    Example:
      shampoo job send JOB_ID approval '{"by": "ada"}'
    """
    if text is None:
        raise click.UsageError("Give the message's value as JSON after its name, such as true, false or null.")
    value = parse_typed(read_stdin("JSON", "value", verbatim=False) if text == "-" else text)
    queue = connect()
    jobs = queue.client() if queue.remote else queue.ops
    sent = jobs.send(job_id, name, value)
    if sent.waiting_for:
        streams.log(f"warning: the job still waits for another message: {sent.waiting_for!r}")
    emit(sent.model_dump(), committed=True)
