"""The outbox for SQLAlchemy. Create the tables in `metadata`, and pass your engine to `App(outbox=...)`."""

from shampoo_queue.sqlalchemy.tables import metadata

__all__ = ["metadata"]
