"""Dramatiq producer, and the module that its worker imports."""

import dramatiq
from common import URL, handle, produce
from dramatiq.brokers.redis import RedisBroker

dramatiq.set_broker(RedisBroker(url=URL))
actor = dramatiq.actor(handle)

if __name__ == "__main__":
    produce(actor.send)
