"""Run the recipe that looks up webhook secrets with Django, and the OAuth function that builds on it, on PostgreSQL."""

import asyncio
import base64
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from standardwebhooks import Webhook

from tests.project.docs.pages import find_block, find_blocks
from tests.pump.helpers import Producer, enqueue
from tests.pump.sink import Request, Sink, status
from tests.support.cli import Cli
from tests.support.postgres import run_pgbouncer, run_postgres
from tests.support.queue import Queue
from tests.support.servers import HOST, wait_until

pytestmark = pytest.mark.integration

PAGE = "examples/webhooks/README.md"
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
            for statement in find_blocks(PAGE, "sql", heading="Set timeouts for PostgreSQL"):
                database.execute(statement)
        yield port


def write_site(folder: Path, port: int, has_pool: bool) -> None:
    hooks = find_block(PAGE, "python", heading="Look up secrets with Django")
    pump_settings = find_block(PAGE, "python", title="mysite/pump_settings.py")
    if has_pool:
        pump_settings = pump_settings.replace("CONN_MAX_AGE=60, ", "")  # as the recipe says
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


class OAuthSite:
    """A site with the OAuth recipe, and its customers' server, which accepts only each one's newest token."""

    def __init__(self, queue: Queue, port: int, folder: Path, sink: Sink) -> None:
        self.producer = Producer(queue)
        self.port = port
        self.folder = folder
        self.sink = sink
        self.issued: dict[str, int] = {}
        write_site(folder, port, has_pool=False)
        with open(folder / "hooks.py", "a") as hooks:
            hooks.write(find_block(PAGE, "python", heading="Use OAuth"))
        self.query("CREATE TABLE shop_endpoint (id serial, project text, name text, secret text)")
        with open(folder / "shop/models.py", "a") as models:
            for name in ("uri", "token_url", "client_id", "client_secret", "token"):
                models.write(f"    {name} = models.TextField()\n")
                self.query(f"ALTER TABLE shop_endpoint ADD {name} text DEFAULT ''")
            for name in ("token_seconds", "token_issued_at"):
                models.write(f"    {name} = models.FloatField(default=0)\n")
                self.query(f"ALTER TABLE shop_endpoint ADD {name} float DEFAULT 0")
        for statement in find_blocks(PAGE, "sql"):
            self.query(statement)

    def query(self, sql: str, *values: object) -> Any:
        with connect(self.port, "shop") as database:
            cursor = database.execute(sql, values or None)
            return cursor.fetchone()[0] if cursor.description else None

    def add_endpoint(self, name: str) -> None:
        async def issue(request: Request, writer: asyncio.StreamWriter) -> None:
            self.issued[name] += 1
            body = json.dumps({"access_token": f"{name}-{self.issued[name]}", "expires_in": 3600})
            await status(200, body=body.encode())(request, writer)

        async def receive(request: Request, writer: asyncio.StreamWriter) -> None:
            is_newest = request.headers["authorization"] == f"Bearer {name}-{self.issued[name]}"
            await status(200 if is_newest else 401)(request, writer)

        self.issued[name] = 0
        addresses = self.sink.on(f"/{name}", receive), self.sink.on(f"/{name}/token", issue)
        self.query("INSERT INTO shop_endpoint VALUES (DEFAULT, 'p', %s, %s, %s, %s)", name, SECRETS["e0"], *addresses)

    def notify(self, name: str, count: int = 1, **options: Any) -> list[str]:
        return enqueue(self.producer, "", count, group=name, group_limit=4, payload={"body": "x"}, **options)

    def pump(self, *options: str) -> None:
        command = [word.replace("find_secret", "find") for word in (*PUMP, "--retry-schedule", "0s", *options)]
        env = {"DJANGO_SETTINGS_MODULE": "mysite.pump_settings"}
        result = Cli(self.producer.queue).process(*command, env=env, cwd=self.folder)
        assert result.status == 0, result.err

    def read_outcomes(self, job_ids: list[str]) -> set[tuple[str | None, int]]:
        return {(job.state, job.attempts) for job in map(self.producer.client.job, job_ids)}


@pytest.fixture
def site(queue: Queue, tmp_path: Path) -> Iterator[OAuthSite]:
    with run_postgres("shop") as port, Sink() as sink:
        yield OAuthSite(queue, port, tmp_path, sink)


def test_two_pumps_share_one_token(site: OAuthSite) -> None:
    site.add_endpoint("ann")
    job_ids = site.notify("ann", 20)
    site.query("ALTER ROLE pump RESET statement_timeout")  # one pump may start much later than the other
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
    with ThreadPoolExecutor() as executor, connect(site.port, "shop") as database:
        database.execute("SELECT FROM shop_endpoint FOR UPDATE")
        pumps = [executor.submit(site.pump, "--concurrency", "2") for _ in range(2)]
        wait_until(lambda: site.query(waiting) >= 4, "both pumps have found no token", 60)
    for pump in pumps:
        pump.result()
    assert site.issued == {"ann": 1}
    assert site.read_outcomes(job_ids) == {("completed", 1)}


@pytest.mark.parametrize(("age_seconds", "attempts"), [(300, 2), (3500, 1)], ids=["revoked", "expiring"])
def test_old_token_is_replaced(site: OAuthSite, age_seconds: int, attempts: int) -> None:
    site.add_endpoint("ann")
    site.query("UPDATE shop_endpoint SET token = 'old', token_seconds = 3600")
    site.query("UPDATE shop_endpoint SET token_issued_at = extract(epoch FROM now()) - %s", age_seconds)
    job_ids = site.notify("ann")
    site.pump()
    assert site.read_outcomes(job_ids) == {("completed", attempts)}


def test_valid_token_needs_no_lock(site: OAuthSite) -> None:
    site.add_endpoint("ann")
    site.query("UPDATE shop_endpoint SET token = 'ann-0', token_seconds = 'infinity'")
    job_ids = site.notify("ann")
    with connect(site.port, "shop") as database:
        database.execute("SELECT FROM shop_endpoint FOR UPDATE")
        site.pump()
    assert site.read_outcomes(job_ids) == {("completed", 1)}


def test_event_for_many_endpoints_takes_eight_connections(site: OAuthSite) -> None:
    site.query("ALTER ROLE pump CONNECTION LIMIT 8")
    job_ids = []
    for number in range(300):
        site.add_endpoint(f"e{number}")
        job_ids += site.notify(f"e{number}")
    site.pump()
    assert site.read_outcomes(job_ids) == {("completed", 1)}


def test_silent_token_server_times_out(site: OAuthSite) -> None:
    site.add_endpoint("ann")
    site.sink.on("/ann/token", lambda _request, _writer: asyncio.Future())
    (job_id,) = site.notify("ann", max_attempts=1)
    site.pump()
    assert "ReadTimeout" in str(site.producer.client.job(job_id).reason)
