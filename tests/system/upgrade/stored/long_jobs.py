"""Saved values, messages, a half-filled batch, a stopping job, a paused schedule and SQLAlchemy's outbox.

A release runs the functions that begin with ``write``, and the working tree runs those that begin with ``check``.
"""

import asyncio
import json
import os
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.orm import Session

import shampoo_queue
from shampoo_queue import App, current_job, errors
from shampoo_queue.sqlalchemy import metadata

QUOTE = Decimal("19.90")
TICK = datetime(2027, 1, 4, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
STORED = Path("long-jobs.json")

engine = create_engine("sqlite:///service.sqlite3")
app = App(outbox=engine)
calls: list[str] = []


def fetch_quote() -> Decimal:
    calls.append("quote")
    return QUOTE


@app.job(kind="refund", max_attempts=1)
def refund() -> tuple[Decimal, int, str]:
    job = current_job()
    quote = job.step("quote", fetch_quote)
    job.save("runs", job.load("runs", 0) + 1)
    return quote, job.load("runs"), job.receive("approval")


@app.job(kind="page")
def page(text: str) -> str:
    calls.append(text)
    return text.upper()


@app.job(kind="combine")
def combine(batch_id: str) -> list[str]:
    return list(app.batch_handle(batch_id).results())


@app.job(kind="split")
def split() -> str:
    with app.batch("document") as batch:
        page.options(batch=batch).enqueue("über")
        page.options(batch=batch).enqueue(current_job().receive("last page"))
        return combine.options(after=[batch]).enqueue(batch.batch_id).job_id


def refuse() -> None:
    calls.append("refuse")
    raise ConnectionError("overloaded")


def fan_out() -> Any:
    current_job().step("inner", str)
    with app.batch("external") as batch:
        app.client.enqueue(kind="external", batch_id=batch.batch_id)
    return batch


@app.job(kind="agent", max_attempts=1)
def agent() -> list[Any]:
    job = current_job()
    with pytest.raises(shampoo_queue.StepFailed) as failure:
        job.try_step("model", refuse)
    handle = job.step("page", page.enqueue, "from a step")
    batch = job.step("fan out", fan_out)
    job.wait(batch)
    return [failure.value.message, handle.result(timeout=0), *batch.results()]


def read_page(number: int) -> int:
    calls.append(f"page {number}")
    return number


@app.job(kind="contract", max_attempts=1)
async def contract() -> list[Any]:
    job = current_job()
    for number in range(await job.aload("page", 0), 2):
        await job.astep(f"page {number}", read_page, number)
        await job.asave("page", number + 1)
    signatures = list(await asyncio.gather(job.areceive("legal"), job.areceive("finance")))
    if signatures == [True, False]:
        await job.astep("page 0", read_page, 0)
    return signatures


@app.job(kind="report")
def report() -> datetime | None:
    return current_job().tick


@app.job(kind="unannotated")
def unannotated():  # type: ignore[no-untyped-def]
    return {7: QUOTE}


def save(**values: Any) -> None:
    STORED.write_text(json.dumps((load() if STORED.exists() else {}) | values))


def load() -> Any:
    return json.loads(STORED.read_text())


def write_jobs() -> None:
    """Leave two jobs waiting for a message, and one with a message that has not started."""
    metadata.create_all(engine)
    for name in ("keep_jobs_seconds", "keep_failed_seconds"):
        app.queue.ops.change_setting(name, None)
    save(waiting=refund.enqueue().job_id, split=split.enqueue().job_id, changed=unannotated.enqueue().job_id)
    app.run(burst=True)
    early = refund.enqueue()
    early.send("approval", "early")
    save(early=early.job_id)


def write_agent() -> None:
    """Leave a job waiting for its batch, with a stored error, handle and batch."""
    save(agent=agent.enqueue().job_id)
    app.run(burst=True)


def write_contracts() -> None:
    """Leave two jobs with a cursor that has retired steps. Each waits for two messages at once."""
    save(contracts=[contract.enqueue().job_id for _ in range(2)])
    app.run(burst=True)


def write_cancellation() -> None:
    """Cancel a batch while one of its two jobs runs."""
    client = app.client
    batch_id = client.batch_create("cancelled").batch_id
    for _ in range(2):
        client.enqueue(kind="slow", batch_id=batch_id)
    clean_up = page.options(after_any=[batch_id]).enqueue("clean-up")
    client.job_claim(kind="slow", lease_seconds=1)
    assert client.batch_cancel(batch_id).status == "running"
    save(cancelled=batch_id, clean_up=clean_up.job_id)


def write_schedule() -> None:
    app.client.add_schedule("report", "30 2 * * *", timezone="Europe/Berlin", payload={})
    app.client.pause_schedule("report")
    save(report=app.client.run_schedule("report", tick=TICK))


def write_outbox() -> None:
    """Commit a job, and die before it is sent."""
    event.listen(Session, "after_commit", lambda _session: os._exit(0), insert=True)
    with Session(engine) as session, session.begin():
        save(row=page.options(session=session).enqueue("committed").job_id)


def check_values() -> None:
    waiting, early = (refund.handle(load()[name]) for name in ("waiting", "early"))
    inbox = [job.job_id for job in app.queue.ops.jobs(waiting_for="approval").entries]
    assert inbox == ([waiting.job_id] if waiting.info().status == "delayed" else [])  # it is due a year after its wait
    waiting.send("approval", "late")
    app.run(burst=True)
    assert waiting.result(timeout=0) == (QUOTE, 2, "late")
    assert early.result(timeout=0) == (QUOTE, 1, "early")
    assert calls.count("quote") == 1
    with pytest.raises(errors.ResultNotStored):
        unannotated.handle(load()["changed"]).result(timeout=0)


def check_filling() -> None:
    filler = split.handle(load()["split"])
    filler.send("last page", "end")
    app.run(burst=True)
    assert combine.handle(filler.result(timeout=0)).result(timeout=0) == ["ÜBER", "END"]
    assert "über" not in calls


def check_agent() -> None:
    handle = agent.handle(load()["agent"])
    app.client.complete(app.client.job_claim(kind="external"), result=7)
    app.run(burst=True)
    assert handle.result(timeout=0) == ["overloaded", "FROM A STEP", 7]
    assert not {"refuse", "from a step"} & set(calls)


def check_contracts() -> None:
    signed, disputed = map(contract.handle, load()["contracts"])
    delayed = {each.job_id for each in (signed, disputed) if each.info().status == "delayed"}  # for a year
    for name in ("legal", "finance"):
        assert {job.job_id for job in app.queue.ops.jobs(waiting_for=name).entries} == delayed
    for name in ("legal", "finance"):
        signed.send(name, True)
        disputed.send(name, name == "legal")
    app.run(burst=True)
    assert signed.result(timeout=0) == [True, True]
    assert "has moved past the step 'page 0'" in str(disputed.info().reason)
    assert not {"page 0", "page 1"} & set(calls)


def check_cancellation() -> None:
    """The stopping job's lease has ended since, and the batch is still cancelled."""
    app.run(burst=True)
    assert page.handle(load()["clean_up"]).result(timeout=0) == "CLEAN-UP"
    batch = app.client.batch(load()["cancelled"])
    assert (batch.status, batch.cancelled, batch.failed) == ("failed", True, 2)
    assert not app.client.job_claim(kind="slow")


def check_schedule() -> None:
    app.run(burst=True)
    assert [schedule["status"] for schedule in app.client.schedules()] == ["paused"]
    assert [job.job_id for job in app.queue.ops.jobs(kind="report").entries] == [load()["report"]]
    assert repr(report.handle(load()["report"]).result(timeout=0)) == repr(TICK)


def check_outbox() -> None:
    assert load()["row"] not in [job.job_id for job in app.queue.ops.jobs(kind="page").entries]
    app.run(burst=True)
    assert page.handle(load()["row"]).result(timeout=0) == "COMMITTED"
