"""`shampoo job send`."""

import click

from shampoo_queue.cli import streams
from shampoo_queue.cli.invocation import Command
from shampoo_queue.cli.job_filters import parse_full_id
from shampoo_queue.cli.output import emit
from shampoo_queue.cli.shared_options import connect, read_stdin
from shampoo_queue.operations.jobs.values import encode_plain, parse_typed, send_text


@click.command("send", cls=Command)
@click.argument("job_id", callback=parse_full_id)
@click.argument("name")
@click.argument("text", metavar="JSON", required=False)
@click.option(
    "--last-event",
    type=click.IntRange(min=1),
    metavar="ID",
    help="From 'job show'. Refuse if the job has run or changed since, and so may ask something else.",
)
def job_send(job_id: str, name: str, text: str | None, last_event: int | None) -> None:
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
    if queue.remote:
        sent = queue.execute(send_text(queue.client().caller, job_id, name, encode_plain(value), last_event))
    else:
        sent = queue.ops.send(job_id, name, value, event=last_event or 0)
    if sent.waiting_for:
        streams.log(f"warning: the job still waits for another message: {sent.waiting_for!r}")
    emit(sent.model_dump(), committed=True)
