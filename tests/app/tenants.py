"""An app for `shampoo work` whose jobs enqueue from other threads and processes. Each child's name says how."""

import asyncio
import json
import multiprocessing
import os
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from tempfile import TemporaryDirectory
from typing import Any

from shampoo_queue import App, current_job
from shampoo_queue.contract.errors import InvalidArgument

app = App(**json.loads(os.environ["SETTINGS"]))
other = App(projects=["*"])


@app.job(runs_in="elsewhere")
def child(name: str) -> None: ...


def attempt(enqueue: Callable[[str], object], name: str) -> None:
    try:
        enqueue(name)
    except InvalidArgument as error:
        if "project=" not in error.message or "copy_context" not in error.message:
            raise
        child.options(project="refused").enqueue(name)


def enqueue_child(name: str) -> None:
    attempt(child.enqueue, name)


def enqueue_with_other(name: str) -> None:
    other.client.enqueue(kind="child", payload={"name": name})


def fill_batch(name: str) -> None:
    with app.batch("b") as batch:
        child.options(batch=batch).enqueue(name)


@app.job(max_attempts=1)
def threads() -> None:
    with app.batch("pages") as batch, ThreadPoolExecutor(1) as pool:
        calls: dict[str, Callable[[str], object]] = {
            "thread": child.enqueue,
            "many": lambda name: child.enqueue_many([(name,)]),
            "new batch": fill_batch,
            "named": child.options(project=current_job().project).enqueue,
            "many in a batch": lambda name: child.options(batch=batch).enqueue_many([(name,)]),
        }
        for name, enqueue in calls.items():
            pool.submit(attempt, enqueue, name).result()
        pool.submit(copy_context().run, enqueue_child, "copied").result()


@app.job(max_attempts=1)
async def tasks() -> None:
    await asyncio.to_thread(enqueue_child, "to_thread")
    await asyncio.get_running_loop().run_in_executor(None, enqueue_child, "executor")


@app.job(max_attempts=1)
def transactions() -> None:
    import sqlalchemy as sa
    from sqlalchemy.orm import Session

    from shampoo_queue.sqlalchemy import metadata

    def commit(name: str, **options: Any) -> None:
        with Session(engine) as session, session.begin():
            saved_child.options(session=session, **options).enqueue(name)

    with TemporaryDirectory() as folder, ThreadPoolExecutor(1) as pool:
        engine = sa.create_engine(f"sqlite:///{folder}/db")
        metadata.create_all(engine)
        with closing(App(projects=["*"], outbox=engine)) as shop:
            saved_child = shop.job(kind="child", runs_in="elsewhere")(enqueue_child)
            commit("job")
            pool.submit(attempt, commit, "thread").result()
            pool.submit(commit, "named", project="shop").result()


@app.job(max_attempts=1, runs_in="process")
def processes() -> None:
    enqueue_with_other("other app")
    with ThreadPoolExecutor(1) as threads, ProcessPoolExecutor(1) as pool:
        threads.submit(enqueue_child, "thread").result()
        threads.submit(attempt, enqueue_with_other, "thread of other app").result()
        pool.submit(enqueue_child, "process").result()


@app.worker.on_startup
def start() -> None:
    enqueue_child("startup of a handler process" if multiprocessing.parent_process() else "startup")


@app.worker.on_shutdown
async def stop() -> None:
    if not multiprocessing.parent_process():
        await child.aenqueue("shutdown")


app.worker.on_done(lambda _job, _result: enqueue_child("on_done"))
