"""An `App` whose jobs follow Django's `atomic`."""

from collections.abc import Callable
from functools import partial
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from turns import ADD_ORDER, DATABASE_URL, take_turns

from shampoo_queue import App

url = urlsplit(DATABASE_URL)
database = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
settings.configure(
    INSTALLED_APPS=["shampoo_queue.django"],
    DATABASES={"default": database | {"ENGINE": "django.db.backends.postgresql"}},
)
django.setup()
call_command("migrate", verbosity=0)
app = App()


@app.job
def ship(order: int) -> None:
    pass


def commit(then: Callable[[], object], count: int) -> None:
    for _ in range(count):
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(ADD_ORDER)
            then()


take_turns(transaction=partial(commit, lambda: None), with_job=partial(commit, lambda: ship.enqueue(1)))
