"""A Flask application that sends a welcome email after a sign-up commits. See README.md for the commands."""

import os
from collections.abc import Iterator

from flask import Flask, current_app, g, request
from flask.typing import ResponseReturnValue
from sqlalchemy import create_engine
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from shampoo_queue import App, Job


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"

    id: Mapped[int] = mapped_column(primary_key=True)
    email: Mapped[str] = mapped_column(unique=True)


web = Flask(__name__)
web.config["MAIL_SENDER"] = "hello@example.com"
engine = create_engine(f"sqlite:///{os.environ.get('DATABASE', 'db.sqlite3')}")
app = App()


def get_session() -> Session:
    """Return the session of the current request or job."""
    if "session" not in g:
        g.session = Session(engine)
    session: Session = g.session
    return session


@web.teardown_appcontext
def close_session(_error: BaseException | None) -> None:
    if "session" in g:
        g.session.close()


@app.worker.middleware
def use_app_context(_job: Job) -> Iterator[None]:
    # A startup hook would not do: each job needs its own context, in its own thread, task or process.
    with web.app_context():
        yield


@app.job
def send_welcome(user_id: int) -> None:
    user = get_session().get_one(User, user_id)
    print(f"From: {current_app.config['MAIL_SENDER']}\nTo: {user.email}\n\nThanks for signing up.")


@web.post("/sign-up")
def sign_up() -> ResponseReturnValue:
    session = get_session()
    user = User(email=request.form["email"])
    session.add(user)
    try:
        session.commit()
    except IntegrityError:
        return {"error": "this address has already signed up"}, 409
    # Any earlier, and a worker could look for a user that is not committed yet, or never will be.
    send_welcome.enqueue(user.id)
    return {"user_id": user.id}, 201


@web.cli.command("create-tables")
def create_tables() -> None:
    Base.metadata.create_all(engine)
