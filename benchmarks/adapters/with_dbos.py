"""DBOS, with its system tables in the application's database."""

import sqlalchemy as sa
from dbos import DBOS, DBOSClient
from sqlalchemy.orm import Session
from turns import DATABASE_URL, VALUE, commit_with_sqlalchemy, take_turns

POLL_SECONDS = 0.05  # in place of its default of one second, which would be most of what we measure

DBOS(config={"name": "bench", "system_database_url": DATABASE_URL, "log_level": "ERROR"})


@DBOS.step()
def step() -> str:
    return VALUE


@DBOS.workflow()
def steps(count: int) -> None:
    for _ in range(count):
        step()


@DBOS.workflow()
def child(number: int) -> int:
    return number


@DBOS.workflow()
def fan_out(count: int) -> None:
    handles = [DBOS.enqueue_workflow("children", child, number) for number in range(count)]
    if [handle.get_result(polling_interval_sec=POLL_SECONDS) for handle in handles] != list(range(count)):
        raise RuntimeError("a result is missing")


def enqueue(session: Session) -> None:
    client.enqueue_in_transaction(session, {"workflow_name": "ship", "queue_name": "unserved"}, 1)


DBOS.launch()
DBOS.register_queue("children", polling_interval_sec=POLL_SECONDS)
client = DBOSClient(system_database_url=DATABASE_URL)
engine = sa.create_engine(DATABASE_URL)
take_turns(
    transaction=commit_with_sqlalchemy(engine),
    with_job=commit_with_sqlalchemy(engine, enqueue),
    steps=steps,
    fan_out=fan_out,
)
