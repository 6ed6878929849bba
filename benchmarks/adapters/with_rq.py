"""RQ producer. Its worker imports `common.handle` by name."""

from common import KEEP_FINISHED, URL, handle, produce
from redis import Redis
from rq import Queue

OPTIONS = {} if KEEP_FINISHED else {"result_ttl": 0}
queue = Queue("bench", connection=Redis.from_url(URL))


def create_many(payloads: list[str]) -> None:
    queue.enqueue_many([queue.prepare_data(handle, (payload,), **OPTIONS) for payload in payloads])


if __name__ == "__main__":
    produce(lambda payload: queue.enqueue(handle, payload, **OPTIONS), create_many)
