"""Run the Django section of the signing guide on PostgreSQL."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from standardwebhooks import Webhook

from tests.project.docs.pages import find_blocks
from tests.pump.helpers import Producer, enqueue
from tests.pump.sink import Sink
from tests.support.cli import Cli
from tests.support.postgres import run_pgbouncer, run_postgres
from tests.support.queue import Queue
from tests.support.servers import HOST

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/sign-webhooks.md"
PUMP = ("pump", "--as", "w", "--secrets-from", "hooks:find_secret", "--allow-network", "127.0.0.0/8", "--burst")
SECRETS = {f"e{number}": "whsec_" + base64.b64encode(bytes([number]) * 32).decode() for number in range(20)}
MODELS = """
from django.db import models

class Endpoint(models.Model):
    project = models.TextField()
    name = models.TextField()
    secret = models.TextField()
"""


def connect(port: int, role: str) -> Any:
    import psycopg  # here, because `make test` collects this module without it

    return psycopg.connect(host=HOST, port=port, user=role, dbname="postgres")


@pytest.fixture(scope="module")
def postgres() -> Iterator[int]:
    rows = [("p", name, secret) for name, secret in SECRETS.items()]
    rows += [("p", "twin", SECRETS["e0"]), ("p", "twin", SECRETS["e1"]), ("other", "foreign", SECRETS["e0"])]
    with run_postgres("shop") as port:
        with connect(port, "shop") as database:
            database.execute("CREATE TABLE shop_endpoint (id serial, project text, name text, secret text)")
            database.cursor().executemany("INSERT INTO shop_endpoint VALUES (DEFAULT, %s, %s, %s)", rows)
            for statement in find_blocks(PAGE, "sql"):
                database.execute(statement)
        yield port


def write_site(folder: Path, port: int, has_pool: bool) -> None:
    *_, hooks, pump_settings = find_blocks(PAGE, "python")
    if has_pool:
        pump_settings = pump_settings.replace("CONN_MAX_AGE=60, ", "")  # as the guide says
    address = {"HOST": HOST, "PORT": port, "NAME": "postgres", "USER": "pump"}
    database = {"ENGINE": "django.db.backends.postgresql", "OPTIONS": {"pool": has_pool}, **address}
    files = {
        "hooks.py": hooks,
        "mysite/settings.py": f"INSTALLED_APPS = ['shop']\nDATABASES = {{'default': {database}}}",
        "mysite/pump_settings.py": pump_settings,
        "shop/__init__.py": "",
        "shop/models.py": MODELS,
    }
    for name, source in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(source)


@pytest.mark.parametrize("setup", ["direct", "pool", "pgbouncer"])
def test_each_endpoint_gets_only_its_own_signature(queue: Queue, postgres: int, tmp_path: Path, setup: str) -> None:
    producer = Producer(queue)
    with Sink() as sink, run_pgbouncer(postgres, "pump") if setup == "pgbouncer" else nullcontext(postgres) as port:
        write_site(tmp_path, port, has_pool=setup == "pool")
        jobs = {}
        for name in (*SECRETS, "twin", "foreign"):
            (jobs[name],) = enqueue(producer, sink.uri(f"/{name}"), group=name, max_attempts=1)
        result = Cli(queue).process(*PUMP, env={"DJANGO_SETTINGS_MODULE": "mysite.pump_settings"}, cwd=tmp_path)
        assert result.status == 0, result.err
        assert sorted(request.target[1:] for request in sink.requests) == sorted(SECRETS), result.err
        with connect(port, "pump") as database:
            assert database.execute("SHOW statement_timeout").fetchone() == ("5s",)
    for request in sink.requests:
        Webhook(SECRETS[request.target[1:]]).verify(request.body, request.headers)
    assert "MultipleObjectsReturned" in str(producer.client.job(jobs["twin"]).reason)
    assert "returned None" in str(producer.client.job(jobs["foreign"]).reason)
