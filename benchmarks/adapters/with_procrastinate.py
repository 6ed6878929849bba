"""Procrastinate, whose job is a row that the session's own connection inserts."""

import procrastinate
import sqlalchemy as sa
from sqlalchemy.orm import Session
from turns import DATABASE_URL, commit_with_sqlalchemy, take_turns

engine = sa.create_engine(DATABASE_URL)
app = procrastinate.App(connector=procrastinate.SyncPsycopgConnector(conninfo=DATABASE_URL.replace("+psycopg", "")))


@app.task(name="ship")
def ship(order: int) -> None:
    pass


def enqueue(session: Session) -> None:
    ship.configure(connection=session.connection().connection.driver_connection).defer(order=1)


with app.open():
    app.schema_manager.apply_schema()
    take_turns(transaction=commit_with_sqlalchemy(engine), with_job=commit_with_sqlalchemy(engine, enqueue))
