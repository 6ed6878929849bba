"""`manage.py shampoo_outbox`: list, discard or adopt the jobs that wait in the outbox."""

import json
from argparse import ArgumentParser
from typing import Any
from uuid import UUID

from django.core.management.base import BaseCommand, CommandError

from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.django.apps import list_backends
from shampoo_queue.outbox import table
from shampoo_queue.outbox.django.table import list_tables


class Command(BaseCommand):
    """Reads every database that has the table."""

    help = "List the jobs that have not reached the queue yet, as one line of JSON each."

    def add_arguments(self, parser: ArgumentParser) -> None:
        actions = parser.add_mutually_exclusive_group()
        actions.add_argument("--discard", type=UUID, metavar="JOB_ID", help="Delete this job, so that it is not sent.")
        actions.add_argument(
            "--adopt", action="store_true", help="Give the tasks to the queues in the settings, as after a lost Redis."
        )

    def handle(self, *args: Any, discard: UUID | None, adopt: bool, **options: Any) -> None:
        tables = [each for each in list_tables() if each.exists()]
        if not tables:
            raise CommandError("no database has the outbox's tables: run 'manage.py migrate'")
        if discard:
            if not table.discard(tables, str(discard)):
                raise CommandError(f"job {discard} is not in the outbox: it may have been sent")
        elif adopt:
            if not list_backends():
                raise CommandError("TASKS has no backend of ours: for an App, run 'shampoo outbox MODULE:APP --adopt'")
            for backend in list_backends():
                try:
                    self.stdout.write(json.dumps(backend.outbox().adopt(tables)))
                except ShampooError as error:
                    raise CommandError(error) from None
        else:
            for row in table.list_rows(tables):
                self.stdout.write(json.dumps(row))
