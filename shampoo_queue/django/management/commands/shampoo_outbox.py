"""`manage.py shampoo_outbox`: list or discard the tasks that wait in the outbox."""

import json
from argparse import ArgumentParser
from typing import Any
from uuid import UUID

from django.core.management.base import BaseCommand, CommandError

from shampoo_queue.django import outbox_table as table

COLUMNS = ("job_id", "task", "backend", "profile", "project", "database", "created_at", "attempts", "error")


class Command(BaseCommand):
    """Reads every database that has the table."""

    help = "List the tasks that have not reached the queue yet, as one line of JSON each."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--discard", type=UUID, metavar="JOB_ID", help="Delete this task, so that it is not sent.")

    def handle(self, *args: Any, discard: UUID | None, **options: Any) -> None:
        databases = [database for database in table.list_databases() if table.has_table(database)]
        if discard:
            if not table.delete(databases, str(discard)):
                raise CommandError(f"task {discard} is not in the outbox: it may have been sent")
            return
        for database in databases:
            for row in table.iterate(table.select(database).defer("job")):
                self.stdout.write(json.dumps({name: getattr(row, name) for name in COLUMNS}, default=str))
