"""A table of endpoints in SQLite, and the function that ``shampoo pump --secrets-from`` reads it with."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

from shampoo_queue import Job

PATH_VARIABLE = "BENCH_ENDPOINTS"
OTHER_ENDPOINTS = 2_000


def create_table(path: Path, project: str, group: str, secret: str) -> None:
    """Store a group's secret among others. Pumps that this process starts from now on read that table."""
    names = [group, *map(str, range(OTHER_ENDPOINTS))]
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE endpoints (id PRIMARY KEY, project, secret)")
        db.executemany("INSERT INTO endpoints VALUES (?, ?, ?)", [(name, project, secret) for name in names])
    os.environ[PATH_VARIABLE] = str(path)


def find_secret(job: Job) -> str:
    """Open a connection for each delivery, as the guide's example does."""
    with closing(sqlite3.connect(os.environ[PATH_VARIABLE])) as db:
        rows = db.execute("SELECT secret FROM endpoints WHERE project = ? AND id = ?", (job.project, job.group))
        return str(rows.fetchone()[0])
