"""Celery producer, and the module that its worker imports."""

from celery import Celery
from common import URL, handle, produce

app = Celery("bench", broker=URL)
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)
task = app.task(name="handle")(handle)

if __name__ == "__main__":
    produce(task.delay)
