"""An `App` and a Django site. An old commit runs ``write``, and the working tree runs ``finish``."""

import json
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import django
from django.conf import settings
from django.core.management import call_command
from django.tasks import task

from shampoo_queue import App


@dataclass
class Order:
    number: UUID
    total: Decimal
    placed: datetime
    due: date
    grace: timedelta
    lines: dict[int, tuple[str, float]]
    tags: set[str]


ORDER = Order(
    UUID(int=7),
    Decimal("19.90"),
    datetime(2026, 12, 24, 18, 30, 0, 250, tzinfo=UTC),
    date(2027, 1, 31),
    timedelta(days=2, seconds=1),
    {1: ("über", 0.1)},
    {"gift"},
)
ARGUMENTS = [["über", 1, 0.1, None], {"nested": {"gift": True}}]
JOB_IDS = Path("job-ids.json")

settings.configure(
    INSTALLED_APPS=["shampoo_queue.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "shampoo_queue.django.ShampooBackend"}},
)
django.setup()
app = App()


@app.job(kind="echo")
def echo(order: Order) -> Order:
    return order


@task  # type: ignore[untyped-decorator]
def echo_task(*arguments: object) -> list[object]:
    return list(arguments)


def work() -> None:
    app.run(burst=True)
    call_command("shampoo_work", "--burst")


def write() -> None:
    """Leave a finished and a waiting job of each sort."""
    finished = [echo.enqueue(ORDER).job_id, echo_task.enqueue(*ARGUMENTS).id]
    work()
    waiting = [echo.enqueue(ORDER).job_id, echo_task.enqueue(*ARGUMENTS).id]
    JOB_IDS.write_text(json.dumps([finished, waiting]))


def check_results(job_id: str, task_id: str) -> None:
    assert echo.handle(job_id).result(timeout=0) == ORDER
    assert echo_task.get_result(task_id).return_value == ARGUMENTS


def finish() -> None:
    """Read the stored results first, because the workers delete jobs that finished long ago."""
    finished, waiting = json.loads(JOB_IDS.read_text())
    check_results(*finished)
    work()
    check_results(*waiting)
