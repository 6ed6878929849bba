"""An `App` whose jobs follow a SQLAlchemy session."""

import sqlalchemy as sa
from turns import DATABASE_URL, commit_with_sqlalchemy, take_turns

from shampoo_queue import App
from shampoo_queue.sqlalchemy import metadata

engine = sa.create_engine(DATABASE_URL)
metadata.create_all(engine)
app = App(outbox=engine)


@app.job
def ship(order: int) -> None:
    pass


take_turns(
    transaction=commit_with_sqlalchemy(engine),
    with_job=commit_with_sqlalchemy(engine, lambda session: ship.options(session=session).enqueue(1)),
)
