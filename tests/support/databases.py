"""Empty databases on a throwaway server of each vendor."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from tests.support.mariadb import run_mariadb
from tests.support.postgres import run_postgres
from tests.support.servers import HOST

ROLE = "site"
VENDORS = ["sqlite", *(pytest.param(name, marks=pytest.mark.integration) for name in ("postgresql", "mariadb"))]


@contextmanager
def run_databases(vendor: str, *names: str, encoding: str = "latin1") -> Iterator[int]:
    """Yield the port of a `postgresql` or `mariadb` server. The default encoding stores few letters."""
    if vendor == "postgresql":
        import psycopg

        with run_postgres(ROLE) as port:
            with psycopg.connect(host=HOST, port=port, user=ROLE, dbname="postgres", autocommit=True) as connection:
                for name in names:
                    connection.execute(f"CREATE DATABASE \"{name}\" TEMPLATE template0 ENCODING {encoding} LOCALE 'C'")
            yield port
        return
    import pymysql

    pymysql.install_as_MySQLdb()  # for Django
    with run_mariadb() as port:
        with closing(pymysql.connect(host=HOST, port=port, user=ROLE)) as client, client.cursor() as cursor:
            for name in names:
                cursor.execute(f"CREATE DATABASE `{name}` CHARACTER SET {encoding}")
        yield port
