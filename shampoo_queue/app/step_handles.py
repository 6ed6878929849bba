"""How a step stores the handle of a job or a batch, and how a later run finds that handle's app again."""

import itertools
from typing import Any
from weakref import WeakValueDictionary

from shampoo_queue.app.batches import Batch
from shampoo_queue.app.connection import LazyConnection
from shampoo_queue.app.functions import JobFunction
from shampoo_queue.app.handles import JobHandle
from shampoo_queue.serialization.returns import Unconvertible
from shampoo_queue.worker.invoke import find_running_job
from shampoo_queue.worker.resume.results import HandleFormat, handle_formats

type Function = JobFunction[..., Any, Any]

_functions: WeakValueDictionary[int, Function] = WeakValueDictionary()  # those of all apps, oldest first
_numbers = itertools.count()


def register(function: Function) -> None:
    """Let steps find a job function, and its app."""
    _functions[next(_numbers)] = function


def _encode_job(handle: JobHandle[Any]) -> dict[str, str]:
    connection = handle._connection  # noqa: SLF001
    fields = {"job_id": handle.job_id, **_name_app(connection)}
    for kind, decode in connection.result_decoders.items():
        if decode == handle._decode:  # noqa: SLF001
            fields["kind"] = kind
    return fields


def _decode_job(fields: dict[str, str]) -> JobHandle[Any]:
    connection = _find_app(fields)
    if decode := connection.result_decoders.get(fields.get("kind", "")):
        return JobHandle(fields["job_id"], connection, decode, _is_exact=True)
    return JobHandle(fields["job_id"], connection)


def _encode_batch(batch: Batch) -> dict[str, str]:
    if batch._is_filling:  # noqa: SLF001
        raise Unconvertible("its batch is still open, and a later run could not continue it: close it in the step")
    return {"batch_id": batch.batch_id, **_name_app(batch._connection)}  # noqa: SLF001


def _decode_batch(fields: dict[str, str]) -> Batch:
    return Batch(_find_app(fields), batch_id=fields["batch_id"])


def _name_app(connection: LazyConnection) -> dict[str, str]:
    """An app has no name, so one other than the running job's own is known by a kind that it declares."""
    if connection is _find_own_app():
        return {}
    for kind in connection.result_decoders:
        if connection is _find_declaring_app(kind):
            return {"app_of": kind}
    raise Unconvertible("a later run could not tell which App the handle belongs to: return its ID instead")


def _find_app(fields: dict[str, str]) -> LazyConnection:
    connection = _find_declaring_app(fields["app_of"]) if "app_of" in fields else _find_own_app()
    if connection is None:
        raise Unconvertible("the App of its handle is not imported: import it at the top of the job's module")
    return connection


def _find_own_app() -> LazyConnection | None:
    job = find_running_job()
    handler = job and job._handler  # noqa: SLF001
    return next((each._connection for each in _functions.values() if each.handler is handler), None)  # noqa: SLF001


def _find_declaring_app(kind: str) -> LazyConnection | None:
    newest_first = reversed(list(_functions.values()))
    return next((each._connection for each in newest_first if each.kind == kind), None)  # noqa: SLF001


handle_formats[JobHandle] = HandleFormat(_encode_job, _decode_job)
handle_formats[Batch] = HandleFormat(_encode_batch, _decode_batch)
